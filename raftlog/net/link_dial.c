/* SPDX-License-Identifier: Apache-2.0 */
/* From an address to a connection: a name is looked up anew, and its endpoints are tried in turn. */
#include "raftlog/net/channel_uv.h"

#include <raftguard/failpoint.h>

#include <string.h>

/* Time for two SYNs. The kernel's further ones come ever more rarely: a path that is back would
 * lie unused. */
#define CONNECT_MS 2000u

static void on_connected(uv_connect_t *req, int status)
{
    struct link *l = req->handle->data;
    if (uv_is_closing((uv_handle_t *)&l->tcp)) {
        return;
    }
    if (RGUARD_FP_IF("raftlog/connect", "a connection to a peer fails")) {
        status = UV_ECONNREFUSED;
    }
    if (status == 0) {
        l->accepted = true;
        rguard__link_connected(l);
        return;
    }
    l->dial_error = status;
    rguard__link_close_socket(l);
}

static void give_up(struct link *l)
{
    if (rguard__uvc_is_news(l->c, l->address, "unreachable")) {
        rguard__uvc_say(l->c, RGUARD_LOG_INFO, "cannot reach %s: %s", l->address,
                        uv_strerror(l->dial_error));
    }
    rguard__link_end(l);
}

static void try_next(struct link *l)
{
    if (l->tried == l->endpoints.n) {
        give_up(l);
        return;
    }
    l->state = LINK_CONNECTING;
    l->dial_error = UV_ETIMEDOUT;
    rguard__link_deadline(l, CONNECT_MS);
    int rv = uv_tcp_connect(&l->connect, &l->tcp, &l->endpoints.at[l->tried++].any, on_connected);
    if (rv != 0) {
        l->dial_error = rv;
        rguard__link_close_socket(l);
    }
}

static void on_resolved(struct link *l)
{
    if (l->endpoints.n == 0) {
        rguard__link_fail(l, gai_strerror(l->endpoints.error));
    } else if (!rguard__uvc_serves(l->c, &l->endpoints)) {
        rguard__link_fail(l, "its address " NOT_LOOPBACK);
    } else {
        try_next(l);
    }
}

struct link *rguard__link_dial(struct uvc *c, const struct link_role *role, const char *address)
{
    struct link *l = rguard__link_new(c, role);
    if (l == NULL) {
        return NULL;
    }
    strcpy(l->address, address);
    l->session.calls = true;
    l->redial = try_next;
    if (rguard__address_parse(address, &l->endpoints) == 0 && l->endpoints.n > 0) {
        try_next(l);
        return l;
    }
    l->dial_error = rguard__lookup_begin(l, on_resolved);
    if (l->dial_error != 0) {
        rguard__link_close_socket(l);
    }
    return l;
}
