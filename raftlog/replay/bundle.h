/* SPDX-License-Identifier: Apache-2.0 */
/* Each violation leaves a bundle: one file with its record, a snapshot, and the entries up to the
 * guilty one (docs/testing/replay.md). bundle.c makes bundles, and replay.c applies one. The
 * functions of bundle.c do nothing if @all is NULL, as it is in a simulated replica. */
#ifndef RGUARD_RAFTLOG_BUNDLE_H
#define RGUARD_RAFTLOG_BUNDLE_H

#include "raftlog/apply/apply.h"
#include "raftlog/storage/storage.h"

struct rguard_bundles;

/* Makes the replica leave bundles, and takes up those that the last process image owes. Call it
 * once the directory is open, and before its crash file is removed. Returns -EINVAL for a wrong
 * RGUARD_BUNDLE_MIB, or -errno. *@out must be freed even then. */
int rguard__bundles_open(struct rguard_apply *ap, struct rguard_storage *st,
                         struct rguard_bundles **out, char *errmsg, size_t cap);
/* Frees the state of bundle.c. The next start makes the bundles that are unfinished. */
void rguard__bundles_free(struct rguard_bundles *all);
/* These two order a bundle for the violation @v: one in the apply of the entry @v->index, and one
 * that was found after the last applied entry. They write a record of less than 1 KiB, and sync
 * nothing. */
void rguard__bundle_note(struct rguard_bundles *all, const struct rguard_violation *v);
void rguard__bundle_note_between(struct rguard_bundles *all, const struct rguard_violation *v);
/* Orders a bundle likewise for the @error that the apply of @c has returned. */
void rguard__bundle_note_error(struct rguard_bundles *all, const struct rguard_command *c,
                               int error);
/* Orders a bundle likewise for the signal @signo, which has ended the forked child of a snapshot. */
void rguard__bundle_note_child(struct rguard_bundles *all, int signo);
/* Begins a bundle that is due, and removes all if the disk @is_full or nearly so. Call it at every
 * tick. */
void rguard__bundles_tick(struct rguard_bundles *all, bool is_full);
/* Returns true while a bundle is ordered and not finished. */
bool rguard__bundle_is_owed(const struct rguard_bundles *all);
/* Writes the path of this replica's bundle with the highest index into @path, which has PATH_MAX
 * bytes. Returns false if there is none. It lists the directory. */
bool rguard__last_bundle(const struct rguard_bundles *all, char *path);
/* Makes the storing of the snapshot @put keep what unfinished bundles need. */
void rguard__bundles_retain(struct rguard_bundles *all, struct rguard_put *put);
/* Makes all ordered bundles now, and blocks meanwhile. It is for a replica that will not get to a
 * tick. */
void rguard__bundles_finish(struct rguard_bundles *all);

#endif
