/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-status, rguard-member and rguard-reject, which rguard-kv also has as subcommands.
 *
 *     command.c    the command lines, and the steps of rguard-status: begin here
 *     target.c     takes the addresses and credentials, also from the environment
 *     ask.c        asks all members at once, at their peer ports
 *     reply.c      parses one member's reply
 *     diagnose.c   puts the replies together: members, troubles, and the failures left to survive
 *     remedies.c   says what mends each trouble
 *     print.c      prints the result as a table or as JSON
 *     history.c    merges and prints the members' histories
 *     collect.c    gathers what a report of a fault needs
 *     operation.c  repeats the steps of the other two commands, and sends their requests
 *     member.c     has the leader change the members, and waits for the outcome; resumes replaced ones
 *     found.c      founds a new cluster, and waits for its leader
 *     change.c     parses a change, and recognises its result
 *     snapshot.c   has one member after the other take a snapshot
 *     reject.c     has the leader reject an entry, and waits for the effect
 *
 * Invariant: a reply is bad input. Its text is escaped wherever it is printed. */
#ifndef RGUARD_RAFTLOG_TOOL_STATUS_H
#define RGUARD_RAFTLOG_TOOL_STATUS_H

#include "raftlog/net/status.h"

#include <stdio.h>

struct rguard_tls;

/* At most this many addresses are asked. */
#define ST_MAX_NODES (4u * RGUARD_MAX_MEMBERS)
/* Of the troubles and notes in one reply, this many are kept. */
#define ST_MAX_LINES 32u

/* A member that is down may only be restarting, which takes about this many ms. */
#define ST_RESTART_MS 1000u

/* A function that returns an exit code may return ST_GO_ON if the command is not over. */
enum {
    ST_GO_ON = -1,
    ST_EXIT_FAILED = 1,
    ST_EXIT_REFUSED = 2,
    ST_EXIT_UNDONE = 3,
    ST_EXIT_TIMEOUT = 4,
    ST_EXIT_UNKNOWN = 5,
    ST_EXIT_USAGE = 64
};

/* This is a list of checked addresses, which point into @text. */
struct st_addresses
{
    char *each[RGUARD_MAX_MEMBERS];
    char text[RGUARD_MAX_MEMBERS][RGUARD_MAX_ADDRESS];
    unsigned n;
};

struct st_options
{
    const char *name;            /* This is the command's name in messages. */
    const char *prefix;          /* Advice calls a command this, followed by its name. */
    struct rguard_tls_files tls; /* These are the same files as a member has. */
    char **addresses;
    unsigned n_addresses;
    struct st_addresses listed;
    uint64_t group, index, timeout_ms;
    bool json, force, history, collects;
    bool founds; /* The nodes may still be starting, and may be multi-Raft hosts. */
    struct rguard_change change;
    uint64_t snapshot_id; /* This member is to take a snapshot, or with 0 all. */
};

/* ---- target.c -------------------------------------------------------------------------------- */

/* Adds each HOST:PORT or ID=HOST:PORT of the comma-separated @list. Returns NULL, or what is wrong. */
const char *st_addresses_add(struct st_addresses *to, const char *list);
/* Replaces the arguments in o->addresses by single addresses, and completes o->tls. Call it once. Returns
 * ST_GO_ON, or ST_EXIT_USAGE after a message. */
int st_take_target(struct st_options *o);

/* ---- reply.c --------------------------------------------------------------------------------- */

/* A node lists each member of its cluster like this. */
struct st_listed
{
    uint64_t id, lag;
    uint64_t restarts; /* The node has lately seen so many new processes of the member. */
    const char *address;
    bool votes;
    bool reached;    /* The node is in touch with the member. */
    bool is_refused; /* The node has heard from the member, and refuses it. */
    bool is_old;     /* The node refuses the member for its release. */
};

/* A node reports a trouble or a note like this. @group is 0 unless a host names one of its own. */
struct st_line
{
    const char *code, *text;
    uint64_t group;
    bool is_note;
};

/* This is a parsed reply. Its strings point into @text, and are empty if the reply lacks them. */
struct st_reply
{
    char text[RGUARD_QUERY_BYTES + 1];
    const char *release, *role, *state, *dir;
    const char *bundle; /* This is the path of the node's last bundle. */
    const char *error;  /* The node has refused the request for this reason. */
    uint64_t cluster, term, leader, last, commit, applied;
    uint64_t blocked, rejected, mitigations, tolerated, bad_reads, restarts;
    uint64_t disk_free;        /* This is UINT64_MAX if it is not known. */
    uint64_t groups, troubled; /* A host has this many groups, and this many in trouble. */
    uint64_t unfounded;        /* This is 1 on a host that waits to be founded. */
    /* The last violation was this many seconds ago, and has this kind and text. */
    uint64_t violation_age;
    const char *violation_kind, *violation;
    /* These say why the node is not ready, and why a leader takes no writes. Each is empty if all is well,
     * and NULL if the reply lacks it. With @counts 1 the node is ready, and has space. */
    const char *unready, *no_writes;
    uint64_t counts;
    uint64_t
        failing; /* This entry has failed in earlier processes, and does not block this one yet. */
    /* These are the number of the defaults and engine.version, or UINT64_MAX if the reply lacks them. */
    uint64_t defaults, engine;
    /* These options should be the same on all members. The text is NULL if the reply lacks it. */
    const char *common;
    /* These words name the checks that the node does without. The text is NULL if the reply lacks it. */
    const char *unchecked;
    uint64_t outdated; /* A leader refuses newer commands because of the member with this id. */
    /* This is 1 if the node is in a tie, and has yet to rebuild its state. */
    uint64_t will_rebuild;
    /* A stand-in (net/stand_in.h) says for how long the loop has been held, and what it is doing. The rest
     * of its reply is old. */
    uint64_t held_ms;
    const char *held;
    /* A transfer or a repair has @done of @total, which @unit names. */
    uint64_t done, total;
    const char *unit;
    /* This is 1 while a membership change is under way, and UINT64_MAX if the reply lacks it. The last
     * change has failed for this cause. */
    uint64_t changing;
    const char *cause;
    /* The requested function has returned the negative of @result, with the text @said. The result
     * is UINT64_MAX if no function was called. */
    uint64_t result;
    const char *said;
    struct st_listed members[RGUARD_MAX_MEMBERS + 1];
    struct st_line lines[ST_MAX_LINES];
    unsigned n_members, n_lines;
    /* A reply about the history has the node's options, which are NULL otherwise, and these records. */
    const char *options, *records[RGUARD_STATUS_RECORDS];
    unsigned n_records;
};

/* Parses the body of a reply. Returns false if it is no status. */
bool st_reply_parse(const uint8_t *bytes, size_t len, struct st_reply *out);
/* Tells whether @reply comes from a release before 0.9. */
bool st_is_old(const struct st_reply *reply);
/* Returns what @reply lists about the member @id, or NULL. */
const struct st_listed *st_listed(const struct st_reply *reply, uint64_t id);
/* Returns true if @reply, which may be NULL, has a trouble or note with this @code. */
bool st_reports(const struct st_reply *reply, const char *code);
/* Parses a decimal number that makes up all of @text. */
bool st_number(const char *text, uint64_t *out);

/* ---- ask.c ----------------------------------------------------------------------------------- */

enum st_outcome {
    ST_ANSWERED,
    ST_DOWN,    /* Nothing has accepted the connection. */
    ST_SILENT,  /* The connection was accepted, but no reply has come in time. */
    ST_HUNG_UP, /* The connection was closed without a reply. */
    ST_OLD,     /* The reply is of a release before 0.9, and is not used. */
    ST_REFUSED  /* The authentication has failed, or the reply is of no use. */
};

/* This is what has come of asking one address. */
struct st_node
{
    char address[RGUARD_MAX_ADDRESS];
    bool is_given; /* The address is from the command line. */
    enum st_outcome outcome;
    char why[256]; /* This text explains an outcome other than ST_ANSWERED. */
    /* The reply came from the node with this id, and from the run of it that has this nonce. It
     * came this many ms after the request had left. */
    uint64_t id, nonce, answer_ms;
    struct st_reply reply;
};

struct st_survey
{
    struct st_node nodes[ST_MAX_NODES];
    unsigned n;
};

/* Asks the addresses in @o for their status, and every member that a reply names, all at once. It
 * returns when all have answered, or after @ms. Returns false, after a message on standard error,
 * if the key or the certificates cannot be used. @out is empty, or has the previous survey. The
 * nodes of that are asked again, since the given ones may have left meanwhile. If all are down,
 * they get ST_RESTART_MS to come back. */
bool st_ask_all(const struct st_options *o, uint64_t ms, struct st_survey *out);
/* Returns the id of a node that the tool's own certificate names, or 0 with a cluster key. A node
 * admits only a caller that gives such an id. */
uint64_t st_own_id(const struct rguard_tls *tls);
/* Works as st_ask_all(), but asks the stand-ins of the nodes that are silent in @out. */
bool st_ask_stand_ins(const struct st_options *o, struct st_survey *out);
/* Works as st_ask_all(), but sends @request to @address alone. */
bool st_ask_one(const struct st_options *o, uint64_t ms, const char *address,
                const struct rguard_status_request *request, struct st_survey *out);

/* ---- diagnose.c ------------------------------------------------------------------------------ */

struct st_member
{
    uint64_t id;
    const char *address, *role, *state, *release;
    const struct st_reply *reply; /* This is NULL unless the member has reported its status. */
    /* The member has yet to store, and to apply, this many committed entries; UINT64_MAX if that is
     * not known. */
    uint64_t lag, apply_lag;
    bool votes;
    bool works;        /* The member is fit to help to commit an entry. */
    bool serves;       /* If it works, it also has a state with which it could lead. */
    bool counts;       /* It is among the cluster's working voters. */
    bool keeps_ending; /* It is down, and the others have seen it restart several times. */
    bool is_held;      /* A callback of its engine holds its loop. */
    bool is_hidden;    /* It leads, but does not let this tool in. */
};

/* A finding is a trouble or a note about one member, or about the cluster if @member is NULL. */
struct st_finding
{
    const struct st_member *member;
    const char *code;
    uint64_t group;
    bool is_note;
    char text[RGUARD_STATUS_LINE_BYTES + 128];
};

/* The diagnosis points into the survey that it was made from. */
struct st_diagnosis
{
    uint64_t cluster;
    bool of_hosts;                  /* The members are multi-Raft hosts, and not replicas. */
    const struct st_member *leader; /* This is NULL if nobody leads. */
    struct st_member members[ST_MAX_NODES];
    struct st_finding findings[8 * ST_MAX_NODES];
    unsigned n_members, n_findings;
    unsigned troubles; /* This many findings are not notes. */
    /* The cluster has this many voters, of which this many work and this many are needed. */
    unsigned voters, working, majority;
    /* It goes on taking writes after this many more voters are lost, whichever they are. */
    unsigned survives;
    bool takes_writes;
    /* True if nobody is seen to lead, but a majority runs an old release, and may well take writes. */
    bool is_mostly_old;
    bool is_blind;   /* No node has answered. */
    unsigned absent; /* This many members have not answered as such. */
    bool is_split;   /* A node of another cluster is at a member's address, or calls a member. */
};

/* Fills @out from @survey. Returns false if no node has answered; the findings then say why. */
bool st_diagnose(const struct st_survey *survey, struct st_diagnosis *out);

/* ---- remedies.c, print.c --------------------------------------------------------------------- */

/* Appends to @out what mends @finding, with a command if there is one. */
void st_remedy(const struct st_options *o, const struct st_diagnosis *d,
               const struct st_finding *finding, struct rguard_text *out);

/* These print the diagnosis @d, for a person or as one line of JSON. */
void st_print_table(FILE *to, const struct st_options *o, const struct st_diagnosis *d);
void st_print_json(FILE *to, const struct st_options *o, const struct st_diagnosis *d);
/* Prints only the members of @d, in the form that @o asks for. */
void st_print_list(FILE *to, const struct st_options *o, const struct st_diagnosis *d);
/* Prints @text so that it cannot control a terminal. Such bytes appear as \xNN. */
void st_print_escaped(FILE *to, const char *text);
/* Prints "NAME: @what: @why" on standard error, escaped, and returns @code. */
int st_complain(const struct st_options *o, int code, const char *what, const char *why);
/* Says on standard error why no node of @survey has answered, and returns ST_EXIT_FAILED. */
int st_complain_of_silence(const struct st_options *o, const struct st_survey *survey);

/* ---- operation.c ----------------------------------------------------------------------------- */

struct st_operation
{
    const struct st_options *o;
    struct st_survey survey, answer;
    struct st_diagnosis diagnosis;
    /* Some member has answered at some time, for this cluster. */
    bool answered;
    uint64_t cluster;
    /* A node may have accepted the request. It is known that one has in @term, unless that is 0. */
    bool sent;
    uint64_t term;
    char waits_for[RGUARD_STATUS_LINE_BYTES]; /* This is the last reason to try again. */
    bool is_refusal; /* That reason counts as a refusal if it lasts until the timeout. */
};

/* A step acts on a new op->diagnosis, and returns an exit code or ST_GO_ON. */
typedef int st_step(struct st_operation *op);

/* Repeats @step until it has an exit code or the time is up, and returns the exit code. */
int st_operate(const struct st_options *o, st_step *step);
/* Notes @what as the reason to go on, and returns ST_GO_ON. */
int st_wait_for(struct st_operation *op, const char *what);
/* Sends @request to the node whose reply in op->survey is @to. Returns the node's result, or
 * RGUARD_EBUSY for all that is worth another try. *@said explains it, until the next request. */
int st_request(struct st_operation *op, const struct st_reply *to,
               struct rguard_status_request request, const char **said);

/* ---- member.c, snapshot.c, reject.c, command.c ----------------------------------------------- */

/* These are the steps of the commands. */
st_step st_found, st_list, st_change, st_resume, st_snapshot, st_reject;

/* These are the three commands. Each returns its exit code. @prefix is "rguard-", or "rguard-kv " for
 * the subcommands of that program. */
int rguard_status_main(const char *prefix, int argc, char **argv);
int rguard_member_main(const char *prefix, int argc, char **argv);
int rguard_reject_main(const char *prefix, int argc, char **argv);

#endif
