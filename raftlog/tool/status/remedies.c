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
#include "raftlog/trouble/advice.h"
#include "raftlog/trouble/table.h"

#include <inttypes.h>
#include <string.h>

#define PLAIN "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.:/=+-"

#define STILL_LEADS                                                                               \
    "The others still follow it. Check its limit on open files, and the firewall between it and " \
    "this machine. Its log may tell more."
#define FIX_LOAD_FIRST \
    "First fix how the engine loads a snapshot, as the other troubles say. Keep every directory."

/* A remedy may depend on one of these circumstances. */
enum circumstance {
    ALL_ANSWER,
    NO_WRITES,
    TAKES_WRITES,
    HAS_DONOR,
    IS_RETRIED,
    /* The member names no entry that could be rejected without force. */
    NAMES_NO_ENTRY,
    NOBODY_HAS_STATE,
    IS_STANDBY,
    IS_SPLIT,
    KEEPS_ENDING,
    IS_HELD,
    IS_HIDDEN,
    MOST_ARE_HELD,
    /* Some member reports a fault of the program, which may also keep the others from working. */
    PROGRAM_FAILS,
    LOAD_FAILS,
    /* A majority of the voters has a process, although some of those do not answer. */
    MOST_RUN,
    HAS_CLUSTER,
    /* All members answer, and one has yet to rebuild its state for a tie. */
    TIE_MAY_HEAL
};

/* The first of these remedies whose circumstance holds takes the place of that in trouble/table.c. */
static const struct
{
    const char *code;
    enum circumstance when;
    const char *remedy;
} special[] = {
    {"down", IS_HIDDEN, STILL_LEADS},
    {"hung_up", IS_HIDDEN, STILL_LEADS},
    {"down", KEEPS_ENDING,
     "Start it. If it keeps ending by itself, read its log and that of its supervisor: the program "
     "may need a fix, or more memory."},
    {"down", NO_WRITES, START_IT},
    {"down", IS_STANDBY,
     START_IT "\nIf its machine is lost for good, remove it:\n  {member} remove "
              "{id}"},
    {"foreign", IS_SPLIT, TWO_CLUSTERS},
    {"no_majority", IS_SPLIT, "First decide which of the two clusters goes on."},
    {"majority_lost", IS_SPLIT, "First decide which of the two clusters goes on."},
    {"no_majority", PROGRAM_FAILS,
     "Start the missing members on their own directories, and fix the program if they keep ending. "
     "If their disks are lost for good, see \"When a majority is gone\" in the manual."},
    {"no_majority", MOST_RUN, "Enough members run. Mend what keeps them from answering."},
    {"majority_lost", LOAD_FAILS, FIX_LOAD_FIRST},
    {"no_state", LOAD_FAILS, FIX_LOAD_FIRST},
    {"hung", MOST_ARE_HELD,
     "Wait: the cluster goes on when that call returns, and a restart would only repeat it. Then "
     "make it faster, or split it. A command that never returns is ended after apply_timeout_ms."},
    {"hung", IS_HELD,
     "Wait, if that call may take so long. Otherwise it is stuck: take its stack with a debugger, "
     "then kill it and start it again."},
    {"removed", NO_WRITES,
     "Keep its directory. It can be added again once the cluster takes writes."},
    {"entry_fails", TAKES_WRITES, "Wait: the cluster has got past that entry."},
    {"blocked", HAS_DONOR, "Wait: it gets the state of a member that has applied the entry."},
    {"blocked", IS_RETRIED,
     "Wait, and reject nothing, if the cause may pass: the entry is tried again by itself. A bug "
     "needs more. " FIX_OR_REJECT},
    {"shortage", NAMES_NO_ENTRY,
     "Give the engine what it lacks; the member's log may say more. It then goes on by itself. "
     "Reject nothing: it may be replaying a write that a client has seen."},
    {"no_state", NOBODY_HAS_STATE,
     "No member has a state to send. Keep every directory, and check the device that holds {dir}. "
     "If the snapshots stay unreadable, restore a backup."},
    {"no_state", ALL_ANSWER,
     "It gets a member's snapshot by itself, if a second member can confirm one. If this lasts, "
     "add a member or make a new cluster. Check the device that holds {dir}."},
    {"tie", TIE_MAY_HEAL,
     "Wait: each member saves its state, and rebuilds it once. If this lasts, mend the other "
     "troubles."},
    {"tie", ALL_ANSWER,
     "Fix the engine: its apply() is not deterministic, or its digest() depends on more than the "
     "content. Restart each member with the fix. To go on without one, or if the tie stays, decide "
     "whose state is right, and stop all nodes. Make a new cluster of that member, which gives up "
     "the other states, so keep their directories:\n"
     "  rguard-recover DIR --new-cluster --accept-data-loss\n"
     "Start it, and have it take a snapshot with rguard-member, so that it sends its state "
     "and not its log. Start the others on new directories, with --address and --join in "
     "place of --peers, and ask again."},
    {"undecided", ALL_ANSWER, "Wait. If it lasts, mend the troubles of the other members."},
    {"probation", ALL_ANSWER, "Wait. If it lasts, mend the troubles of the other members."},
    {"repairing", ALL_ANSWER,
     "Wait. If it makes no progress, stop it, and see what is left:\n  rguard-wal verify {dir}"},
    {"resyncing", ALL_ANSWER,
     "It needs a leader with a majority of the others. If there can be none, stop it, and see what "
     "is left:\n  rguard-wal verify {dir}"},
    {"asking", HAS_CLUSTER,
     "It joins the others once they have a leader. Mend their troubles, and start those that are "
     "down."},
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
        rguard__text_add(out, "%" PRIu64,
                         own == NULL         ? 0
                         : own->blocked != 0 ? own->blocked
                                             : own->failing);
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
        n += st_reports(m->reply, code);
    }
    return n;
}

static bool holds(enum circumstance when, const struct st_diagnosis *d, const struct st_finding *f)
{
    const bool load_fails =
        reporting(d, "load_fails") + reporting(d, "wrong_load") + reporting(d, "old_engine") > 0;
    /* A member that can give no digest has ended the round of rebuilds. */
    const bool lacks_digest = load_fails || reporting(d, "no_state") > 0;
    const bool is_held = f->member != NULL && f->member->is_held;
    unsigned held = 0, ending = 0, running = 0, rebuilding = 0;
    for (const struct st_member *m = d->members; m < d->members + d->n_members; m++) {
        ending += m->keeps_ending;
        held += m->votes && m->is_held;
        running += m->votes && strcmp(m->state, "down") != 0 && strcmp(m->state, "foreign") != 0;
        rebuilding += m->reply != NULL && m->reply->will_rebuild != 0;
    }
    const bool all[] = {
        [ALL_ANSWER] = d->absent == 0,
        [TAKES_WRITES] = d->takes_writes,
        [NO_WRITES] = !d->takes_writes,
        [HAS_DONOR] = has_donor(d, f),
        [IS_RETRIED] = reporting(d, "retries") > 0,
        [NAMES_NO_ENTRY] =
            f->member == NULL || f->member->reply == NULL || f->member->reply->failing == 0,
        [NOBODY_HAS_STATE] = reporting(d, "no_state") >= d->n_members,
        [IS_STANDBY] = f->member != NULL && !f->member->votes,
        [IS_SPLIT] = d->is_split,
        [KEEPS_ENDING] = f->member != NULL && f->member->keeps_ending,
        [IS_HIDDEN] = f->member != NULL && f->member->is_hidden,
        [IS_HELD] = is_held,
        [MOST_ARE_HELD] = is_held && held >= d->majority,
        [PROGRAM_FAILS] =
            load_fails || ending + reporting(d, "crash_loop") + reporting(d, "entry_fails") +
                                  reporting(d, "blocked") + reporting(d, "poisoned") +
                                  reporting(d, "no_padding") + reporting(d, "deadly_queries") >
                              0,
        [LOAD_FAILS] = load_fails,
        [MOST_RUN] = running >= d->majority,
        [HAS_CLUSTER] = d->cluster != 0,
        [TIE_MAY_HEAL] = d->absent == 0 && rebuilding > 0 && !lacks_digest};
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
    const struct rguard_trouble *row = rguard__trouble(f->code);
    return row != NULL ? row->remedy
                       : "Read the member's log, and the manual's page on troubleshooting.";
}

static void add_remedy(const char *remedy, const struct st_options *o, const struct st_finding *f,
                       struct rguard_text *out)
{
    for (const char *at = remedy; *at != '\0';) {
        const size_t len = strcspn(at, "{");
        rguard__text_add(out, "%.*s", (int)len, at);
        at += len;
        if (*at == '{') {
            expand(at, o, f, out);
            at = strchr(at, '}') + 1;
        }
    }
}

/* The text of a healed incident begins with its code. Its cause may remain, so its remedy comes first. */
void st_remedy(const struct st_options *o, const struct st_diagnosis *d, const struct st_finding *f,
               struct rguard_text *out)
{
    char code[32];
    const struct rguard_trouble *past =
        strcmp(f->code, "healed") == 0 && sscanf(f->text, "%31[a-z_]", code) == 1
            ? rguard__trouble(code)
            : NULL;
    if (past != NULL && past->kind == RGUARD_TROUBLE_HAPPENS) {
        add_remedy(past->remedy, o, f, out);
        /* A remedy of several lines ends in a command, which nothing may follow on its line. */
        rguard__text_add(out, strchr(past->remedy, '\n') != NULL ? "\n" : " ");
    }
    add_remedy(remedy_for(d, f), o, f, out);
}
