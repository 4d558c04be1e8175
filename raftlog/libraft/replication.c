/* SPDX-License-Identifier: Apache-2.0 */
/* Sends a leader's entries to its followers, with flow control. libraft puts all that a follower
 * lacks into every message, even into each probe (D44), so this file does the sending instead.
 * libraft is left to count acknowledgements, and to ask for a snapshot when a follower needs an
 * entry that is too old. Entries that have left memory are read from the disk (disk_entries.c).
 *
 *                  a success
 *     probing  ---------------->  streaming      log   ... acked | in flight | next ...
 *     (empty   <----------------  (pieces, up
 *     messages)  a rejection, or  to the window)
 *                a failed send
 *
 * A lost message needs no timer. Every later message, and so the next heartbeat, names the entry
 * before `next`, and the follower rejects it.
 *
 * The commit index travels with the next entries. If none follow, an early heartbeat carries it.
 *
 * Invariant: between calls, libraft takes each follower that is served from the log for one that
 * has just been sent everything. So it never walks a backlog. When it appends an entry by itself,
 * its AppendEntries is dropped, and only prompts this file to send.
 *
 * Invariant: nothing here raises matchIndex, so no decision of this file can commit an entry.
 *
 * @source etcd-io/raft tracker/progress.go, for probing and the window.
 * Tests: tests/unit/test_flow_control.c, test_rejoin.c. */
#include "guard/support/testing.h"
#include "raftlog/libraft/workarounds.h"
#include "wal/repair/member.h"

#include <sys/param.h>

/* One message has entries that cost at most this many bytes, or a single entry. */
#define PIECE (1u << 20)
/* The window is set so that a backlog delays other messages by a round trip and this many ms. */
#define QUEUE_MS 25u
/* A leader counts as idle when all its entries have been committed for this many ms. A client that
 * sends one command after another is back sooner. */
#define IDLE_MS 3u

static bool is_served(const struct raft *r, unsigned i);
static struct rguard_flow *flow_of(struct rguard_libraft *lr, uint64_t peer);
static bool gets_entries(struct rguard_libraft *lr, const struct rguard_flow *f);
static void show(struct rguard_libraft *lr, const struct rguard_flow *f);
static void send_due(struct rguard_libraft *lr, uint64_t peer, bool heartbeats);
static void begin_probing(const struct rguard_libraft *lr, struct rguard_flow *f, raft_index next);
static void on_success(struct rguard_libraft *lr, struct rguard_flow *f, raft_index has);
static bool on_rejection(struct rguard_libraft *lr, struct rguard_flow *f,
                         const struct raft_append_entries_result *a);

static void send_to_all(struct rguard_libraft *lr, bool heartbeats)
{
    const struct raft *r = lr->raft;
    lr->replication.continues = false;
    for (unsigned i = 0; rguard__takes_proposals(r) && i < r->configuration.n; i++) {
        if (is_served(r, i)) {
            send_due(lr, r->configuration.servers[i].id, heartbeats);
        }
    }
}

void rguard__libraft_send_all(struct rguard_libraft *lr)
{
    send_to_all(lr, true);
}

void rguard__libraft_send_more(struct rguard_libraft *lr)
{
    if (lr->replication.continues) {
        send_to_all(lr, false);
    }
}

void rguard__libraft_send_to(struct rguard_libraft *lr, uint64_t peer)
{
    struct rguard_flow *f = flow_of(lr, peer);
    if (f == NULL) {
        return;
    }
    if (gets_entries(lr, f)) {
        f->heartbeat_ms = 0;
        send_due(lr, peer, true);
    } else {
        rguard__peer(lr->raft, peer)->last_send = 0; /* This makes libraft's heartbeat overdue. */
        rguard__replication_tick(lr);
    }
}

/* A follower takes the commit index of an empty message only up to the entries that it has stored.
 * So it is told after its acknowledgement. A message that is lost is left to the next heartbeat. */
int rguard__libraft_send_commit(struct rguard_libraft *lr)
{
    struct rguard_replication *all = &lr->replication;
    const struct raft *r = lr->raft;
    const raft_index commit = r->commit_index;
    if (!rguard__takes_proposals(r) || commit != rguard__last_proposed(lr)) {
        return -1;
    }
    const uint64_t now = rguard__now(lr->node);
    if (all->idle_index != commit) {
        all->idle_index = commit;
        all->idle_since_ms = now;
    }
    for (struct rguard_flow *f = all->flows; f < all->flows + RGUARD_MAX_MEMBERS; f++) {
        if (f->peer == 0 || f->term != r->current_term || f->probing || f->acked < commit ||
            f->told_commit >= commit) {
            continue;
        }
        if (now < all->idle_since_ms + IDLE_MS) {
            return (int)(all->idle_since_ms + IDLE_MS - now);
        }
        f->told_commit = commit;
        rguard__libraft_send_to(lr, f->peer);
    }
    return -1;
}

static bool has_evicted_entry(const struct raft_append_entries *a)
{
    unsigned i = 0;
    while (i < a->n_entries && !rguard__is_evicted(&a->entries[i])) {
        i++;
    }
    return i < a->n_entries;
}

bool rguard__libraft_replaces(struct rguard_libraft *lr, const struct raft_message *m)
{
    if (m->type != RAFT_IO_APPEND_ENTRIES) {
        return false;
    }
    const struct rguard_flow *f = flow_of(lr, m->server_id);
    if (f == NULL || !gets_entries(lr, f)) {
        return has_evicted_entry(&m->append_entries);
    }
    send_due(lr, m->server_id, true);
    return true;
}

/* An extra tick is harmless, because everything in it goes by the clock. */
void rguard__replication_tick(struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    for (unsigned i = 0; rguard__takes_proposals(r) && i < r->configuration.n; i++) {
        show(lr, flow_of(lr, r->configuration.servers[i].id));
    }
    lr->tick_cb(&lr->io);
    send_to_all(lr, true);
}

void rguard__replication_note(struct rguard_libraft *lr, const struct raft_message *m)
{
    const struct raft_append_entries_result *a = &m->append_entries_result;
    struct rguard_flow *f = a->term == lr->raft->current_term ? flow_of(lr, m->server_id) : NULL;
    if (f != NULL && a->rejected == 0) {
        on_success(lr, f, MIN(a->last_log_index, rguard__log_last(lr->raft)));
    }
}

void rguard__replication_receive(struct rguard_libraft *lr, struct raft_message *m)
{
    struct raft_append_entries_result *a = &m->append_entries_result;
    const uint64_t peer = m->server_id;
    struct rguard_flow *f = a->term == lr->raft->current_term ? flow_of(lr, peer) : NULL;
    bool hurries = false;
    if (f != NULL && a->rejected != 0) {
        hurries = on_rejection(lr, f, a) && !RGUARD_TEST_OFF("d43");
        a->rejected = a->last_log_index = 0; /* libraft learns only that the follower lives. */
    }
    show(lr, f);
    lr->recv_cb(&lr->io, m);
    if (hurries) {
        rguard__libraft_send_to(lr, peer);
    } else {
        send_due(lr, peer, false);
    }
}

void rguard__replication_proposed(const struct raft *r, raft_index first)
{
    const raft_index last = rguard__log_last(r);
    for (unsigned i = 0; i < r->configuration.n; i++) {
        struct raft_progress *p = &r->leader_state.progress[i];
        if (p->state == RGUARD_PIPELINE && p->next_index == first) {
            p->next_index = last + 1;
        }
    }
}

/* Without this reset the leader would never resend the entries that the peer once had. */
void rguard__forget_progress(struct rguard_libraft *lr, uint64_t peer)
{
    struct rguard_flow *f = flow_of(lr, peer);
    struct raft_progress *p = rguard__peer(lr->raft, peer);
    if (p != NULL) {
        rguard__peer_reset(lr->raft, p);
        p->next_index = rguard__log_last(lr->raft) + 1;
    }
    if (f != NULL) {
        f->peer = 0;
    }
    for (unsigned i = 0; i < lr->n_held; i++) {
        if (lr->held[i].server_id == peer) {
            lr->held[i].append_entries_result.last_log_index = 0;
        }
    }
}

/* ---- the followers --------------------------------------------------------------------------- */

/* Tells whether member @i gets entries. A spare gets none until it is being promoted. */
static bool is_served(const struct raft *r, unsigned i)
{
    const struct raft_server *s = &r->configuration.servers[i];
    return s->id != r->id && (s->role != RAFT_SPARE || s->id == r->leader_state.promotee_id);
}

/* Returns the flow to @peer, or NULL unless this node leads and sends it entries. A new flow begins
 * where libraft would begin, at the end of the log. */
static struct rguard_flow *flow_of(struct rguard_libraft *lr, uint64_t peer)
{
    const struct raft *r = lr->raft;
    const struct raft_progress *p = rguard__takes_proposals(r) ? rguard__peer(r, peer) : NULL;
    if (p == NULL || !is_served(r, (unsigned)(p - r->leader_state.progress))) {
        return NULL;
    }
    struct rguard_flow *all = lr->replication.flows;
    for (struct rguard_flow *f = all; f < all + RGUARD_MAX_MEMBERS; f++) {
        if (f->peer == peer && f->term == r->current_term) {
            return f;
        }
    }
    for (struct rguard_flow *f = all; f < all + RGUARD_MAX_MEMBERS; f++) {
        if (f->term != r->current_term || rguard__peer(r, f->peer) == NULL) {
            *f = (struct rguard_flow){.peer = peer, .term = r->current_term};
            begin_probing(lr, f, MAX(p->next_index, p->match_index + 1));
            return f;
        }
    }
    return NULL;
}

/* Returns the term of entry @index, or 0 if neither memory nor the disk has it. */
static raft_term term_at(const struct rguard_libraft *lr, raft_index index)
{
    const raft_term term = rguard__log_term(lr->raft, index);
    return term != 0 || lr->node->wal == NULL ? term : rguard__wal_term(lr->node->wal, index);
}

/* Tells whether libraft's own log goes on after @index. Otherwise libraft asks for a snapshot. Before
 * 0.22, it prefers one for an empty follower. */
static bool is_in_memory(const struct raft *r, raft_index index)
{
    if (index < rguard__log_offset(r)) {
        return false;
    }
    return index > 0 ? rguard__log_term(r, index) != 0
                     : rguard__snapshot_index(r) == 0 || RGUARD_LIBRAFT >= 22;
}

bool rguard__sends_log_after(const struct rguard_libraft *lr, raft_index index, bool any)
{
    if (is_in_memory(lr->raft, index)) {
        return true;
    }
    return lr->node->wal != NULL && (any || index > lr->replication.too_old) &&
           index + 1 >= rguard__log_begins(lr->node) && (index == 0 || term_at(lr, index) != 0);
}

/* Tells whether the follower is served from the log, and not by a snapshot. An entry that cannot be
 * read is tried again only as long as no snapshot can take its place. */
static bool gets_entries(struct rguard_libraft *lr, const struct rguard_flow *f)
{
    if (rguard__peer(lr->raft, f->peer)->state == RGUARD_SNAPSHOT) {
        return false;
    }
    return is_in_memory(lr->raft, f->next - 1) ||
           (rguard__sends_log_after(lr, f->next - 1, f->takes_any) &&
            !rguard__disk_entries_failed(lr, f));
}

bool rguard__send_log_anyway(struct rguard_libraft *lr, uint64_t peer)
{
    struct rguard_flow *f = flow_of(lr, peer);
    if (f == NULL) {
        return false;
    }
    f->takes_any = rguard__sends_log_after(lr, f->next - 1, true);
    return f->takes_any;
}

/* Sets libraft's progress for the follower, so that it sends nothing, or asks for a snapshot. */
static void show(struct rguard_libraft *lr, const struct rguard_flow *f)
{
    struct raft_progress *p = f != NULL ? rguard__peer(lr->raft, f->peer) : NULL;
    if (p == NULL || p->state == RGUARD_SNAPSHOT) {
        return;
    }
    if (gets_entries(lr, f)) {
        p->state = RGUARD_PIPELINE;
        p->next_index = rguard__log_last(lr->raft) + 1;
        p->last_send = rguard__now(lr->node);
    } else {
        p->state = RGUARD_PROBE;
        p->next_index = MAX(f->next, p->match_index + 1);
    }
}

/* ---- the window ------------------------------------------------------------------------------ */

/* No fixed window suits every link. One that keeps a fast link busy holds seconds of a slow one,
 * and heartbeats wait behind it. So the window is what the follower acknowledges in two idle round
 * trips and QUEUE_MS. The first round trip keeps the link busy, and the second lets the window
 * grow. It stays between a 16th of a piece and 16 pieces. It starts at one piece, or at an eighth
 * for a follower that is behind. */

static size_t piece_bytes(const struct rguard_libraft *lr)
{
    return lr->node->env.frame_chunk != 0 ? lr->node->env.frame_chunk : PIECE;
}

static size_t cost(const struct raft_entry *e)
{
    return e->buf.len + RGUARD_ENTRY_COST;
}

/* Returns the cost of entry @index, or SIZE_MAX if neither memory nor the disk has it. */
static size_t cost_at(const struct rguard_libraft *lr, raft_index index)
{
    const struct raft_entry *e = rguard__log_entry(lr->raft, index);
    struct rguard_wal_record rec;
    if (e != NULL) {
        return cost(e);
    }
    const bool is_known = lr->node->wal != NULL && rguard_wal_stat(lr->node->wal, index, &rec) == 0;
    return is_known ? (size_t)rec.len + RGUARD_ENTRY_COST : SIZE_MAX;
}

/* Adapts the window to the time that the timed message has taken to be acknowledged. A delay with
 * little in flight is not due to the window, but to distance or a slow disk. */
static void adapt_window(const struct rguard_libraft *lr, struct rguard_flow *f)
{
    const uint64_t least = piece_bytes(lr) / 16, most = piece_bytes(lr) * 16;
    const uint64_t delay_ms = rguard__now(lr->node) - f->timed.sent_ms;
    if (f->timed.in_flight <= 2 * least || delay_ms < f->idle_delay_ms) {
        f->idle_delay_ms = delay_ms;
    }
    const uint64_t allowed_ms = 2 * f->idle_delay_ms + QUEUE_MS;
    const uint64_t fits = f->timed.in_flight * allowed_ms / MAX(delay_ms, 1);
    const uint64_t window = MAX(fits, delay_ms <= allowed_ms ? f->window : f->window / 2);
    f->window = MIN(MAX(window, least), most);
    f->timed.index = 0;
}

/* Takes the entries up to @index out of the flight. */
static void acknowledge(const struct rguard_libraft *lr, struct rguard_flow *f, raft_index index)
{
    if (index + 1 >= f->next) {
        f->in_flight = 0;
    }
    for (raft_index i = f->acked + 1; i <= index && f->in_flight > 0; i++) {
        f->in_flight -= MIN(f->in_flight, cost_at(lr, i));
    }
    f->acked = index;
    f->next = MAX(f->next, index + 1);
    f->moved_ms = rguard__now(lr->node);
}

/* ---- sending --------------------------------------------------------------------------------- */

static bool may_send_entries(const struct rguard_libraft *lr, const struct rguard_flow *f)
{
    return !f->probing && f->next <= rguard__log_last(lr->raft) &&
           (f->in_flight < f->window || RGUARD_TEST_OFF("flow_window"));
}

/* Sets *@entries to those of the next message, and returns their number, which is 0 while they are
 * being read from the disk. They are not copied, so a piece ends where the log's ring wraps around.
 * Half a window at most lets one piece travel while another is stored. */
static unsigned piece(struct rguard_libraft *lr, const struct rguard_flow *f,
                      const struct raft_entry **entries)
{
    const struct raft_log *l = RGUARD_RAFT_LOG(lr->raft);
    const struct raft_entry *e = rguard__log_entry(lr->raft, f->next);
    const size_t limit = MIN(piece_bytes(lr), f->window / 2);
    if (e == NULL || rguard__is_evicted(e)) {
        return rguard__disk_entries(lr, f, limit, entries);
    }
    const size_t there =
        MIN(rguard__log_last(lr->raft) + 1 - f->next, (size_t)(l->entries + l->size - e));
    const bool is_backlog = f->next + RGUARD_BACKLOG_ENTRIES <= lr->raft->commit_index;
    const size_t most = is_backlog ? MIN(there, RGUARD_BACKLOG_ENTRIES) : there;
    unsigned n = 1;
    for (size_t bytes = cost(e);
         n < most && !rguard__is_evicted(&e[n]) && (bytes += cost(&e[n])) <= limit;) {
        n++;
    }
    *entries = e;
    return n;
}

/* Sends an AppendEntries with up to @n of @entries. Returns false if none has left. */
static bool send_entries(struct rguard_libraft *lr, struct rguard_flow *f,
                         const struct raft_entry *entries, unsigned n)
{
    const struct raft *r = lr->raft;
    const struct raft_message m = {
        .type = RAFT_IO_APPEND_ENTRIES,
        .server_id = f->peer,
        .server_address = rguard__conf_address(&r->configuration, f->peer),
        .append_entries = {.term = r->current_term,
                           .prev_log_index = f->next - 1,
                           .prev_log_term = term_at(lr, f->next - 1),
                           .leader_commit = r->commit_index,
                           .entries = (struct raft_entry *)(uintptr_t)entries,
                           .n_entries = n}};
    const int rv = lr->io.send(&lr->io, NULL, &m, NULL);
    const uint64_t now = rguard__now(lr->node);
    if (rv == 0 || (rv != RAFT_BUSY && n == 0)) {
        f->heartbeat_ms = now + r->heartbeat_timeout;
    }
    if (rv == 0 && !f->probing && f->acked >= r->commit_index) {
        f->told_commit = r->commit_index;
    }
    if (rv != 0 && rv != RAFT_BUSY) {
        begin_probing(lr, f, f->next);
    }
    if (rv != 0 || n == 0 || f->probing) {
        return rv == 0;
    }
    RGUARD_ASSERT(lr->replication.n_left <= n);
    f->moved_ms = f->in_flight == 0 ? now : f->moved_ms;
    for (unsigned i = 0; i < lr->replication.n_left; i++) {
        f->in_flight += cost(&entries[i]);
    }
    f->next += lr->replication.n_left;
    if (f->timed.index == 0) {
        f->timed.index = f->next - 1;
        f->timed.sent_ms = now;
        f->timed.in_flight = f->in_flight;
    }
    return true;
}

/* Sends the next piece. Returns false if nothing has left. */
static bool send_piece(struct rguard_libraft *lr, struct rguard_flow *f)
{
    const struct raft_entry *entries;
    const unsigned n = piece(lr, f, &entries);
    const bool has_left = n > 0 && send_entries(lr, f, entries, n);
    rguard__disk_entries_sent(lr, f);
    return has_left;
}

/* Sends @peer what its window allows, or else a heartbeat if @heartbeats are wanted and one is due.
 * Of committed entries it sends one piece in each loop step, so that no step is long. The others do
 * not wait, because a write or a handover may depend on them. */
static void send_due(struct rguard_libraft *lr, uint64_t peer, bool heartbeats)
{
    const struct raft *r = lr->raft;
    struct rguard_flow *f = flow_of(lr, peer);
    show(lr, f);
    if (f == NULL || !gets_entries(lr, f)) {
        return;
    }
    while (may_send_entries(lr, f) && send_piece(lr, f)) {
        if (f->next <= r->commit_index && may_send_entries(lr, f)) {
            lr->replication.continues = true;
            rguard__arm(lr->node, RGUARD_TIMER_SOON, 0);
            break;
        }
    }
    if (heartbeats && rguard__takes_proposals(r) && rguard__now(lr->node) >= f->heartbeat_ms) {
        const bool loaded =
            f->probing && f->next <= rguard__log_last(r) && RGUARD_TEST_OFF("flow_probe");
        f->awaits_heartbeat = false;
        (void)(loaded ? send_piece(lr, f) : send_entries(lr, f, NULL, 0));
    }
}

/* ---- the follower's answers ------------------------------------------------------------------ */

/* Forgets what is in flight, and what was known of the link. */
static void begin_probing(const struct rguard_libraft *lr, struct rguard_flow *f, raft_index next)
{
    RGUARD_ASSERT(next > 0);
    f->probing = true;
    f->next = next;
    f->acked = next - 1;
    f->in_flight = 0;
    f->window = piece_bytes(lr) / (next > lr->raft->commit_index ? 1 : 8);
    f->timed.index = 0;
}

/* Notes that the follower has the entries up to @has. It may answer a probe with a lower index than
 * was probed, since it acknowledges only what it has stored, so a success ends the probing. A follower that
 * keeps dropping entries answers with successes too, and those count only after the next heartbeat. */
static void on_success(struct rguard_libraft *lr, struct rguard_flow *f, raft_index has)
{
    const struct raft *r = lr->raft;
    struct raft_progress *p = rguard__peer(r, f->peer);
    const uint64_t now = rguard__now(lr->node);
    if (f->probing && f->heartbeat_ms != 0) { /* The probe has measured the round trip. */
        f->idle_delay_ms = now + r->heartbeat_timeout - f->heartbeat_ms;
    }
    f->probing = f->probing && f->awaits_heartbeat && has < f->next;
    f->takes_any = f->takes_any && has <= lr->replication.too_old;
    if (p->state == RGUARD_SNAPSHOT && has >= p->snapshot_index) {
        p->state = RGUARD_PROBE;
        p->snapshot_index = 0;
    }
    if (f->timed.index != 0 && has >= f->timed.index) {
        adapt_window(lr, f);
    }
    if (has > f->acked) {
        acknowledge(lr, f, has);
    } else if (f->in_flight > 0 && now - f->moved_ms >= r->election_timeout) {
        /* The follower accepts heartbeats, so the entries have arrived. One that has lost data
         * acknowledges none that is uncommitted, and may need more before any can be committed. */
        acknowledge(lr, f, f->next - 1);
        f->window = MAX(f->window, piece_bytes(lr));
    }
}

/* Returns the index to try after a probe at @f->next was rejected by a follower whose log ends at
 * @last. libraft goes back by one entry for each heartbeat, so a former leader with 100 stale
 * entries would stay behind for 100 heartbeats (D43). Here the distance from the start of this term
 * doubles each time. To go back too far costs little: the follower skips what it has. */
static raft_index earlier(const struct rguard_libraft *lr, const struct rguard_flow *f,
                          raft_index last)
{
    const struct raft *r = lr->raft;
    const raft_index next = f->next - 1;
    /* The entry before the next one has to be in the log, or the follower would get a snapshot. */
    raft_index oldest = rguard__log_offset(r) + 1;
    if (lr->node->wal != NULL) {
        oldest = MIN(oldest, MAX(lr->replication.too_old + 1, rguard__log_begins(lr->node)));
    }
    const raft_index lowest = MAX(rguard__peer(r, f->peer)->match_index, oldest) + 1;
    if (last + 1 < next || next <= lowest || next >= lr->barrier_index || RGUARD_TEST_OFF("d43")) {
        return MIN(next, last + 1);
    }
    return next - MIN(lr->barrier_index - next, next - lowest);
}

/* Goes back to where the follower's log may match, and tells whether to probe at once. Rejections
 * say nothing while a snapshot is on its way: libraft would take that of a heartbeat for a refusal
 * of the snapshot, and send another copy (D29). */
static bool on_rejection(struct rguard_libraft *lr, struct rguard_flow *f,
                         const struct raft_append_entries_result *a)
{
    struct raft_progress *p = rguard__peer(lr->raft, f->peer);
    const raft_index last = MIN(a->last_log_index, a->rejected - 1);
    if (p->state == RGUARD_SNAPSHOT || (f->probing && a->rejected != f->next - 1)) {
        return false;
    }
    if (f->probing) {
        begin_probing(lr, f, earlier(lr, f, last));
        /* A follower whose directory was put back does not know that it has lost entries. */
        p->match_index = MIN(p->match_index, f->next - 1);
        return true;
    }
    begin_probing(lr, f, MAX(MIN(f->next, last + 1), p->match_index + 1));
    /* A follower that keeps dropping the same message gets it only once a heartbeat. */
    const bool is_new = f->next != f->rewound;
    f->rewound = f->next;
    f->awaits_heartbeat = !is_new;
    return is_new;
}
