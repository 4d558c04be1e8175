/* SPDX-License-Identifier: Apache-2.0 */

/* rguard-kv: a replicated key-value server that Redis clients can talk to.
 *
 *     options, failpoints -> RESP port -> directory, replica -> loop
 *     signal or SHUTDOWN  -> stop reading -> close the replica -> last replies -> exit 0
 *
 * Invariant: whatever can be refused is refused before the step that could do damage: nothing is
 * opened on a bad option, and the directory is not touched when the RESP port is taken. */

#include "raftlog/main/parts.h"
#include "raftlog/tool/kv/arena/engine.h"
#include "raftlog/tool/kv/backend/backend.h"
#include "raftlog/tool/kv/server/server.h"
#include "raftlog/tool/kv/support/log.h"
#include "raftlog/tool/kv/support/options.h"
#include "raftlog/tool/kv/tool/tools.h"

#include <errno.h>
#include <raftguard/failpoint.h>
#include <raftguard/trace.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <unistd.h>

#define BOOTSTRAP_MS 200 /* Clients may have to wait this much longer than listen_ms(). */

struct program
{
    uv_loop_t loop;
    /* A loop iteration that uses stretch_us of processor time (RGUARD_KV_STRETCH) is logged. cpu_us
     * is the time used up to the last iteration. */
    int64_t stretch_us, cpu_us;
    uv_signal_t term, interrupt, hangup;
    uv_prepare_t turn;
    uv_timer_t ready;
    /* Clients are accepted from this time on, even if no cluster has been bootstrapped. */
    uint64_t ready_by_ms;
    const struct kv_settings *set;
    struct kv_store *store;
    struct kv_server *server;
    struct kv_backend *backend;
    const struct kv_backend_ops *ops;
    bool keyed; /* True if the peers use TLS. */
    bool ending;
    /* disk_full is true if the start failed for lack of disk space, and waited if that was already
     * reported. */
    bool disk_full, waited;
    int code; /* This is the exit code. */
};

static int run(struct program *p, const struct kv_settings *set);
static void end(void *user);

/* Does what the kernel leaves to process 1, as in a container without an init: orphans become its
 * children. */
static void act_as_process_1(void)
{
    rguard__process_prepare();
    if (getpid() == 1) {
        sigaction(SIGCHLD, &(struct sigaction){.sa_handler = SIG_DFL, .sa_flags = SA_NOCLDWAIT},
                  NULL);
    }
}

/* Returns whether SIGHUP reloads files. If not, it ends the process, as it does by default. */
static bool reloads(const struct kv_settings *set)
{
    return set->shared.key_file != NULL || set->shared.cert_file != NULL ||
           set->client_cert != NULL || set->users != NULL || getenv("NOTIFY_SOCKET") != NULL;
}

/* Makes @bytes more memory resident, for measurements: the kernel takes long to tear down a large
 * process. */
static bool take_ballast(size_t bytes)
{
    void *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    (void)madvise(p, bytes, MADV_NOHUGEPAGE);
    return p != MAP_FAILED && madvise(p, bytes, MADV_POPULATE_WRITE) == 0;
}

static int run_node(int argc, char **argv)
{
    static struct program program;
    struct kv_settings set;
    int rc = rguard__process_failpoints();
    rc = rc >= 0 ? rc : kv_options_parse(argc, argv, &set);
    if (rc >= 0) {
        return rc;
    }
    if (reloads(&set)) {
        signal(SIGHUP, SIG_IGN); /* The handler is installed once the files have been read. */
    }
    signal(SIGXFSZ, SIG_IGN); /* Standard error may be a file at its size limit. */
    if (RGUARD_FP_IF("kv/ballast", "at the start: 1 GiB more resident") && !take_ballast(1 << 30)) {
        return log_complain(EXIT_FAILURE, "kv/ballast", strerror(errno));
    }
    if ((rc = rguard__process_trace()) >= 0) {
        return rc;
    }
    rc = run(&program, &set);
    while (program.disk_full) {
        sleep(1);
        program = (struct program){.waited = true};
        rc = run(&program, &set);
    }
    rguard_trace_close();
    rguard_fp_fini();
    return rc;
}

int main(int argc, char **argv)
{
    static const struct
    {
        const char *name;
        int (*run)(int argc, char **argv);
    } tools[] = {{"keygen", rguard__process_keygen},
                 {"user", kv_tool_user},
                 {"member", kv_tool_member},
                 {"status", kv_tool_status},
                 {"reject", kv_tool_reject}};
    log_set_program("rguard-kv");
    act_as_process_1();
    for (size_t i = 0; argc > 1 && i < sizeof tools / sizeof tools[0]; i++) {
        if (strcmp(argv[1], tools[i].name) == 0) {
            int code = tools[i].run(argc - 1, argv + 1);
            return fflush(stdout) == 0 ? code
                                       : log_complain(EXIT_FAILURE, "output", strerror(errno));
        }
    }
    return run_node(argc, argv);
}

/* ---- running --------------------------------------------------------------------------------- */

/* Logs the violations that the replica has not logged itself, so that the log has them all. The
 * replica logs those in a window (index != 0) and the findings of the scrubber. */
static void log_violations(const struct program *p)
{
    struct rguard_violation v;
    uint64_t lost = 0;
    while (p->ops == &kv_backend_guarded && rguard_violation_next(&v, &lost) == 1) {
        char line[512];
        (void)rguard_violation_text(&v, line, sizeof line);
        if (v.index == 0 && v.kind != RGUARD_V_PAGE_DIGEST) {
            kv_log(RGUARD_LOG_ERROR, "%s", line);
        }
    }
    if (lost > 0) {
        kv_log(RGUARD_LOG_ERROR, "%llu violation records were overwritten before they were read",
               (unsigned long long)lost);
    }
}

/* Logs the last loop iteration if it used at least RGUARD_KV_STRETCH microseconds of processor
 * time. */
static void log_stretch(struct program *p)
{
    struct timespec used;
    if (p->stretch_us <= 0 || clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used) != 0) {
        return;
    }
    const int64_t before = p->cpu_us;
    p->cpu_us = used.tv_sec * 1000000 + used.tv_nsec / 1000;
    if (before != 0 && p->cpu_us - before >= p->stretch_us) {
        kv_log(RGUARD_LOG_INFO, "a pass of the loop took %lld us", (long long)(p->cpu_us - before));
    }
}

static void on_turn(uv_prepare_t *turn)
{
    log_violations(turn->data);
    log_stretch(turn->data);
}

static void on_signal(uv_signal_t *handle, int signum)
{
    struct program *p = handle->data;
    if (p->ending) {
        _exit(128 + signum);
    }
    kv_log(RGUARD_LOG_INFO, "signal %d: closing", signum);
    end(p);
}

static void on_hangup(uv_signal_t *handle, int signum)
{
    const struct program *p = handle->data;
    char errmsg[512];
    bool all = true;
    (void)signum;
    if (p->ending) {
        return;
    }
    if (p->keyed && p->ops->reload_keys(p->backend, errmsg, sizeof errmsg) != 0) {
        kv_log(RGUARD_LOG_ERROR, "SIGHUP: %s; what was read before stays in use", errmsg);
        all = false;
    }
    if (kv_server_reload(p->server, errmsg, sizeof errmsg) != 0) {
        kv_log(RGUARD_LOG_ERROR, "SIGHUP: %s; what was read before stays in use", errmsg);
        all = false;
    }
    if (all) {
        kv_log(RGUARD_LOG_INFO, "SIGHUP: keys, certificates and users were read again");
    }
}

static void on_server_closed(void *user)
{
    struct program *p = user;
    uv_close((uv_handle_t *)&p->term, NULL);
    uv_close((uv_handle_t *)&p->interrupt, NULL);
    uv_close((uv_handle_t *)&p->hangup, NULL);
    uv_close((uv_handle_t *)&p->turn, NULL);
    uv_close((uv_handle_t *)&p->ready, NULL);
    act_as_process_1(); /* libuv has restored the default actions. */
}

static void on_backend_closed(void *user)
{
    struct program *p = user;
    kv_server_close(p->server, on_server_closed, p);
}

/* Begins a clean shutdown. The backend closes first, and then the server. */
static void end(void *user)
{
    struct program *p = user;
    if (!p->ending) {
        p->ending = true;
        uv_timer_stop(&p->ready);
        rguard__systemd_stopping();
        rguard_port_close();
        kv_server_stop(p->server);
        p->ops->close(p->backend, on_backend_closed, p);
    }
}

static void on_shutdown(void *user)
{
    const struct program *p = user;
    if (!p->ending) {
        kv_log(RGUARD_LOG_INFO, "SHUTDOWN from a client: closing");
    }
    end(user);
}

static void on_removed(void *user)
{
    struct program *p = user;
    kv_log(RGUARD_LOG_INFO, "removed from the cluster: closing");
    p->code = EXIT_REMOVED;
    end(p);
}

static int open_store(const struct kv_settings *set, struct kv_store **store)
{
    const struct kv_engine_limits limits = {.detect = kv_detect_parse(getenv("RGUARD_KV_DETECT")),
                                            .unguarded = set->unguarded};
    struct kv_engine *engine;
    if (set->lmdb) {
        return kv_store_lmdb(limits.detect, store);
    }
    int rc = kv_engine_open(&limits, &engine);
    if (rc == 0) {
        *store = kv_store_arena(engine);
    }
    return rc;
}

/* Returns how long an empty node waits before it bootstraps a cluster of one. Such a node may have
 * gained members and then lost its disk. Those redial it every half election timeout, or every 500
 * ms if that is less, so it waits one and a half times as long. */
static unsigned listen_ms(const struct kv_settings *set)
{
    const bool may_bootstrap_alone =
        set->shared.n_peers == 1 && set->shared.founding != RGUARD_FOUNDING_NEVER && !set->bare;
    return may_bootstrap_alone ? MIN(set->shared.election_ms, 1000) * 3 / 4 : 0;
}

static int open_all(struct program *p, const struct kv_settings *set, char *errmsg, size_t cap)
{
    struct kv_server_options server = {.loop = &p->loop,
                                       .id = set->shared.id,
                                       .listen = set->listen,
                                       .files = {set->client_cert, set->client_key, set->users},
                                       .one_machine = !p->keyed,
                                       .shutdown = on_shutdown,
                                       .user = p};
    const struct rguard_replica_options *o = &set->shared;
    struct kv_backend_options backend = {.loop = &p->loop,
                                         .dir = o->dir,
                                         .id = o->id,
                                         .address = o->address,
                                         .announce = o->announce,
                                         .bind = o->bind,
                                         .join = o->join,
                                         .key_file = o->key_file,
                                         .cert = o->cert_file,
                                         .cert_key = o->cert_key_file,
                                         .ca = o->ca_file,
                                         .removed = set->exit_when_removed ? on_removed : NULL,
                                         .event = set->events != NULL ? rguard__events_write : NULL,
                                         .user = p,
                                         .peers = o->peers,
                                         .n_peers = o->n_peers,
                                         .election_ms = o->election_ms,
                                         .heartbeat_ms = o->heartbeat_ms,
                                         .snapshot_threshold = o->snapshot_threshold,
                                         .digest_every = o->digest_every,
                                         .image_every = o->image_every,
                                         .listen_ms = listen_ms(set),
                                         .founding = o->founding,
                                         .on_repeat = (int)o->on_repeat,
                                         .no_notice = o->no_notice,
                                         .no_repair = o->repair == RGUARD_REPAIR_OFF,
                                         .torn_waits = o->torn_tail == RGUARD_TORN_WAIT,
                                         .unwatched = !o->watch,
                                         .stall_ms = o->stall_ms,
                                         .priority = o->priority,
                                         .unguarded = set->unguarded};
    int rc = open_store(set, &p->store);
    if (rc != 0) {
        snprintf(errmsg, cap, "engine: %s", rguard_strerror(rc));
        return rc;
    }
    backend.store = server.store = p->store;
    rc = kv_server_open(&server, &p->server, errmsg, cap);
    if (rc != 0) {
        return rc;
    }
    rc = rguard__process_directory(set->shared.dir);
    if (rc != 0) {
        snprintf(errmsg, cap, "%s: %s", set->shared.dir, rguard_strerror(rc));
    } else {
        rc = p->ops->open(&backend, &p->backend, errmsg, cap);
    }
    if (rc != 0) {
        kv_server_stop(p->server);
        kv_server_close(p->server, NULL, NULL);
        return rc;
    }
    kv_server_attach(p->server, p->ops, p->backend);
    return 0;
}

static size_t server_metrics(void *user, char *buf, size_t cap)
{
    const struct program *p = user;
    return kv_server_metrics(p->server, buf, cap);
}

static int open_monitor(struct program *p, const struct kv_settings *set, char *errmsg, size_t cap)
{
    int rc = set->events != NULL ? rguard__events_open(set->events) : 0;
    if (rc != 0) {
        snprintf(errmsg, cap, "--events %s: %s", set->events, rguard_strerror(rc));
        return -1;
    }
    char wrong[128];
    if (set->metrics[0] != '\0' &&
        rguard_port_open(&p->loop, set->metrics, server_metrics, p, wrong, sizeof wrong) != 0) {
        snprintf(errmsg, cap, "--metrics %s: %s", set->metrics, wrong);
        return -1;
    }
    return 0;
}

/* Holds clients back while an empty node waits to bootstrap, so that the first client of a cluster
 * of one finds a leader. Then it reports that the node is ready. */
static void on_ready(uv_timer_t *timer)
{
    struct program *p = timer->data;
    const struct kv_settings *set = p->set;
    struct kv_backend_info info;
    p->ops->info(p->backend, &info);
    const bool listens =
        listen_ms(set) != 0 && info.last_index == 0 && uv_now(&p->loop) < p->ready_by_ms;
    kv_server_hold(p->server, listens);
    if (listens) {
        uv_timer_start(timer, on_ready, 5, 0);
        return;
    }
    kv_log(RGUARD_LOG_INFO, "%s node, RESP on %s, raft on %s, data in %s", p->ops->name,
           set->listen, set->address, set->shared.dir);
    if (strncmp(set->shared.announce, "0.0.0.0:", 8) == 0 ||
        strncmp(set->shared.announce, "[::]:", 5) == 0) {
        kv_log(RGUARD_LOG_WARN, "clients are redirected to %s: give --announce",
               set->shared.announce);
    }
    rguard__systemd_ready(&p->loop, NULL);
}

static void get_ready(struct program *p, const struct kv_settings *set)
{
    uv_update_time(&p->loop);
    p->set = set;
    p->ready_by_ms = uv_now(&p->loop) + listen_ms(set) + BOOTSTRAP_MS;
    uv_timer_init(&p->loop, &p->ready);
    p->ready.data = p;
    on_ready(&p->ready);
}

static bool is_limited(unsigned resource)
{
    struct rlimit limit;
    return getrlimit(resource, &limit) == 0 && limit.rlim_cur != RLIM_INFINITY;
}

/* Names each setting in force that can make a reservation of memory fail. */
static void name_memory_limits(char *text, size_t cap)
{
    FILE *mode = fopen("/proc/sys/vm/overcommit_memory", "re");
    const bool strict = mode != NULL && fgetc(mode) == '2';
    if (mode != NULL) {
        fclose(mode);
    }
    snprintf(
        text, cap, "%s%s%s",
        is_limited(RLIMIT_AS) ? "; it needs 20 GiB of address space (ulimit -v)" : "",
        is_limited(RLIMIT_DATA) ? "; ulimit -d counts memory that is only reserved: raise it" : "",
        strict ? "; vm.overcommit_memory=2 counts memory that is only reserved: set it to 0" : "");
}

static int run(struct program *p, const struct kv_settings *set)
{
    char errmsg[512] = "unknown";
    p->ops = set->bare ? &kv_backend_bare : &kv_backend_guarded;
    p->keyed = set->shared.key_file != NULL || set->shared.cert_file != NULL;
    uv_loop_init(&p->loop);
    rguard__systemd_starting();
    int rc = open_monitor(p, set, errmsg, sizeof errmsg);
    if (rc != 0 || (rc = open_all(p, set, errmsg, sizeof errmsg)) != 0) {
        if (rc == -ENOMEM) {
            name_memory_limits(errmsg + strlen(errmsg), sizeof errmsg - strlen(errmsg));
        }
        rguard_port_close();
        p->disk_full = rc == -ENOSPC || rc == -EDQUOT;
        if (!p->disk_full || !p->waited) {
            log_plain("%s%s", errmsg, p->disk_full ? "; waiting for room" : "");
        }
        p->code = EXIT_FAILURE;
    } else {
        uv_signal_init(&p->loop, &p->term);
        uv_signal_init(&p->loop, &p->interrupt);
        uv_signal_init(&p->loop, &p->hangup);
        uv_prepare_init(&p->loop, &p->turn);
        p->term.data = p->interrupt.data = p->hangup.data = p->turn.data = p;
        uv_signal_start(&p->term, on_signal, SIGTERM);
        uv_signal_start(&p->interrupt, on_signal, SIGINT);
        if (reloads(set)) {
            uv_signal_start(&p->hangup, on_hangup, SIGHUP);
        }
        p->stretch_us = set->stretch_us;
        uv_prepare_start(&p->turn, on_turn);
        get_ready(p, set);
    }
    uv_run(&p->loop, UV_RUN_DEFAULT);
    log_violations(p);
    if (p->store != NULL) {
        p->store->close(p->store->engine.user);
    }
    (void)uv_loop_close(&p->loop);
    return p->code;
}
