/* SPDX-License-Identifier: Apache-2.0 */
/* Sends a command to running processes. Its words become one line of the control protocol, which
 * goes to one socket (-s) or to the selected sockets of a directory (-d, -n).
 *
 * Invariant: every selected process gets the request, even if others failed. The first failure
 * decides the exit code. */
#include "failpoints/tool/tool.h"
#include "guard/support/words.h"

#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>

/* ---- choosing the processes ------------------------------------------------------------------ */

static int request(const struct options *o, const char *path, const char *node, int argc,
                   char **argv, int64_t timeout_ms)
{
    struct fp_buf reply = {0};
    int rv = fp_tool_exchange(path, argc, argv, timeout_ms, &reply);
    if (rv != CODE_OK) {
        goto out;
    }
    if (o->json) {
        printf("%s\n", reply.data);
    }
    json_object *said = fp_json_parse(path, reply.data);
    if (said == NULL) {
        rv = CODE_FAILED;
    } else if (strcmp(fp_json_text(said, "ok"), "true") != 0) {
        rv = fp_tool_show_error(said, node, argc, argv);
    } else if (!o->json) {
        fp_tool_show(argv[0], node, said);
    }
    json_object_put(said);
out:
    free(reply.data);
    return rv;
}

static int is_socket_name(const struct dirent *d)
{
    size_t len = strlen(d->d_name);
    return len > 5 && strcmp(d->d_name + len - 5, ".sock") == 0;
}

static bool has_role(const char *path, const char *role)
{
    char *list[] = {(char *)(uintptr_t)"list"};
    struct fp_buf reply = {0};
    bool has = false;
    if (fp_tool_exchange(path, 1, list, 0, &reply) == CODE_OK) {
        json_object *said = fp_json_parse(path, reply.data);
        has = rguard__choice(role, fp_json_text(said, "role")) == 0;
        json_object_put(said);
    }
    free(reply.data);
    return has;
}

/* Returns true if @nodes, the argument of -n, selects @node, whose socket is at @path. */
static bool chosen(const char *nodes, const char *node, size_t len, const char *path)
{
    if (rguard__choice(nodes, "all") == 0) {
        return true;
    }
    if (rguard__choice(nodes, "leader or follower") >= 0) {
        return has_role(path, nodes);
    }
    for (struct rguard__word name; rguard__next_item(&nodes, ",", &name);) {
        if (name.len == len && memcmp(name.text, node, len) == 0) {
            return true;
        }
    }
    return false;
}

static int request_nodes(const struct options *o, int argc, char **argv, int64_t timeout_ms)
{
    struct dirent **names;
    int n = scandir(o->dir, &names, is_socket_name, alphasort);
    if (n < 0) {
        fprintf(stderr, "rguard-fp: %s: %s\n", o->dir, strerror(errno));
        return CODE_FAILED;
    }
    int rv = CODE_OK;
    bool found = false;
    /* Two nodes can both believe that they lead: an old leader that was paused, and the new one. */
    bool several =
        rguard__choice(o->nodes, "all, leader or follower") >= 0 || strchr(o->nodes, ',') != NULL;
    for (int i = 0; i < n; i++) {
        char path[sizeof((struct sockaddr_un *)0)->sun_path];
        int len = snprintf(path, sizeof path, "%s/%s", o->dir, names[i]->d_name);
        if (len < (int)sizeof path &&
            chosen(o->nodes, names[i]->d_name, strlen(names[i]->d_name) - 5, path)) {
            names[i]->d_name[strlen(names[i]->d_name) - 5] = '\0';
            int one = request(o, path, several ? names[i]->d_name : "", argc, argv, timeout_ms);
            if (rv == CODE_OK) {
                rv = one;
            }
            found = true;
        }
        free(names[i]);
    }
    free(names);
    if (!found) {
        fprintf(stderr, "rguard-fp: %s: no node is \"%s\"\n", o->dir, o->nodes);
        return CODE_GONE;
    }
    return rv;
}

static int request_all(const struct options *o, int argc, char **argv, int64_t timeout_ms)
{
    if (o->dir != NULL) {
        return request_nodes(o, argc, argv, timeout_ms);
    }
    char path[sizeof((struct sockaddr_un *)0)->sun_path];
    int rv = fp_tool_find_socket(o, path, sizeof path);
    if (rv != CODE_OK) {
        return rv;
    }
    return request(o, path, "", argc, argv, timeout_ms);
}

/* ---- building the request -------------------------------------------------------------------- */

static bool names_event(const char *option)
{
    for (size_t i = 0; i < FP_EVENTS; i++) {
        if (strncmp(option, "--", 2) == 0 && strcmp(option + 2, rguard__fp_events[i]) == 0) {
            return true;
        }
    }
    return false;
}

/* Sends a wait command. "wait NAME --paused 1 --timeout 5s" becomes "wait NAME paused 1 5000". */
static int request_wait(const struct options *o, int argc, char **argv)
{
    const char *event = "fired";
    uint64_t n = 1;
    int64_t timeout_ms = 10000;
    for (int i = 2; i < argc; i += 2) {
        const char *value = i + 1 < argc ? argv[i + 1] : "";
        bool good = false;
        if (names_event(argv[i])) {
            event = argv[i] + 2;
            good = fp_tool_number(argv[i], value, UINT64_MAX, &n);
        } else if (strcmp(argv[i], "--timeout") == 0) {
            good = fp_tool_duration(argv[i], value, &timeout_ms);
        } else {
            fprintf(stderr, "rguard-fp: wait: %s: no such option\n", argv[i]);
        }
        if (!good) {
            return CODE_USAGE;
        }
    }
    char rest[64];
    snprintf(rest, sizeof rest, "%s %" PRIu64 " %" PRId64, event, n, timeout_ms);
    return request_all(o, 3, (char *[]){argv[0], argv[1], rest}, timeout_ms);
}

/* Rewrites a config of several lines as one line, which the protocol requires. */
static int one_line(const char *text, struct fp_buf *out)
{
    struct fp_config config;
    struct rguard_fp_error err = {0, 0, ""};
    int rv = rguard__fp_parse_config(text, &config, &err);
    if (rv != 0) {
        fp_tool_show_spec_error("configure", text, err.message, err.offset, err.length);
        return rv == RGUARD_ESPEC ? CODE_SPEC : CODE_FAILED;
    }
    struct fp_spec *spec = malloc(sizeof *spec);
    for (size_t i = 0; i < config.n && spec != NULL; i++) {
        const struct fp_binding *b = &config.bindings[i];
        char *program = strndup(text + b->text, b->text_len);
        rguard__fp_put(out, "%s%s%.*s%s", i > 0 ? ";" : "", b->may_be_absent ? "?" : "",
                       (int)b->name_len, text + b->name, b->prefix ? "*" : "");
        if (b->file_len > 0) {
            rguard__fp_put(out, "@%.*s", (int)b->file_len, text + b->file);
        }
        if (b->line > 0) {
            rguard__fp_put(out, ":%u", b->line);
        }
        rguard__fp_put(out, "=");
        if (program != NULL && rguard__fp_parse_slice(program, spec, &err) == 0) {
            rguard__fp_print(out, program, spec);
        }
        free(program);
    }
    for (size_t i = 0; i < config.n_orders; i++) {
        const struct fp_ordering *r = &config.orders[i];
        rguard__fp_put(out, "%sorder %.*s < %.*s timeout %" PRId64 "us", out->len > 0 ? ";" : "",
                       (int)r->before_len, text + r->before, (int)r->after_len, text + r->after,
                       r->timeout_ns / 1000);
    }
    bool failed = spec == NULL || out->failed;
    free(spec);
    rguard__fp_config_free(&config);
    return failed ? CODE_FAILED : CODE_OK;
}

static int request_configure(const struct options *o, char **argv)
{
    struct fp_buf line = {0};
    int rv = one_line(argv[1], &line);
    if (rv == CODE_OK) {
        rv = request_all(o, 2, (char *[]){argv[0], line.data}, 0);
    }
    free(line.data);
    return rv;
}

int fp_tool_request(const struct options *o, int argc, char **argv)
{
    for (int i = 1; i < argc; i++) {
        if (argv[i][0] == '\0' ||
            (i == 1 && strcmp(argv[0], "configure") != 0 && strpbrk(argv[i], " \t\r\n") != NULL)) {
            fprintf(stderr, "rguard-fp: %s: \"%s\" is not the name of a site or a program\n",
                    argv[0], argv[i]);
            return i == 1 ? CODE_UNKNOWN : CODE_SPEC;
        }
    }
    if (strcmp(argv[0], "wait") == 0) {
        return request_wait(o, argc, argv);
    }
    if (strcmp(argv[0], "configure") == 0) {
        return request_configure(o, argv);
    }
    return request_all(o, argc, argv, 0);
}
