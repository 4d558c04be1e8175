/* SPDX-License-Identifier: Apache-2.0 */
/* With RGUARD_REPLAY set, a replica applies a bundle instead of taking part in a
 * cluster:
 *
 *     rguard_replica_open()    verifies the bundle; opens a scratch directory, and no socket
 *     rguard_replica_start()   loads the snapshot, applies the entries, repeats the callback that
 *                              has failed, and ends the process
 *
 * The guards still detect, but nothing jumps out of the engine, and nothing is rolled back,
 * mitigated or timed. So a debugger or a sanitizer sees the fault where it happens. A search for the entry
 * that has prepared the fault follows (search.h), and each of its tries is a replay too.
 *
 * Invariant: no state is replaced but the empty one, or that of an earlier replay. The library never opens the data
 * directory, and refuses an engine whose own files may be a node's, or have content. */
#include "raftlog/replay/replay.h"

#include "guard/violation/report.h"
#include "guard/violation/violation.h"
#include "raftlog/apply/arenas.h"
#include "raftlog/multiraft/admit.h"
#include "raftlog/net/transport_null.h"
#include "raftlog/replay/try.h"
#include "raftlog/storage/bundle.h"
#include "wal/disk/data_dir.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* A durable engine stores this origin with the state of a replay, so that the next replay may
 * replace that state, and no node takes it for its own. It is odd, which no directory's origin
 * is. */
#define REPLAY_ORIGIN 0x59414c5045524755ULL
/* Checks of the whole heap are spaced so that all the remaining ones would take about this many ns at
 * the present spacing. So they grow denser towards the finding. */
#define CHECKS_NS UINT64_C(5000000000)
/* A try hangs after this many ms, unless apply_timeout_ms sets a limit. */
#define TIMEOUT_MS 60000u

struct replay
{
    struct rguard_apply *ap;
    struct rguard_backup bundle;
    char scratch[PATH_MAX];
    /* The engine is at this entry. It is in the callbacks of @probe, which a try could repeat. */
    uint64_t index;
    enum rguard_probe probe;
    struct rguard_try_page *try; /* This is NULL unless the replay is a try of a search. */
    /* The heap was intact after the first of these entries, and is checked again after the second.
     * Without such checks, the second is 0. */
    uint64_t intact, next_check;
    _Atomic pid_t reporter; /* This thread reports the fault; 0 before there is one. */
};

static int null_channel(void *user, const struct rguard_channel_config *config,
                        struct rguard_channel **out)
{
    (void)user, (void)config;
    *out = rguard__channel_null();
    return 0;
}

/* Returns true if @dir is the data directory of a lone replica or of a host. */
static bool belongs_to_node(const char *dir)
{
    static const char *const signs[] = {RGUARD_FILE_META, RGUARD_FOLDER_LOG "/" RGUARD_FILE_META,
                                        RGUARD_FOLDER_GROUPS};
    char path[PATH_MAX];
    bool found = false;
    for (size_t i = 0; i < sizeof signs / sizeof signs[0] && !found; i++) {
        snprintf(path, sizeof path, "%s/%s", dir, signs[i]);
        found = eaccess(path, F_OK) == 0;
    }
    return found;
}

/* A program may open its engine's files in the data directory as soon as the replica is open,
 * because that has locked it. */
static void refuse_node_directory(const struct rguard_node *node, const struct rguard_engine *e)
{
    const struct rguard_replica_options *o = &node->opt;
    const char *dir = rguard__given_dir(node);
    char scratch[PATH_MAX];
    if ((e->commit != NULL || e->view_files != NULL) && belongs_to_node(dir)) {
        rguard__replay_end(o->host != NULL ? rguard__top_dir(node, scratch) : NULL,
                           RGUARD_REPLAY_IMPOSSIBLE,
                           "%s belongs to a node, and this engine keeps files of its own, which a "
                           "replay would replace: give the program another directory",
                           dir);
    }
}

void rguard__replay_prepare(struct rguard_node *node, const struct rguard_engine *e)
{
    struct rguard_replica_options *o = &node->opt;
    refuse_node_directory(node, e);
    if (o->host == NULL) { /* A host has seen to directory and network itself. */
        o->dir = rguard__replay_begin();
        node->env.open_channel = null_channel;
    }
    o->wal_backend = "sync";
    o->watch = false;
    o->image_every = 0;
    o->policy = RGUARD_POLICY_ALWAYS_ABORT;
    o->on_repeat = RGUARD_REPEAT_STOP;
}

/* ---- the end --------------------------------------------------------------------------------- */

/* Returns the order to search for the first entry after which @probe fails, as it does at the entry @index. */
static struct rguard_search_order order_for(const struct replay *r, enum rguard_probe probe,
                                            uint64_t index)
{
    const uint64_t ms = r->ap->node->opt.apply_timeout_ms;
    return (struct rguard_search_order){.probe = probe,
                                        .base = r->bundle.info.snapshot_index,
                                        .last = probe == RGUARD_PROBE_COMMAND ? index - 1 : index,
                                        .timeout_ms = ms == 0 || ms > UINT32_MAX ? TIMEOUT_MS : ms,
                                        .flags = r->ap->engine.flags,
                                        .stamp_version = r->ap->engine.stamp_version};
}

/* Ends the process with the @line about a fault in @probe, after a search. The fault may have come from
 * inside malloc(), so this uses no stream. */
__attribute__((noreturn)) static void end_with_fault(const struct replay *r,
                                                     enum rguard_probe probe, const char *line)
{
    struct rguard_search_order order = order_for(r, probe, r->index);
    snprintf(order.fault, sizeof order.fault, "%s", line);
    if (r->try != NULL) {
        memcpy(r->try->fault, order.fault, sizeof order.fault);
    } else if (probe != RGUARD_PROBE_NONE) {
        rguard__search(&order);
    }
    rguard__say_on_stderr((const char *const[]){"replay: ", line}, 2);
    _exit(RGUARD_REPLAY_FAULT);
}

/* Says where the fault @what has come, and ends the process. The entries from @first on may have caused it. */
__attribute__((noreturn)) static void fault_came(const struct replay *r, enum rguard_probe probe,
                                                 const char *what, uint64_t first)
{
    const uint64_t callback = rguard__call_here().callback;
    const bool is_applying = r->probe == RGUARD_PROBE_COMMAND;
    char where[96], line[256];
    snprintf(where, sizeof where, "%s entry %" PRIu64, is_applying ? "in" : "after", r->index);
    if (callback != RGUARD__CALLBACK_NONE && !is_applying) {
        snprintf(where, sizeof where, "after entry %" PRIu64 ", in %s", r->index,
                 rguard__callback_name(callback));
    } else if (first < r->index) {
        snprintf(where, sizeof where, "in one of entries %" PRIu64 " to %" PRIu64, first, r->index);
    }
    snprintf(line, sizeof line, "the fault came %s: %s", where, what);
    /* The line of a try stands beside its own last entry, where a second index would only confuse. */
    end_with_fault(r, probe, r->try != NULL && r->try->stage != RGUARD_TRY_APPLIES ? what : line);
}

/* Returns true if @v is damage that a check of the guarded heap has found, at some time after the write. */
static bool is_found_later(const struct rguard_violation *v)
{
    return v->arena_id == RGUARD_HEAP_ARENA_ID && v->signo == 0 && v->what[0] == '\0' &&
           (v->kind == RGUARD_V_CANARY || v->kind == RGUARD_V_USE_AFTER_FREE);
}

static void on_fatal(void *replay, const struct rguard_violation *v)
{
    const struct replay *r = replay;
    /* The heap's checks name the entry that has written, so there is nothing to search for. */
    fault_came(r, is_found_later(v) ? RGUARD_PROBE_NONE : r->probe,
               rguard_violation_kind_name(v->kind),
               r->next_check != 0 && is_found_later(v) ? r->intact + 1 : r->index);
}

/* Runs before a violation is reported. Only one thread reports, although the heap's sweep may find
 * the same damage. AddressSanitizer has written its own report by now, and does not go down the
 * fatal path. */
static void on_violation(void *replay, const struct rguard_violation *v)
{
    struct replay *r = replay;
    pid_t first = 0;
    if (v->class_ == RGUARD_CLASS_FATAL &&
        !atomic_compare_exchange_strong(&r->reporter, &first, gettid()) && first != gettid()) {
        for (;;) {
            pause();
        }
    }
    if (v->kind == RGUARD_V_ASAN) {
        on_fatal(replay, v);
    }
}

/* Reports a violation that a check has found when the store was over. */
__attribute__((noreturn)) static void found(struct replay *r, const struct rguard_violation *v)
{
    rguard__print_report(v, true);
    on_fatal(r, v);
    abort();
}

/* The library cannot go on for the reason @why, such as a failed commit. */
static void on_die(struct rguard_node *node, const char *why, bool restarts)
{
    (void)node, (void)restarts;
    rguard__replay_end(NULL, RGUARD_REPLAY_IMPOSSIBLE, "%s", why);
}

/* ---- applying the bundle --------------------------------------------------------------------- */

/* Ends the replay unless the engine's state, which has no applied position, is the empty one. */
static void refuse_content(struct replay *r, rguard_vacancy_check check, void *user)
{
    char why[PATH_MAX + 256];
    bool has_copy;
    rguard__replay_say(
        "comparing the engine's state with the empty one; if that is interrupted, a copy stays in "
        "%s",
        r->ap->node->opt.dir);
    rguard__replay_keep(true);
    const int rv = check(user, &has_copy, why, sizeof why);
    rguard__replay_keep(has_copy);
    if (rv != 0) {
        rguard__replay_end(r->scratch, RGUARD_REPLAY_IMPOSSIBLE, "%s", why);
    }
}

/* Ends the replay unless the engine's state is empty, or that of an earlier replay. */
static void refuse_other_state(struct replay *r, rguard_vacancy_check check, void *user)
{
    struct rguard_apply *ap = r->ap;
    struct rguard_mark mark = {.index = 0};
    const int rv =
        ap->engine.durable != NULL ? ap->engine.durable(ap->engine.user, &mark) : RGUARD_EEMPTY;
    ap->durable.origin = REPLAY_ORIGIN;
    /* The replay that has ordered a search has checked this. Its crash may have left the mark of the snapshot. */
    if (rv == RGUARD_EEMPTY || rguard__search_has_begun()) {
        return;
    }
    if (rv != 0 || (mark.index != 0 && mark.origin != REPLAY_ORIGIN)) {
        rguard__replay_end(r->scratch, RGUARD_REPLAY_IMPOSSIBLE, RGUARD_REPLAY_KEEPS_STATE);
    }
    if (mark.index == 0) {
        refuse_content(r, check, user);
    }
}

/* Sets up the guards so that a fault is reported, and ends the process on the spot. */
static int expect_faults(struct replay *r)
{
    struct rguard_apply *ap = r->ap;
    const struct rguard_bundle_record *record = &r->bundle.record;
    rguard__window_allow_jumps(ap, false);
    if (record->v.kind == RGUARD_V_UNDECLARED_WRITE || record->v.kind == RGUARD_V_PAGE_DIGEST) {
        ap->undeclared.last_suspect = record->index;
    }
    ap->guard = (struct rguard__apply_guard){.timeout_ms = UINT64_MAX};
    ap->node->on_fatal = on_die;
    rguard__crash_to_stderr(true);
    rguard__fatal_ends_with(on_fatal, r);
    const int rv = rguard__apply_guard_open(&ap->guard);
    return rv != 0 ? rv : rguard_guard_hook_add(on_violation, r);
}

static int load_state(struct rguard_apply *ap, const struct rguard_backup *b, rguard_stream *in)
{
    const size_t section = b->form.section;
    int rv = rguard__loading_begin(ap, RGUARD_LOAD_START, b->info.snapshot_index,
                                   b->info.snapshot_bytes - section);
    if (rv != 0) {
        return rv;
    }
    if (section > 0) { /* The section has the client sessions, and ends with its checksum. */
        ap->loading.section = (struct raft_buffer){malloc(section), section - 4};
        rv = ap->loading.section.base != NULL
                 ? rguard_stream_read(in, ap->loading.section.base, section)
                 : -ENOMEM;
    }
    ap->loading.status = rv != 0 ? rv : rguard__loading_read(ap, in, b->form.files != 0);
    return rguard__loading_end(ap);
}

/* The entry in which damage was found may only have freed or reused the block. A check of the whole
 * heap between the entries shows which one has written to it. */
static void check_heap(struct replay *r)
{
    const uint64_t began = rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID);
    r->ap->guard.heap->check_all();
    const uint64_t took = rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID) - began;
    const uint64_t left =
        r->bundle.info.last_index > r->index ? r->bundle.info.last_index - r->index : 0;
    r->intact = r->index;
    r->next_check = r->index + 1 + left * took / CHECKS_NS;
}

static bool ends_with_save(const struct replay *r)
{
    const unsigned callback = r->bundle.record.callback;
    return rguard__callback_task(callback) == RGUARD__TASK_SAVE ||
           callback == RGUARD__CALLBACK_VIEW_PREPARE;
}

/* Returns what the search is to probe with before the replay, which could not meet that fault and go on. */
static enum rguard_probe probe_in_advance(const struct replay *r)
{
    const struct rguard_bundle_record *record = &r->bundle.record;
    if (rguard__replay_query() != NULL) {
        return RGUARD_PROBE_QUERY;
    }
    /* The replay itself is not timed, so a hang would never end it. */
    if (record->v.kind != RGUARD_V_TIMEOUT) {
        return RGUARD_PROBE_NONE;
    }
    return record->in_apply                              ? RGUARD_PROBE_COMMAND
           : ends_with_save(r)                           ? RGUARD_PROBE_SNAPSHOT
           : record->callback == RGUARD__CALLBACK_DIGEST ? RGUARD_PROBE_DIGEST
                                                         : RGUARD_PROBE_NONE;
}

static void search_in_advance(const struct replay *r)
{
    const enum rguard_probe probe = probe_in_advance(r);
    if (probe == RGUARD_PROBE_NONE || !rguard__search_is_possible()) {
        return;
    }
    const struct rguard_search_order order = order_for(r, probe, r->bundle.info.last_index);
    rguard__replay_remove(r->scratch);
    rguard__search(&order);
    rguard__replay_end(NULL, RGUARD_REPLAY_IMPOSSIBLE, "the search needs a restart in place");
}

static void enter(struct replay *r, enum rguard_try_stage stage)
{
    if (r->try != NULL) {
        r->try->stage = stage;
    }
}

static void note_progress(void *replay, const char *verb, uint64_t done, uint64_t total)
{
    const struct replay *r = replay;
    (void)verb, (void)done, (void)total;
    if (r->try != NULL) {
        r->try->progress++;
    }
}

static int take_state(void *replay, const struct rguard_backup *b, rguard_stream *in)
{
    struct replay *r = replay;
    struct rguard_apply *ap = r->ap;
    char text[512];
    r->bundle = *b;
    search_in_advance(r);
    rguard__bundle_cause(&b->record, text, sizeof text);
    if (b->is_bundle) {
        rguard__replay_say("node %" PRIu64 " had, %s entry %" PRIu64 ": %s", b->info.node,
                           b->record.in_apply ? "in" : "after", b->record.index, text);
    }
    rguard__replay_say("applying entries %" PRIu64 " to %" PRIu64 " to %s",
                       b->info.snapshot_index + 1, b->info.last_index,
                       b->info.snapshot_index != 0 ? "the snapshot" : "the empty state");
    r->index = b->info.snapshot_index;
    int rv = expect_faults(r);
    /* As at any start, an engine that is not durable is taken to be empty. */
    if (rv == 0 && (r->index != 0 || ap->engine.durable != NULL)) {
        rv = load_state(ap, b, in);
    }
    if (rv != 0) {
        rguard__replay_end(r->scratch, RGUARD_REPLAY_IMPOSSIBLE,
                           "the engine does not load the snapshot: %s", rguard_strerror(rv));
    }
    /* The replay goes on, since the bug that it is to show may be the cause. */
    if (b->recorded.is_known && ap->engine.digest != NULL &&
        ap->node->opt.digest_every != UINT_MAX && ap->digests.present != b->recorded.digest) {
        rguard__replay_say(
            "the snapshot is loaded with another digest than it was saved with: the "
            "engine's load or its save is wrong");
    }
    if (r->index != 0) {
        rguard__commit(ap, r->index, b->info.snapshot_term);
    }
    /* Nothing can be cleaned up after the fault. */
    if (ends_with_save(r) && ap->engine.view_files != NULL) {
        rguard__replay_say("view_files() will write to %s, which stays after a fault", r->scratch);
    } else {
        rguard__replay_remove(r->scratch);
    }
    enter(r, RGUARD_TRY_APPLIES);
    if (ap->guard.heap != NULL && is_found_later(&b->record.v) && r->try == NULL) {
        rguard__replay_say(
            "an earlier entry may have done that damage, so the heap is checked between the "
            "entries");
        check_heap(r);
    }
    return 0;
}

static void apply(struct replay *r, const struct rguard_command *c)
{
    struct rguard_violation v;
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_INDEX, c->index);
    r->index = c->index;
    r->probe = RGUARD_PROBE_COMMAND;
    const int rv = rguard__apply(r->ap, c, &v);
    if (rv == RGUARD_EVIOLATION) {
        found(r, &v);
    }
    if (rv != 0) {
        char what[128];
        rguard__bundle_cause(&(struct rguard_bundle_record){.error = rv}, what, sizeof what);
        fault_came(r, r->probe, what, r->index);
    }
    if (r->next_check != 0 && c->index >= r->next_check) {
        check_heap(r);
    }
    r->probe = RGUARD_PROBE_NONE;
}

static void save(struct replay *r)
{
    r->probe = RGUARD_PROBE_SNAPSHOT;
    const int rv = rguard__replay_save(r->ap, r->index);
    rguard__replay_remove(r->scratch);
    if (rv != 0) {
        char line[128];
        snprintf(line, sizeof line, "the snapshot has failed: %s", rguard_strerror(rv));
        (void)fflush(NULL);
        end_with_fault(r, r->probe, line);
    }
    r->probe = RGUARD_PROBE_NONE;
}

static uint64_t digest(struct replay *r)
{
    r->probe = RGUARD_PROBE_DIGEST;
    return rguard__engine_digest(r->ap);
}

/* Applies the command @e outside its client's session. That may begin in an entry that was left out, and the engine
 * would then not be called. The version stays, because it tells whether the command has a time. */
static void apply_out_of_turn(struct replay *r, const struct rguard_wal_record *e)
{
    const struct raft_buffer buf = {(void *)(uintptr_t)e->data, e->len};
    const struct iovec bytes = rguard__command_bytes(&buf);
    const struct rguard_request_id id = {.version = rguard__content(&r->ap->engine, &buf).version};
    const size_t head = RGUARD_ENVELOPE_BYTES + RGUARD_REQUEST_ID_BYTES, len = head + bytes.iov_len;
    uint8_t *entry = malloc(len);
    if (entry == NULL) {
        rguard__replay_end(NULL, RGUARD_REPLAY_IMPOSSIBLE, "out of memory");
    }
    rguard__request_id_write(entry, &id, bytes.iov_base, bytes.iov_len);
    memcpy(entry + head, bytes.iov_base, bytes.iov_len);
    apply(r, &(struct rguard_command){e->term, e->index, {entry, len}});
    free(entry);
}

__attribute__((noreturn)) static void pass(struct replay *r)
{
    enter(r, RGUARD_TRY_HAS_PASSED);
    _exit(RGUARD_REPLAY_NO_FAULT);
}

static int take_entry(void *replay, const struct rguard_wal_record *e)
{
    struct replay *r = replay;
    struct rguard_apply *ap = r->ap;
    const struct rguard_command c = {e->term, e->index, {(void *)(uintptr_t)e->data, e->len}};
    note_progress(r, NULL, 0, 0);
    if (r->try != NULL && e->index > r->try->upto) {
        if (r->try->order.probe == RGUARD_PROBE_COMMAND && e->index > r->try->order.last) {
            enter(r, RGUARD_TRY_PROBES);
            apply_out_of_turn(r, e);
            pass(r);
        }
        return 0;
    }
    r->index = e->index;
    if (e->type == RGUARD_BUNDLE_REJECTED) {
        rguard__replay_say("entry %" PRIu64 " was rejected, and is applied as nothing", e->index);
        if (rguard__rejection_note(ap, e->index, e->index + 1) != 0) {
            return -ENOMEM;
        }
        rguard__skip_entry(ap, c); /* The session of its client has to remember that. */
    }
    if (e->type == RAFT_COMMAND) {
        apply(r, &c);
    } else {
        r->intact += r->intact + 1 == e->index;
    }
    return 0;
}

/* Repeats the callback in which the fault arose, unless the load and the entries have done so. */
static void repeat_callback(struct replay *r)
{
    const unsigned callback = r->bundle.record.callback;
    const char *name = rguard__callback_name(callback);
    if (ends_with_save(r)) {
        rguard__replay_say("the fault was in %s, so a snapshot is saved", name);
        save(r);
    } else if (callback == RGUARD__CALLBACK_QUERY) {
        rguard__replay_say("the fault was in a query, which a replay cannot repeat");
        rguard__replay_say(
            "to search for the first entry after which it fails, set RGUARD_REPLAY_QUERY to a "
            "shell command that sends it to this program");
    } else if (rguard__callback_task(callback) == RGUARD__TASK_LOAD &&
               r->index != r->bundle.info.snapshot_index) {
        rguard__replay_end(NULL, RGUARD_REPLAY_IMPOSSIBLE,
                           "the fault was in %s, of a snapshot that this bundle lacks", name);
    }
}

/* Runs the probe of a try that has applied its entries. It returns only for a query, which the program runs. */
static void end_try(struct replay *r)
{
    if (r->try->order.probe == RGUARD_PROBE_QUERY) {
        enter(r, RGUARD_TRY_SERVES);
        return;
    }
    enter(r, RGUARD_TRY_PROBES);
    if (r->try->order.probe == RGUARD_PROBE_SNAPSHOT) {
        save(r);
    } else {
        (void)digest(r);
    }
    pass(r);
}

void rguard__replay_run(struct rguard_apply *ap, rguard_vacancy_check check, void *user)
{
    static struct replay r; /* The guard's hooks need it while a try serves. */
    const struct rguard_backup_sink sink = {&r, take_state, take_entry};
    const struct rguard_backup_observer observer = {.user = &r, .progress = note_progress};
    struct rguard_violation v;
    char why[PATH_MAX + 128];
    if (ap->node->opt.host != NULL && rguard__replay_group() != ap->node->opt.group) {
        return;
    }
    r.ap = ap;
    r.try = rguard__try_page();
    (void)rguard__top_dir(ap->node, r.scratch);
    if (r.try != NULL) {
        memcpy(r.try->scratch, r.scratch, sizeof r.scratch);
    }
    refuse_other_state(&r, check, user);
    rguard__search_prepare();
    if (rguard__replay_read(&sink, &observer, why, sizeof why) != 0) {
        rguard__replay_end(r.scratch, RGUARD_REPLAY_IMPOSSIBLE, "%s", why);
    }
    if (r.try != NULL) {
        end_try(&r);
        return;
    }
    repeat_callback(&r);
    /* These checks find what the scrubber and the heap's sweep would have found later. */
    if (!rguard__arenas_intact(ap, &v)) {
        found(&r, &v);
    }
    if (ap->guard.heap != NULL) {
        ap->guard.heap->check_all();
    }
    rguard__replay_end(NULL, RGUARD_REPLAY_NO_FAULT,
                       "no fault was caught up to entry %" PRIu64 "; the digest is %016" PRIx64,
                       r.index, digest(&r));
}

bool rguard__replay_serves(void)
{
    const struct rguard_try_page *try = rguard__try_page();
    return try != NULL && try->stage == RGUARD_TRY_SERVES;
}

int rguard__replay_answer(struct rguard_apply *ap, int (*body)(void *user), void *user)
{
    struct rguard_try_page *try = rguard__try_page();
    try->queries_begun++;
    const int rv = rguard__checked_read(&ap->guard, body, user);
    try->queries_ended++;
    return rv;
}
