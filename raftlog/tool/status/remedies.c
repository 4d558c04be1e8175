/* SPDX-License-Identifier: Apache-2.0 */
/* Says what mends each trouble. A word in braces stands for a part of a command:
 *
 *     {id} {address} {dir}   those of the member in trouble
 *     {index}                the entry that blocks it
 *     {status} {reject}      these commands, with the operator's credentials and the group
 *     {member}               the same, and with the addresses that the operator has given
 *
 * Invariant: no remedy discards data that may exist nowhere else. A directory is moved aside and
 * never emptied, and a step that gives up writes says so.
 *
 * Invariant: text from a reply is quoted for the shell, because the operator will paste it. */
#include "raftlog/tool/status/status.h"

#include <inttypes.h>
#include <string.h>

#define PLAIN "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.:/=+-"

#define TWO_CLUSTERS                                                                               \
    "Delete nothing: each of the two clusters may have writes that exist nowhere else, as when "   \
    "lost members return after rguard-recover. Decide which one goes on, as a rule the recovered " \
    "one. Stop the nodes of the other, and keep their directories. They may then join on new "     \
    "directories, with --address and --join in place of --peers."
#define NEW_CLUSTER                                                                           \
    "stop all nodes, and look at every directory that is left:\n  rguard-recover DIR\n"       \
    "Make a new cluster of the one with the highest last term, and then index. That cluster " \
    "lacks "                                                                                  \
    "the writes that only others had, so keep their directories:\n"                           \
    "  rguard-recover DIR --new-cluster --accept-data-loss\n"                                 \
    "Start it. Start the others on new directories, with --address and --join in place of "   \
    "--peers, and ask again."
#define FREE_SPACE                                                                             \
    "Free some space on the disk of {dir}, or enlarge it. Delete no file that the member has " \
    "made "                                                                                    \
    "there."

#define FIX_OR_REJECT                                                                          \
    "Fix the engine and restart the members, or have the cluster apply the entry as nothing. " \
    "That "                                                                                    \
    "takes --force while a member is down or has lost its data, and after a crash on another " \
    "thread. It can then undo a write that a client has seen:\n"                               \
    "  {reject} --index {index} {address}"

/* A remedy may depend on one of these circumstances. */
enum circumstance {
    ALL_ANSWER,
    NO_WRITES,
    HAS_DONOR,
    IS_RETRIED,
    NOBODY_HAS_STATE,
    IS_STANDBY,
    IS_SPLIT
};

/* The first of these remedies whose circumstance holds takes the place of the usual one. */
static const struct
{
    const char *code;
    enum circumstance when;
    const char *remedy;
} special[] = {
    {"down", NO_WRITES, "Start it, or open its port."},
    {"down", IS_STANDBY,
     "Start it, or open its port. If its machine is lost for good, remove it:\n  {member} remove "
     "{id}"},
    {"foreign", IS_SPLIT, TWO_CLUSTERS},
    {"no_majority", IS_SPLIT, "First decide which of the two clusters goes on."},
    {"majority_lost", IS_SPLIT, "First decide which of the two clusters goes on."},
    {"removed", NO_WRITES,
     "Keep its directory. It can be added again once the cluster takes writes."},
    {"blocked", HAS_DONOR, "Wait: it gets the state of a member that has applied the entry."},
    {"blocked", IS_RETRIED,
     "Wait, and reject nothing, if the cause may pass: the entry is tried again by itself. A bug "
     "needs more. " FIX_OR_REJECT},
    {"no_state", NOBODY_HAS_STATE,
     "No member has a state to send. Keep every directory, and check the device that holds {dir}. "
     "If "
     "the snapshots stay unreadable, restore a backup."},
    {"no_state", ALL_ANSWER,
     "It gets a member's snapshot by itself, if a second member can confirm one. If this lasts, "
     "add a "
     "member or make a new cluster. Check the device that holds {dir}."},
    {"tie", ALL_ANSWER,
     "No member is down. If this lasts, fix the engine: its apply() is not deterministic, or its "
     "digest() depends on more than the content. Keep every directory, since any of the states may "
     "be the right one. The members' logs have the digests."},
    {"undecided", ALL_ANSWER, "Wait. If it lasts, mend the troubles of the other members."},
    {"probation", ALL_ANSWER, "Wait. If it lasts, mend the troubles of the other members."},
    {"repairing", ALL_ANSWER,
     "Wait. If it makes no progress, stop it, and see what is left:\n  rguard-wal verify {dir}"},
    {"resyncing", ALL_ANSWER,
     "It needs a leader with a majority of the others. If there can be none, stop it, and see "
     "what is left:\n  rguard-wal verify {dir}"},
    {"asking", ALL_ANSWER,
     "It joins the others once they have a leader. If the cluster is new and has never had data, "
     "start its nodes once with --founding all-empty."},
};

/* Each line of a remedy is a paragraph, or is a command if it begins with two blanks. */
static const struct
{
    const char *code, *remedy;
} remedies[] = {
    {"down",
     "Start it, or open its port. If its machine is lost for good, start a new node with a new id, "
     "and with --address and --join in place of --peers, and let that replace it:\n  {member} "
     "replace {id} NEW-ID"},
    {"hung_up", "It may be ending or restarting: ask again. If this lasts, read its log."},
    {"hung",
     "If its log shows that it has just started, wait until it has loaded its state. Otherwise its "
     "process is stopped or stuck, or the network drops its answers. Continue it with "
     "kill -CONT, or kill it and start it again."},
    {"refused",
     "Give it the cluster's key or a valid certificate, and check that this command has the same "
     "(--key-file, or --cert, --cert-key and --ca). It reads changed files without a restart. "
     "To add a key or certificates to a running cluster, restart every member with them. Writes "
     "stop while no majority runs with the same kind."},
    {"foreign",
     "Stop that node, and keep its directory. Start member {id} there on its own directory. If "
     "that "
     "is lost, start it on a new one, with --founding never."},
    {"other_cluster", TWO_CLUSTERS},
    {"other_peers",
     "Restart the node whose list is wrong, with the same peers as the others. If it has voted "
     "with "
     "that list, move its directory away first, and keep it."},
    {"other_members",
     "Stop the clients, and save a backup of every member: each may have writes that the others "
     "lack. Then follow \"Different lists of peers\" in the manual's page on troubleshooting."},
    {"other_addresses",
     "Unless that is on purpose, let the member whose list is wrong lead, and correct the "
     "address:\n"
     "  {member} lead ID\n  {member} move ID ADDRESS"},
    {"duplicate_id",
     "Stop the process that is not at the member's address, and keep its directory, which may be "
     "the newer one. A new node needs a new id and a new directory."},
    {"unreachable", "Check the network and the firewall between them, and read their logs."},
    {"udp_blocked",
     "Open the peer ports for UDP as well. Until then, a crash of the leader costs an "
     "election timeout."},
    {"clock", "Set the clock that is wrong, and check its time service:\n  timedatectl"},
    {"no_leader", "Check the network and the firewall between it and the leader."},
    {"no_election",
     "Mend the troubles of its members. If they have none, an election is under way: ask again."},
    {"no_majority",
     "Bring the missing members back. Only if a majority is lost for good, " NEW_CLUSTER},
    {"majority_lost", "Waiting will not help. If their directories cannot come back, " NEW_CLUSTER},
    {"standby",
     "If it is meant to vote, promote it, or let it replace a voter that is lost:\n"
     "  {member} promote {id}\n  {member} replace LOST-ID {id}"},
    {"disk_full", FREE_SPACE " It then goes on by itself."},
    {"disk_low", FREE_SPACE},
    {"disk_stalled", "Check the device that holds {dir}, and the kernel's log."},
    {"slow_entry", "Other commands wait meanwhile. Make that one faster, or split it."},
    {"slow_disk", "Check the device that holds {dir}, and what else writes to it."},
    {"old_engine", "Restart the member with the newer engine; its log is intact."},
    {"withholds", "Restart that member with the newer engine or release; it then catches up."},
    {"snapshot_fails",
     "Fix the engine, or add space if that is lacking. Until a snapshot is stored, the log grows."},
    {"snapshot_hangs",
     "Look at that process with a debugger: snapshot() may wait for another thread's lock. If you "
     "kill it, the member tries again."},
    {"slow_snapshot", "The log grows meanwhile. If that process is in an endless loop, kill it."},
    {"loopback",
     "Its own name resolves to a loopback address. Correct its /etc/hosts, or give it --bind, and "
     "restart it."},
    {"unverified_files",
     "A damaged file can reach every member. Have the engine verify the new files of each snapshot "
     "in digest_snapshot()."},
    {"snapshot_refused",
     "Read its log, and give its engine what it lacks. The snapshot is offered again."},
    {"poisoned",
     "Fix the engine, and restart the member; its log is intact. To get past a failing entry "
     "without a fix, restart the members with RGUARD_ON_REPEAT=tolerate, and ask again."},
    {"no_padding",
     "No entry is to blame, so none can be rejected. Fix the engine, and restart the member; its "
     "log "
     "is intact. If the budget has run out, it also helps to restart it with a larger "
     "RGUARD_PADDING_MIB, by default 1024: enough for that padding, times the number of such "
     "blocks. "
     "No block gets more than 65536 bytes."},
    {"blocked", FIX_OR_REJECT},
    {"wrong_load",
     "A member without a state gets another's snapshot by itself. Fix how the engine loads "
     "or saves a snapshot if this lasts, and restart the member. "
     "Restart none that still has its state. To "
     "accept the state as it is, or a digest that was changed on purpose, see \"A wrong load\" in "
     "the manual's Troubleshooting."},
    {"no_state", "Wait, and start the members that are down. Check the device that holds {dir}."},
    {"load_fails",
     "Fix how the engine loads a snapshot, or run the build that has written them. The member "
     "keeps "
     "its files, and tries again by itself. Restart no member that still has its state."},
    {"damaged_files", "Check the device that holds the engine's files, and the kernel's log."},
    {"rejecting",
     "Fix the engine: the clients of those commands get an error. Each member keeps the last "
     "commands as "
     "{dir}/rejected-INDEX. One on which a command has crashed also has a bundle, which replays "
     "it."},
    {"deadly_queries",
     "Fix the engine. The standard error of the member that has ended has a report with the "
     "stack."},
    {"rejects_no_more",
     "The build may crash on every command. Go back to the last one, or fix it."},
    {"retries", "If that succeeds, it goes on by itself."},
    {"needs_force", "A restart of the members tries the entry again."},
    {"loading", "Wait."},
    {"behind",
     "Wait: it catches up, or takes another member's state. If this lasts, its engine is slower "
     "than the load: check its machine."},
    {"backlog_full", "Mend its other troubles. It stores entries again once it has applied some."},
    {"undecided", "Wait. If it lasts, start the members that are down."},
    {"certificate", "Replace the files. The member reads them again by itself."},
    {"stale_credentials",
     "Mend the files before its next start, which would fail. Its log says what is wrong."},
    {"tolerated",
     "Fix the engine. Until then the members keep the bug from other memory, unless their budget "
     "for padding has run out. That cannot make a wrong command right, so check the data that the "
     "faulty code has written."},
    {"survived",
     "Fix the engine, and check the data that this code has written. The member's standard error "
     "has a report with the stacks. The count leaves out what no check has seen."},
    {"lost_writes",
     "Fix the engine, which keeps a pointer across realloc(), and check the data that this code "
     "has "
     "written. The tolerated bug names the block."},
    {"thorough",
     "Fix the engine, and check the data that this code has written. The member's standard error "
     "has a report with the stacks."},
    {"unguarded",
     "Build the engine to use the system's malloc(), and not an allocator of its own."},
    {"bundle",
     "Give it to the author of the engine. It holds user data. This replays the bug, unless a "
     "query has caused it:\n  "
     "RGUARD_REPLAY=FILE PROGRAM ARGUMENTS"},
    {"restart_in_doubt", "Run it under a supervisor that starts it again when it ends."},
    {"dropped_log_lines", "Check the program that reads its standard error."},
    {"violation", "Report it to the author of the engine."},
    {"probation", "Wait. If it lasts, start the members that are down."},
    {"diverged", "Wait: it rebuilds its state. If that recurs, the engine is not deterministic."},
    {"tie", "Start the members that are down, so that one state gets a majority."},
    {"repairing",
     "Wait, and start the members that are down. If none comes back, stop it, and see what is "
     "left:\n  rguard-wal verify {dir}"},
    {"resyncing",
     "It needs a leader with a majority of the others, so start those that are down. If none comes "
     "back, stop it, and see what is left:\n  rguard-wal verify {dir}"},
    {"log_damaged", "Wait: it repairs that from its peers. Check the device that holds {dir}."},
    {"recovering", "Wait. It needs a leader with a majority of the others."},
    {"receiving", "Wait."},
    {"closing", "Start it again when it has ended."},
    {"asking", "It joins the others once they have a leader. Start those that are down."},
    {"joining", "Check the address after --join, and read the leader's log."},
    {"removed", "Stop it, or make it a member:\n  {member} add {id} {address}"},
    {"old_release", "Upgrade it."},
    {"not_a_member", "Check the address. It must be a peer port, not a port for clients."},
    {"slow_network", "Check the network, and the load on its machine."},
    {"lost_messages", "Check the network between them, and the load on both machines."},
    {"repeated_messages", "Check the network between them."},
    {"bad_frames",
     "Its log says why. The cause may be a wrong key, a node that is no member, or a network that "
     "flips bits."},
};

static void add_quoted(struct rguard_text *out, const char *text)
{
    if (text[0] != '\0' && text[strspn(text, PLAIN)] == '\0') {
        rguard__text_add(out, "%s", text);
        return;
    }
    rguard__text_add(out, "'");
    for (; *text != '\0'; text++) {
        rguard__text_add(out, *text == '\'' ? "%c\\''" : "%c", *text);
    }
    rguard__text_add(out, "'");
}

static void add_command(struct rguard_text *out, const struct st_options *o, const char *name,
                        uint64_t group)
{
    const char *const flags[][2] = {{"key-file", o->tls.key},
                                    {"cert", o->tls.cert},
                                    {"cert-key", o->tls.cert_key},
                                    {"ca", o->tls.ca}};
    rguard__text_add(out, "%s%s", o->prefix, name);
    for (size_t i = 0; i < sizeof flags / sizeof flags[0]; i++) {
        if (flags[i][1] != NULL) {
            rguard__text_add(out, " --%s ", flags[i][0]);
            add_quoted(out, flags[i][1]);
        }
    }
    if (group != 0) {
        rguard__text_add(out, " --group %" PRIu64, group);
    }
}

static bool begins(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

/* Appends what the word in braces at @word stands for. */
static void expand(const char *word, const struct st_options *o, const struct st_finding *f,
                   struct rguard_text *out)
{
    const struct st_member *m = f->member;
    const struct st_reply *own = m != NULL ? m->reply : NULL;
    if (begins(word, "{id}")) {
        rguard__text_add(out, "%" PRIu64, m != NULL ? m->id : 0);
    } else if (begins(word, "{index}")) {
        rguard__text_add(out, "%" PRIu64, own != NULL ? own->blocked : 0);
    } else if (begins(word, "{address}")) {
        add_quoted(out, m != NULL ? m->address : "ADDRESS");
    } else if (begins(word, "{dir}")) {
        add_quoted(out, own != NULL && own->dir[0] != '\0' ? own->dir : "DIR");
    } else if (begins(word, "{member}")) {
        add_command(out, o, "member", o->group);
        for (unsigned i = 0; i < o->n_addresses; i++) {
            rguard__text_add(out, " ");
            add_quoted(out, o->addresses[i]);
        }
    } else {
        add_command(out, o, begins(word, "{reject}") ? "reject" : "status",
                    f->group != 0 ? f->group : o->group);
    }
}

/* Returns true if the leader works, or some member has got past the entry that blocks the one of @f. */
static bool has_donor(const struct st_diagnosis *d, const struct st_finding *f)
{
    const struct st_reply *own = f->member != NULL ? f->member->reply : NULL;
    bool found = d->leader != NULL && d->leader->works;
    for (const struct st_member *m = d->members; own != NULL && m < d->members + d->n_members;
         m++) {
        found = found || (m->works && m->reply != NULL && own->blocked != 0 &&
                          m->reply->blocked == 0 && m->reply->applied >= own->blocked);
    }
    return found;
}

/* Counts the members that report the trouble or note @code. */
static size_t reporting(const struct st_diagnosis *d, const char *code)
{
    size_t n = 0;
    for (const struct st_member *m = d->members; m < d->members + d->n_members; m++) {
        bool reports = false;
        for (size_t i = 0; m->reply != NULL && i < m->reply->n_lines; i++) {
            reports = reports || strcmp(m->reply->lines[i].code, code) == 0;
        }
        n += reports;
    }
    return n;
}

static bool holds(enum circumstance when, const struct st_diagnosis *d, const struct st_finding *f)
{
    const bool all[] = {[ALL_ANSWER] = d->absent == 0,
                        [NO_WRITES] = !d->takes_writes,
                        [HAS_DONOR] = has_donor(d, f),
                        [IS_RETRIED] = reporting(d, "retries") > 0,
                        [NOBODY_HAS_STATE] = reporting(d, "no_state") + reporting(d, "load_fails") +
                                                 reporting(d, "wrong_load") >=
                                             d->n_members,
                        [IS_STANDBY] = f->member != NULL && !f->member->votes,
                        [IS_SPLIT] = d->is_split};
    return all[when];
}

static const char *remedy_for(const struct st_diagnosis *d, const struct st_finding *f)
{
    if (f->group != 0) {
        return "Ask that group:\n  {status} {address}";
    }
    for (size_t i = 0; i < sizeof special / sizeof special[0]; i++) {
        if (strcmp(special[i].code, f->code) == 0 && holds(special[i].when, d, f)) {
            return special[i].remedy;
        }
    }
    for (size_t i = 0; i < sizeof remedies / sizeof remedies[0]; i++) {
        if (strcmp(remedies[i].code, f->code) == 0) {
            return remedies[i].remedy;
        }
    }
    return "Read the member's log, and the manual's page on troubleshooting.";
}

void st_remedy(const struct st_options *o, const struct st_diagnosis *d, const struct st_finding *f,
               struct rguard_text *out)
{
    for (const char *at = remedy_for(d, f); *at != '\0';) {
        const size_t len = strcspn(at, "{");
        rguard__text_add(out, "%.*s", (int)len, at);
        at += len;
        if (*at == '{') {
            expand(at, o, f, out);
            at = strchr(at, '}') + 1;
        }
    }
}
