/* SPDX-License-Identifier: Apache-2.0 */
/* A process that ends hands over all its groups with one datagram to each neighbour. Like a
 * single leader's (protocol/handover.c), it is prepared in advance, on a read-only page that no
 * stray store can reach. The watchdog has a copy.
 *
 *     datagram = {magic u64, host u64, boot nonce u64, 16 zeros}
 *
 * An authentication code follows (net/handover.c). The handover message of a single
 * group needs none of this: its process lives on, so it travels in a message batch.
 *
 * A group's fault message (protocol/fault_message.h) uses the same sockets. It leaves before the handover, so
 * that the group's next leader has it before it applies the entry. */
#include "raftlog/multiraft/multiraft.h"
#include "raftlog/protocol/fault_message.h"

#include "guard/fault/apply_guard.h"

#include <errno.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#define MAGIC UINT64_C(0x3154534f48475252) /* "RRGHOST1" */

/* The page holds one datagram for each neighbour slot. */
struct handover_page
{
    pid_t pid; /* This process is the host. A child of it must not hand over. */
    struct
    {
        int fd;
        size_t len; /* This is 0 if there is nobody to send to. */
        uint8_t bytes[RGUARD_HANDOVER_HEAD + RGUARD_HANDOVER_MAC];
    } to[NEIGHBOURS];
};

/* Sends every datagram twice, since one may be lost. It is async-signal-safe. */
static void send_datagrams(const struct handover_page *page)
{
    for (unsigned k = 0; k < 2 * NEIGHBOURS; k++) {
        const unsigned i = k % NEIGHBOURS;
        if (page->to[i].len > 0) {
            (void)send(page->to[i].fd, page->to[i].bytes, page->to[i].len,
                       MSG_DONTWAIT | MSG_NOSIGNAL);
        }
    }
}

void rguard__host_handover_send(const rguard_host *h)
{
    send_datagrams(h->handover_page);
}

static void on_violation(void *user, const struct rguard_violation *v)
{
    const struct handover_page *page = user;
    if (page->pid != getpid()) {
        return;
    }
    rguard__tell_running_guard(v);
    if (v->class_ == RGUARD_CLASS_FATAL) {
        send_datagrams(page);
    }
}

static void copy_to_watchdog(const rguard_host *h, const struct handover_page *datagrams)
{
    struct rguard_receiver to[NEIGHBOURS] = {0};
    const uint8_t *head = datagrams->to[0].bytes;
    uint32_t n = 0;
    for (unsigned i = 0; i < NEIGHBOURS; i++) {
        if (datagrams->to[i].len > 0) {
            head = datagrams->to[i].bytes;
            to[n].fd = datagrams->to[i].fd;
            to[n].mac_len = (uint32_t)datagrams->to[i].len - RGUARD_HANDOVER_HEAD;
            memcpy(to[n++].mac, head + RGUARD_HANDOVER_HEAD, RGUARD_HANDOVER_MAC);
        }
    }
    rguard__watchdog_set_datagram(&h->node, head, 0, to, n);
}

void rguard__host_handover_renew(void *host)
{
    const rguard_host *h = host;
    const struct rguard_node *node = &h->node;
    struct handover_page datagrams = {.pid = getpid()};
    for (unsigned i = 0; i < NEIGHBOURS; i++) {
        const uint64_t id = h->neighbours[i].id;
        uint8_t *head = datagrams.to[i].bytes;
        datagrams.to[i].fd = id != 0 ? node->net->handover_fd(node->channel, id) : -1;
        if (datagrams.to[i].fd >= 0) {
            rguard__put64(rguard__put64(rguard__put64(head, MAGIC), h->opt.id), node->nonce);
            size_t code =
                node->net->handover_mac(node->channel, id, head, head + RGUARD_HANDOVER_HEAD);
            datagrams.to[i].len = RGUARD_HANDOVER_HEAD + code;
        }
    }
    copy_to_watchdog(h, &datagrams);
    if (mprotect(h->handover_page, sizeof datagrams, PROT_READ | PROT_WRITE) == 0) {
        *h->handover_page = datagrams;
        mprotect(h->handover_page, sizeof datagrams, PROT_READ);
    }
}

void rguard__host_stalled(void *host)
{
    rguard_host *h = host;
    h->stalls++;
    rguard__say(&h->node, RGUARD_LOG_WARN,
                "the loop has stalled: the watchdog has told the other hosts");
    rguard__host_handover_renew(h); /* An authentication code is valid only once. */
}

static bool is_genuine(const rguard_host *h, const uint8_t *bytes, size_t len)
{
    const bool coded = len == RGUARD_HANDOVER_HEAD + RGUARD_HANDOVER_MAC;
    return (len == RGUARD_HANDOVER_HEAD || coded) && rguard__get64(bytes) == MAGIC &&
           h->node.net->handover_is_from(h->node.channel, rguard__get64(bytes + 8),
                                         rguard__get64(bytes + 16), bytes,
                                         coded ? bytes + RGUARD_HANDOVER_HEAD : NULL);
}

/* Gives a datagram that is a fault message to its group, which verifies it. Returns false for any other. */
static bool pass_fault_message(rguard_host *h, const uint8_t *bytes, size_t len)
{
    uint64_t id;
    const struct group *g =
        rguard__is_fault_message(bytes, len, &id) ? rguard__group_log_owner(h->shared, id) : NULL;
    if (!takes_events(g)) {
        return false;
    }
    g->events.handover(g->events.user, bytes, len);
    rguard__host_schedule(h);
    return true;
}

void rguard__host_handover_receive(void *host, const uint8_t *bytes, size_t len)
{
    rguard_host *h = host;
    if (pass_fault_message(h, bytes, len)) {
        return;
    }
    if (!is_genuine(h, bytes, len)) {
        h->notices_ignored++;
        return;
    }
    const uint64_t id = rguard__get64(bytes + 8);
    if (h->node.watchdog_slot != NULL) {
        rguard__stall_timeout_grace(rguard__watchdog_stall_timeout(&h->node),
                                    rguard__now(&h->node));
    }
    FOR_EACH_GROUP (g, h) {
        if (takes_events(g) && rguard__peer_of(g, id) != NULL) {
            rguard__wake(g);
            g->events.gone(g->events.user, id, true);
        }
    }
}

int rguard__host_handover_open(rguard_host *h)
{
    void *page =
        mmap(NULL, sizeof *h->handover_page, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (page == MAP_FAILED) {
        return -ENOMEM;
    }
    h->handover_page = page;
    return rguard_guard_hook_add(on_violation, page);
}

void rguard__host_handover_close(rguard_host *h)
{
    if (h->handover_page != NULL) {
        rguard_guard_hook_remove(on_violation, h->handover_page);
        munmap(h->handover_page, sizeof *h->handover_page);
        h->handover_page = NULL;
    }
}
