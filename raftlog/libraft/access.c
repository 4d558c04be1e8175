/* SPDX-License-Identifier: Apache-2.0 */
/* Reads and changes libraft's data: its log in memory, a leader's progress for each peer, and
 * configurations.
 *
 * The log is a ring of entries, with a hash table that counts the references to each:
 *
 *     entries[front] has index offset + 1  ...  entries[back - 1] has the last index */
#include "guard/support/testing.h"
#include "raftlog/libraft/libraft.h"
#include "raftlog/libraft/workarounds.h"

#include <errno.h>
#include <string.h>

/* The data of an entry is fetched this many entries before it is freed. */
#define FETCH_AHEAD UINT64_C(8)

raft_term rguard__log_term(const struct raft *r, raft_index index)
{
    if (index != 0 && index == rguard__snapshot_index(r)) {
        return RGUARD_RAFT_LOG(r)->snapshot.last_term;
    }
    const struct raft_entry *e = rguard__log_entry(r, index);
    return e != NULL ? e->term : 0;
}

bool rguard__log_matches(const struct raft *r, raft_index index, raft_term term)
{
    return index == 0 || rguard__log_term(r, index) == term;
}

static bool is_configuration(const struct raft *r, raft_index index)
{
    const struct raft_entry *e = rguard__log_entry(r, index);
    return e != NULL && e->type == RAFT_CHANGE;
}

raft_index rguard__log_configuration(const struct raft *r, raft_index from, raft_index to)
{
    from = from > rguard__log_offset(r) ? from : rguard__log_offset(r) + 1;
    while (to >= from && !is_configuration(r, to)) {
        to--;
    }
    return to >= from ? to : 0;
}

/* libraft gives a barrier eight uninitialised bytes. Both its own entry and the copy that
 * raft_io sees must get the new ones. */
struct raft_buffer rguard__log_swap_last(struct raft *r, const struct raft_entry *copy,
                                         struct raft_buffer buf)
{
    struct raft_entry *own = (void *)(uintptr_t)rguard__log_entry(r, rguard__log_last(r));
    RGUARD_TEST_ASSERT(own != NULL && own->type == RAFT_BARRIER);
    struct raft_buffer had = own->buf;
    own->buf = ((struct raft_entry *)(uintptr_t)copy)->buf = buf;
    return had;
}

/* ---- the loop stalls after a snapshot -------------------------------------------------------- */

/* Whenever libraft drops an entry that points to a shared allocation (its `batch`), it searches the
 * whole log for other entries in that allocation. */
void rguard__log_unbatch(struct raft *r)
{
    struct raft_log *l = RGUARD_RAFT_LOG(r);
    for (size_t i = l->front; i != l->back; i = (i + 1) % l->size) {
        l->entries[i].batch = NULL;
    }
}

/* Returns the slot of libraft's table of references for @index. Its size is a power of two. */
static struct raft_entry_ref *ref_slot(const struct raft_log *l, raft_index index)
{
    RGUARD_ASSERT((l->refs_size & (l->refs_size - 1)) == 0);
    return &l->refs[(index - 1) & (l->refs_size - 1)];
}

/* Old entries are freed in a row, long after they have left the processor's cache. So this fetches
 * what the next ones after @index will need: first their slots, and then their data. */
static inline __attribute__((always_inline)) void fetch_after(const struct raft *r,
                                                              raft_index index)
{
    const struct raft_entry *soon = rguard__log_entry(r, index + FETCH_AHEAD);
    __builtin_prefetch(rguard__log_entry(r, index + 3 * FETCH_AHEAD));
    __builtin_prefetch(ref_slot(RGUARD_RAFT_LOG(r), index + 3 * FETCH_AHEAD));
    if (soon != NULL && soon->buf.base != NULL) {
        __builtin_prefetch((const void *)((uintptr_t)soon->buf.base - sizeof(size_t)), 1);
        __builtin_prefetch((const uint8_t *)soon->buf.base + soon->buf.len, 1);
    }
}

/* This does what libraft does at a snapshot. It has to wait while another entry in the same
 * bucket of the table, such as a truncated one of that index, is still in use. */
bool rguard__log_drop_first(struct raft *r)
{
    RGUARD_ASSERT(rguard__log_offset(r) < rguard__log_last(r));
    struct raft_log *l = RGUARD_RAFT_LOG(r);
    struct raft_entry *e = &l->entries[l->front];
    struct raft_entry_ref *ref = ref_slot(l, l->offset + 1);
    fetch_after(r, l->offset + 1);
    if (ref->next != NULL) {
        return false;
    }
    RGUARD_ASSERT(ref->index == l->offset + 1 && ref->term == e->term && e->batch == NULL);
    if (--ref->count == 0) {
        raft_free(e->buf.base);
    }
    l->front = l->front + 1 < l->size ? l->front + 1 : 0;
    l->offset++;
    rguard__note_dropped(r);
    return true;
}

/* While libraft writes or sends an entry it has a copy of the pointer, and may free the data through
 * that. */
bool rguard__log_evict(struct raft *r, raft_index index)
{
    struct raft_log *l = RGUARD_RAFT_LOG(r);
    struct raft_entry *e = (void *)(uintptr_t)rguard__log_entry(r, index);
    const struct raft_entry_ref *ref = ref_slot(l, index);
    RGUARD_ASSERT(e != NULL && index <= r->last_stored);
    fetch_after(r, index);
    if (e->batch != NULL) {
        return false; /* The start has failed before rguard__log_unbatch(). */
    }
    if (e->type != RAFT_COMMAND || e->buf.len == 0) {
        return true;
    }
    if (ref->next != NULL || ref->count != 1) {
        return false;
    }
    raft_free(e->buf.base);
    e->buf.base = NULL;
    return true;
}

/* ---- D27: an entry is freed while it is in use ----------------------------------------------- */

/* An entry may be truncated while it is being written or sent, and then come back from a later
 * leader with the same index and term. libraft then counts the end of the old write for the new
 * entry, and frees it. So such a message is dropped until the old copy is no longer in use; the
 * leader sends it again.
 *
 * The symptom depends on the version. libraft 0.15 takes the entry that has come back for stored.
 * 0.18 puts it one slot too far in its log. 0.22 keeps two logs, and has it in only one of them. */

/* Tells whether an entry of @index and @term is still in use, whether or not it is in the log. */
static bool is_referenced(const struct raft_log *l, raft_index index, raft_term term)
{
    const struct raft_entry_ref *s = l->refs != NULL ? ref_slot(l, index) : NULL;
    while (s != NULL && (s->index != index || s->term != term || s->count == 0)) {
        s = s->next;
    }
    return s != NULL;
}

bool rguard__revives_entry_in_use(const struct raft *r, const struct raft_append_entries *a)
{
    if (a->term < r->current_term || RGUARD_TEST_OFF("d27")) {
        return false;
    }
    /* Only a later leader truncates an entry, so none of the sender's own term comes back. */
    for (unsigned i = 0; i < a->n_entries && a->entries[i].term < a->term; i++) {
        raft_index index = a->prev_log_index + 1 + i;
        if (index > rguard__log_offset(r) && rguard__log_term(r, index) != a->entries[i].term &&
            is_referenced(RGUARD_RAFT_LOG(r), index, a->entries[i].term)) {
            return true;
        }
    }
    return false;
}

/* ---- a leader's progress for each peer ------------------------------------------------------- */

struct raft_progress *rguard__peer(const struct raft *r, raft_id peer)
{
    for (unsigned i = 0; r->state == RAFT_LEADER && i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id == peer) {
            return &r->leader_state.progress[i];
        }
    }
    return NULL;
}

struct rguard_progress rguard__progress(const struct raft *r, raft_id peer)
{
    const struct raft_progress *p = rguard__peer(r, peer);
    if (p == NULL) {
        return (struct rguard_progress){0};
    }
    return (struct rguard_progress){p->match_index, p->snapshot_index, rguard__peer_answers(r, p),
                                    rguard__peer_lacks(p, p->state == RGUARD_SNAPSHOT)};
}

void rguard__await_snapshot(struct rguard_libraft *lr, uint64_t peer, raft_index index)
{
    struct raft_progress *p = rguard__peer(lr->raft, peer);
    if (p != NULL && p->state == RGUARD_SNAPSHOT) {
        p->next_index = rguard__peer_lacks(p, index == 0);
        p->state = index != 0 ? RGUARD_SNAPSHOT : RGUARD_PROBE;
        p->snapshot_index = index;
        p->snapshot_last_send = rguard__now(lr->node);
    }
}

/* ---- configurations -------------------------------------------------------------------------- */

/* Snapshots and messages hold a configuration like this, little-endian:
 *
 *     n u32; n x {id u64, role u32, address_len u32, address} */

#define MAX_SERVERS 64u /* A larger configuration is refused as malformed. */

unsigned rguard__conf_voters(const struct raft_configuration *conf)
{
    unsigned n = 0;
    for (unsigned i = 0; i < conf->n; i++) {
        n += conf->servers[i].role == RAFT_VOTER;
    }
    return n;
}

bool rguard__is_majority(const struct raft_configuration *conf, unsigned n)
{
    return n >= rguard__majority(rguard__conf_voters(conf));
}

bool rguard__conf_votes(const struct raft_configuration *conf, raft_id id)
{
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id == id) {
            return conf->servers[i].role == RAFT_VOTER;
        }
    }
    return false;
}

bool rguard__conf_lone(const struct raft_configuration *conf, raft_id id)
{
    return rguard__conf_voters(conf) == 1 && rguard__conf_votes(conf, id);
}

const struct raft_server *rguard__conf_find(const struct raft_configuration *conf, raft_id id)
{
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id == id) {
            return &conf->servers[i];
        }
    }
    return NULL;
}

const char *rguard__conf_address(const struct raft_configuration *conf, uint64_t id)
{
    const struct raft_server *s = rguard__conf_find(conf, id);
    return s != NULL ? s->address : NULL;
}

int rguard__conf_copy(const struct raft_configuration *from, struct raft_configuration *to)
{
    int rv = 0;
    raft_configuration_init(to);
    for (unsigned i = 0; i < from->n && rv == 0; i++) {
        const struct raft_server *s = &from->servers[i];
        rv = raft_configuration_add(to, s->id, s->address, s->role);
    }
    if (rv != 0) {
        raft_configuration_close(to);
        raft_configuration_init(to);
    }
    return rv;
}

size_t rguard__conf_size(const struct raft_configuration *conf)
{
    size_t n = 4;
    for (unsigned i = 0; i < conf->n; i++) {
        n += 16 + strlen(conf->servers[i].address);
    }
    return n;
}

uint8_t *rguard__conf_encode(uint8_t *p, const struct raft_configuration *conf)
{
    p = rguard__put32(p, conf->n);
    for (unsigned i = 0; i < conf->n; i++) {
        const struct raft_server *s = &conf->servers[i];
        size_t len = strlen(s->address);
        p = rguard__put64(p, s->id);
        p = rguard__put32(p, (uint32_t)s->role);
        p = rguard__put32(p, (uint32_t)len);
        memcpy(p, s->address, len);
        p += len;
    }
    return p;
}

/* Decodes one member into @conf. Returns the number of bytes consumed, or a negative error. */
static int conf_decode_server(const uint8_t *p, size_t left, struct raft_configuration *conf)
{
    char address[RGUARD_MAX_ADDRESS];
    if (left < 16) {
        return RGUARD_EPROTO;
    }
    uint64_t id = rguard__get64(p);
    uint32_t role = rguard__get32(p + 8);
    uint32_t len = rguard__get32(p + 12);
    if (id == 0 || role > RAFT_SPARE || len == 0 || len >= sizeof address || len > left - 16) {
        return RGUARD_EPROTO;
    }
    memcpy(address, p + 16, len);
    address[len] = '\0';
    int rv = raft_configuration_add(conf, id, address, (int)role);
    if (rv != 0) {
        return rv == RAFT_NOMEM ? -ENOMEM : RGUARD_EPROTO;
    }
    return (int)(16 + len);
}

int rguard__conf_decode(const uint8_t *p, size_t len, struct raft_configuration *conf)
{
    int rv = RGUARD_EPROTO;
    raft_configuration_init(conf);
    if (len < 4) {
        return rv;
    }
    uint32_t n = rguard__get32(p);
    const uint8_t *end = p + len;
    p += 4;
    if (n > MAX_SERVERS) {
        return rv;
    }
    for (uint32_t i = 0; i < n; i++) {
        rv = conf_decode_server(p, (size_t)(end - p), conf);
        if (rv < 0) {
            goto err;
        }
        p += rv;
    }
    if (p != end) {
        rv = RGUARD_EPROTO;
        goto err;
    }
    return 0;
err:
    raft_configuration_close(conf);
    raft_configuration_init(conf);
    return rv;
}

int rguard__conf_entry(const struct raft_configuration *conf, struct raft_buffer *buf)
{
    size_t used = 9; /* version, count */
    int rv = raft_configuration_encode(conf, buf);
    for (unsigned i = 0; i < conf->n; i++) {
        used += 10 + strlen(conf->servers[i].address); /* id, zero, role */
    }
    if (rv == 0 && used < buf->len) {
        memset((char *)buf->base + used, 0, buf->len - used);
    }
    return rv;
}

/* An entry has libraft's own encoding: version u8 = 1, count u64, and for each member {id u64,
 * address with its NUL, role u8}. */
int rguard__conf_of_entry(const struct raft_buffer *buf, struct raft_configuration *conf)
{
    const uint8_t *p = buf->base;
    const uint8_t *end = p + buf->len;
    raft_configuration_init(conf);
    if (buf->len < 9 || p[0] != 1 || rguard__get64(p + 1) > MAX_SERVERS) {
        return RGUARD_EPROTO;
    }
    uint64_t n = rguard__get64(p + 1);
    p += 9;
    for (uint64_t i = 0; i < n; i++) {
        const uint8_t *zero = end - p > 9 ? memchr(p + 8, 0, (size_t)(end - p) - 9) : NULL;
        int rv = zero == NULL
                     ? RAFT_MALFORMED
                     : raft_configuration_add(conf, rguard__get64(p), (const char *)p + 8, zero[1]);
        if (rv != 0) {
            raft_configuration_close(conf);
            raft_configuration_init(conf);
            return rv == RAFT_NOMEM ? -ENOMEM : RGUARD_EPROTO;
        }
        p = zero + 2;
    }
    return 0;
}
