/* SPDX-License-Identifier: Apache-2.0 */
/* The client speaks HTTP/1.0, so a response ends when its connection does. Keys and values travel
 * in base64, and numbers as strings. Responses are searched for those, not parsed. */
#include "etcd.h"

#include <errno.h>
#include <openssl/evp.h>
#include <raftguard/crc32c.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "load.h"
#include "reply.h"

#define ALL_KEYS "\"key\":\"AA==\",\"range_end\":\"AA==\""

struct base64
{
    char text[100];
};

static struct base64 base64(const char *text)
{
    struct base64 b;
    EVP_EncodeBlock((unsigned char *)b.text, (const unsigned char *)text, (int)strnlen(text, 72));
    return b;
}

static int request(char *buf, size_t cap, const char *path, const char *members)
{
    return snprintf(buf, cap, "POST /v3/%s HTTP/1.0\r\nContent-Length: %zu\r\n\r\n{%s}", path,
                    strlen(members) + 2, members);
}

static uint64_t number(const char *response, const char *name)
{
    char key[32];
    int len = snprintf(key, sizeof key, "\"%s\":\"", name);
    const char *at = strstr(response, key);
    return at != NULL ? strtoull(at + len, NULL, 10) : 0;
}

int cv_etcd_put(char *buf, size_t cap, const char *key, const char *value)
{
    char members[256];
    snprintf(members, sizeof members, "\"key\":\"%s\",\"value\":\"%s\"", base64(key).text,
             base64(value).text);
    return request(buf, cap, "kv/put", members);
}

uint64_t cv_etcd_acked(const char *response)
{
    return strncmp(response, "HTTP/1.0 200", 12) == 0 ? number(response, "raft_term") : 0;
}

/* Sends one request and reads the response into conn->buf. The caller closes @conn. */
static int ask(struct cv_conn *conn, unsigned port, const char *path, const char *members)
{
    char text[256];
    int len = request(text, sizeof text, path, members), rv = cv_conn_open(conn, port);
    rv = rv == 0 ? cv_conn_send(conn, text, (size_t)len) : rv;
    rv = rv == 0 ? cv_conn_all(conn, cv_now() + 1000000000u) : rv;
    return rv == 0 && cv_etcd_acked(conn->buf) == 0 ? -EAGAIN : rv;
}

int cv_etcd_status(unsigned port, struct cv_status *s)
{
    struct cv_conn conn;
    int rv = ask(&conn, port, "maintenance/status", "");
    if (rv == 0) {
        s->serving = number(conn.buf, "leader") != 0;
        s->leads = number(conn.buf, "leader") == number(conn.buf, "member_id");
        s->term = number(conn.buf, "raft_term");
        cv_conn_close(&conn);
        rv = ask(&conn, port, "kv/range", ALL_KEYS ",\"serializable\":true");
    }
    if (rv == 0) {
        const char *pairs = strstr(conn.buf, "\"kvs\"");
        s->applied = number(conn.buf, "revision");
        s->digest = pairs != NULL ? rguard_crc32c(0, pairs, strlen(pairs)) : 0;
    }
    cv_conn_close(&conn);
    return rv;
}

int cv_etcd_read(unsigned port, unsigned run, const struct cv_history *ops, struct cv_bits *found)
{
    struct cv_conn conn;
    int rv = ask(&conn, port, "kv/range", ALL_KEYS);
    for (uint32_t seq = 0; rv == 0 && seq < ops->n; seq++) {
        char value[80];
        cv_load_value(value, sizeof value, run, seq);
        if (ops->v[seq].outcome == CV_OK && strstr(conn.buf, base64(value).text) != NULL) {
            cv_bits_set(found, seq);
        }
    }
    cv_conn_close(&conn);
    return rv;
}
