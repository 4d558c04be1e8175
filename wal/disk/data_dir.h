/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_DATA_DIR_H
#define RGUARD_DATA_DIR_H

/* The names of all files that raftguard keeps in a node's data directory. The header is not
 * installed. The names are part of the on-disk format, so they never change.
 *
 * Each name has a row in the table of wal/recovery/data_dir.c, which says what opening, cleaning,
 * a re-sync and a conversion do with the file. raftlog's names are here too, because the log does
 * some of that. */

#include <stddef.h>

/* ---- the log ---- */

/* A writer holds a lock on this empty file. */
#define RGUARD_FILE_LOCK "lock"
/* This file holds term, vote, the cluster id and other member state, and how far the log is durable
 * (the high-water marks). */
#define RGUARD_FILE_META "meta"
/* The repair journal exists only while a repair is unfinished. */
#define RGUARD_FILE_JOURNAL "repair"
/* A segment is named by its sequence number, in 20 digits, and this suffix. */
#define RGUARD_SUFFIX_SEGMENT ".wal"
/* Bytes that are cut off a damaged log are kept as "quarantine-<lsn>", and the files of a log that
 * is given up as "quarantine-<name>". */
#define RGUARD_PREFIX_QUARANTINE "quarantine-"
/* The damaged end of a log, dropped so that the leader sends it again (a re-sync), is kept under
 * this prefix until the next re-sync. */
#define RGUARD_PREFIX_QUARANTINE_TAIL "quarantine-tail-"

/* ---- raftlog ---- */

/* A snapshot is named "snapshot-<index>-<term>", with both numbers in 20 digits. */
#define RGUARD_PREFIX_SNAPSHOT "snapshot-"
/* A file that a snapshot shares with the engine is named "linked-<index>-<term>-<hash>". */
#define RGUARD_PREFIX_LINKED "linked-"
/* This file records an entry whose apply has failed. */
#define RGUARD_FILE_POISON "poison"
/* "rejected-<index>" begins with the program's bytes of a command that the cluster has rejected. */
#define RGUARD_PREFIX_REJECTED "rejected-"
/* This file holds the mitigations against bugs of the engine (raftlog/replica/failed_entry/tolerate.h). */
#define RGUARD_FILE_MITIGATIONS "mitigations"
/* This file holds the report of the last fatal fault. */
#define RGUARD_FILE_CRASH "crash"
/* This file is allocated in advance, and takes that report if the disk is full (guard/violation/crash.c). */
#define RGUARD_FILE_CRASH_SPARE "kept-crash"
/* This file counts the ends of the process in the engine's callbacks (guard/fault/ends.h). */
#define RGUARD_FILE_ENDS "ends"
/* This file has the history of troubles (raftlog/trouble/record.h). */
#define RGUARD_FILE_HISTORY "kept-history"
/* A directory from 0.4 to 0.7 may have this count of kills. It is about another build, and so is not read. */
#define RGUARD_FILE_KILLS "applying"
/* This file holds what disk repair must remember across restarts, such as recent re-syncs. */
#define RGUARD_FILE_REPAIR_STATE "healing"
/* For an engine that keeps its state on disk, this file says which state it may start with
 * (raftlog/apply/durable.c). */
#define RGUARD_FILE_DURABLE "durable"
/* For such an engine, this file lists the snapshots that were loaded last, because their content
 * may bear another directory's applied position. */
#define RGUARD_FILE_LOADED "loaded"
/* This file holds the vote floor: how far a log must reach to get this node's vote. */
#define RGUARD_FILE_VOTE_FLOOR "owed"
/* This file holds members' new addresses, encoded as a configuration, until a leader has put
 * them into the log (raftlog/protocol/membership.c). */
#define RGUARD_FILE_ADDRESSES "addresses"
/* This file exists while a backup is being restored into the directory. */
#define RGUARD_FILE_RESTORING "restoring"
/* This file keeps raft_uv out of the directory of a program that was written for it. */
#define RGUARD_FILE_FENCE "metadata1"
/* A violation leaves "bundle-<index>", or in a host's directory "bundle-<group>-<index>". */
#define RGUARD_PREFIX_BUNDLE  "bundle-"
#define RGUARD_PATTERN_BUNDLE RGUARD_PREFIX_BUNDLE "+([0-9])?(-+([0-9]))"

/* ---- a multi-Raft host ---- */

/* This folder holds the log that all groups share. */
#define RGUARD_FOLDER_LOG "log"
/* This folder holds a folder for each group, which is named by the group's id. */
#define RGUARD_FOLDER_GROUPS "groups"

/* ---- markers: empty files "<kind>-<number>" that keep one number across restarts ---- */

/* "torn-<index>" says that the last writes before a crash may be missing. */
#define RGUARD_MARKER_TORN "torn"
/* A directory from 0.9 may have "source-<id>" and "complained-<id>". A start removes them. */
#define RGUARD_MARKER_SOURCE     "source"
#define RGUARD_MARKER_COMPLAINED "complained"
/* "refused-<number>" says how far the search for a member's snapshot that loads has come
 * (raftlog/replica/snapshot/bad_snapshot.c). */
#define RGUARD_MARKER_REFUSED "refused"
/* "doubted-<index>" says that the snapshots from this index on may hold the error of a state that is being rebuilt. */
#define RGUARD_MARKER_DOUBTED "doubted"
/* "suspect-<index>" says that this replica has applied that entry, which blocks two other members. */
#define RGUARD_MARKER_SUSPECT "suspect"
/* "outvoted-<index>" says that this replica's state has diverged from the majority's, so it may
 * vote but not lead (probation). */
#define RGUARD_MARKER_OUTVOTED "outvoted"
/* "tied-<index>" says that the digests at this index differ and none has a majority, and "rebuilt-<build>" that this
 * replica has rebuilt its state for that (raftlog/replica/recovery/tie.c). */
#define RGUARD_MARKER_TIED    "tied"
#define RGUARD_MARKER_REBUILT "rebuilt"
/* "shared-<index>" says that the state at this index has left this replica unconfirmed
 * (raftlog/replica/snapshot/unconfirmed.c). */
#define RGUARD_MARKER_SHARED "shared"
/* "withheld-<index>" says that no peer has confirmed the state in the snapshot at this index, so
 * that snapshot is sent to nobody. */
#define RGUARD_MARKER_WITHHELD "withheld"
/* "recomputed-<index><count>" says, in its last two digits, how often this replica has reloaded its
 * state for a member that the entry at this index has blocked, or has restarted again
 * after diverging at this index. */
#define RGUARD_MARKER_RECOMPUTED "recomputed"
/* "replay-<index>" and "expected-<checksum>" say which digest the state had at this index, before
 * the replica restarted to compute it anew (raftlog/replica/failed_entry/suspect.c). */
#define RGUARD_MARKER_REPLAY   "replay"
#define RGUARD_MARKER_EXPECTED "expected"
/* "origin-<number>" ties the state of an engine on disk to this directory. */
#define RGUARD_MARKER_ORIGIN "origin"
/* "founder-<id>" names the member from whose state this directory's cluster was founded. */
#define RGUARD_MARKER_FOUNDER "founder"
/* "copied-<digest>" identifies the data that a first start has refused, and has copied into
 * quarantine. */
#define RGUARD_MARKER_COPIED "copied"
/* "damaged-<count>" says how often the engine has reported a damaged file (raftlog/apply/damage.h). */
#define RGUARD_MARKER_DAMAGED "damaged"
/* "unverified-<step>" says that the state may have linked files that nobody has verified
 * (raftlog/apply/damage.h). */
#define RGUARD_MARKER_UNVERIFIED "unverified"
/* "unshared-<index>" says that since the snapshot at this index, the engine's immutable files have
 * been copied instead of linked. */
#define RGUARD_MARKER_UNSHARED "unshared"
/* "mismatched-<index>" says that the own snapshot at this index loads with a wrong digest, so that no
 * backup takes it. */
#define RGUARD_MARKER_MISMATCHED "mismatched"
/* "unsupported-<number>" says that the engine cannot read the snapshots of the maker with this number
 * (raftlog/replica/snapshot/bad_snapshot.c). It outlasts only a restart in place. */
#define RGUARD_MARKER_UNSUPPORTED "unsupported"
/* "kept-<step>" says that the engine's state on disk was kept after a fault outside the engine
 * (raftlog/replica/recovery/database.c). */
#define RGUARD_MARKER_KEPT "kept"
/* This step says that the fault may have been a wild write. */
#define RGUARD_KEPT_IN_DOUBT 5
/* A directory from 0.7 may have "room-<index>". It is never read, but must not be taken for a stranger's file. */
#define RGUARD_MARKER_ROOM "room"
/* "oversized-<index>" says that no snapshot has been stored since the one at this index found no space
 * (raftlog/storage/backoff.h). */
#define RGUARD_MARKER_OVERSIZED "oversized"
/* "loaded-<hash>" identifies the state that the engine's last load has left on the disk
 * (raftlog/apply/durable.c). */
#define RGUARD_MARKER_LOADED "loaded"
/* "shortage-<number>" says which shortage has ended the last process (raftlog/replica/shortage.c). */
#define RGUARD_MARKER_SHORTAGE "shortage"
/* "contradicted-<number>" says which result only members of other builds have contradicted
 * (raftlog/replica/recovery/other_build.c). */
#define RGUARD_MARKER_CONTRADICTED "contradicted"
/* "replaced-<id>" names the cluster that replaces this member's, and "resumed-<id>" one that an operator has told it
 * to ignore (raftlog/protocol/replaced.h). */
#define RGUARD_MARKER_REPLACED "replaced"
#define RGUARD_MARKER_RESUMED  "resumed"
/* "timed-<version + 1>" says that commands have a time from this version of the engine on. "untimed-<version + 1>" says
 * that one of this version only seems to have one (raftlog/replica/time/reading.c). */
#define RGUARD_MARKER_TIMED   "timed"
#define RGUARD_MARKER_UNTIMED "untimed"
/* There are this many kinds of marker. */
#define RGUARD_MARKERS 32u

/* ---- temporary files ---- */

/* A file is written under its name with this prefix, and renamed when it is durable. */
#define RGUARD_PREFIX_TMP "tmp-"
/* New metadata has this name until it is complete. */
#define RGUARD_FILE_TMP_META RGUARD_PREFIX_TMP RGUARD_FILE_META
/* A copy for the quarantine has this name until it is complete. */
#define RGUARD_FILE_TMP_QUARANTINE RGUARD_PREFIX_TMP "quarantine"
/* This scratch folder holds the files of an engine's snapshot during a call of the engine. */
#define RGUARD_FOLDER_TMP_FILES RGUARD_PREFIX_TMP "files"
/* What is left of a damaged shared log is copied into this folder, which then takes its place. */
#define RGUARD_FOLDER_TMP_LOG RGUARD_PREFIX_TMP RGUARD_FOLDER_LOG

/* ---- the table ---- */

/* A row describes one kind of file. */
struct rguard_dir_row
{
    /* In this name '#' stands for one digit, '+' for one or more, and a final '*' for any text. */
    const char *pattern;
    /* This is the first release that writes the file. */
    const char *since;
    /* This says what a lone replica makes of the file in a directory that has no log. */
    enum {
        RGUARD_DIR_KEEP,   /* It stays, and a log is created beside it. */
        RGUARD_DIR_DROP,   /* The same, but it is removed if there is no snapshot either. */
        RGUARD_DIR_REFUSE, /* It shows that the directory is somebody else's, or unfinished. */
        RGUARD_DIR_IS_LOG  /* It is a part of the log. */
    } without_log;
    /* This says what is removed when the log is opened, because a killed process has left it. */
    enum { RGUARD_DIR_NOTHING, RGUARD_DIR_ITS_TMP, RGUARD_DIR_ITSELF } cleaned;
    /* This says what a re-sync does with the file when it gives up the whole log. */
    enum { RGUARD_DIR_STAYS, RGUARD_DIR_QUARANTINED } in_resync;
    /* This says what a conversion to raft_uv's format does with the file. */
    enum {
        RGUARD_DIR_LEFT,   /* It is not copied. */
        RGUARD_DIR_COPIED, /* It is copied, because the name may be that of a program's own file. */
        RGUARD_DIR_PENDING /* It records work that raft_uv could not finish, and is refused. */
    } in_conversion;
};

/* Returns the table, and sets *@n to its number of rows. The markers are its first rows. */
const struct rguard_dir_row *rguard__dir_rows(size_t *n);
/* Returns the row for the file @name, or NULL if raftguard has no such file. */
const struct rguard_dir_row *rguard__dir_row(const char *name);
/* Tells whether a log may be created beside the file @name. The beginning of a name is enough for
 * that, so that a copy such as "snapshot-old" is no obstacle. */
bool rguard__dir_may_precede_log(const char *name);

struct rguard_disk;

/* Removes the temporary files that a killed process has left, which may be large. Other files with
 * the prefix "tmp-" stay. Nobody may be writing a temporary file during the call. */
void rguard__remove_temp_files(struct rguard_disk *d);

#endif
