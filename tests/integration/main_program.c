/* SPDX-License-Identifier: Apache-2.0 */
/* The example tally.c with every hook of main.h, for test_main.py. The words in $PROGRAM choose what
 * it does. It is linked so that rguard_service_open() passes through the function below. */
#undef _GNU_SOURCE
#define main tally_main
int main(int argc, char **argv);
#include "examples/tally.c"
#undef main

#include <fcntl.h>
#include <limits.h>
#include <raftguard/main.h>
#include <signal.h>
#include <uv.h>

static bool is(const char *word)
{
    return getenv("PROGRAM") != NULL && strstr(getenv("PROGRAM"), word) != NULL;
}

static void say(const char *text)
{
    dprintf(STDERR_FILENO, "hook: %s\n", text);
}

/* Prints every byte of the options. A pointer counts by its text, or by whether it is set. */
static void show(struct rguard_replica_options o)
{
#define TEXT(field) (printf(#field "=%s\n", o.field != NULL ? o.field : "-"), o.field = NULL)
#define SET(field)  (printf(#field "=%d\n", o.field != NULL), o.field = NULL)
    TEXT(dir), TEXT(address), TEXT(announce), TEXT(bind), TEXT(join), TEXT(key_file);
    SET(peers), SET(log), SET(removed), SET(event), SET(loop);
    printf("flags=%" PRIu64 "\nwatch=%d\ndigest_every=%u\n", o.engine->flags, o.watch,
           o.digest_every);
    printf("founding=%d\n", (int)o.founding);
    o.engine = NULL;
    for (size_t i = 0; i < sizeof o; i++) {
        printf("%02x", ((unsigned char *)&o)[i]);
    }
    exit(0);
}

typeof(rguard_service_open) __wrap_rguard_service_open, __real_rguard_service_open;

int __wrap_rguard_service_open(const struct rguard_replica_options *o, rguard_service **out,
                               char *errmsg, size_t cap)
{
    if (is("shows")) {
        show(*o);
    }
    return __real_rguard_service_open(o, out, errmsg, cap);
}

/* ---- the hooks ------------------------------------------------------------------------------- */

static const char *take_colour(void *user, const char *value)
{
    (void)user;
    return strcmp(value, "red") == 0 ? NULL : "not red";
}

/* Returns the number in the variable @name, or @otherwise if that is not set. */
static uint64_t number_in(const char *name, uint64_t otherwise)
{
    const char *number = getenv(name);
    return number != NULL ? strtoull(number, NULL, 10) : otherwise;
}

static int configure(void *user, struct rguard_replica_options *options)
{
    (void)user;
    options->digest_every = rguard_flag_value("eager") != NULL ? 7 : options->digest_every;
    options->defaults = number_in("CONFIGURED_DEFAULTS", options->defaults);
    options->loop = is("shares-loop") ? uv_default_loop() : NULL;
    options->apply_timeout_ms = number_in("APPLY_TIMEOUT_MS", 0);
    options->snapshot_trailing = (unsigned)number_in("SNAPSHOT_TRAILING", 0);
    options->policy = is("restarts") ? RGUARD_POLICY_RESTART : options->policy;
    return 0;
}

static _Atomic int given_listener = -1;

static int serve_or_fail(void *user, rguard_service *svc, int listener)
{
    given_listener = listener;
    say("serve");
    return is("fails") ? -EIO : is("shares-loop") ? 0 : serve(user, svc, listener);
}

static int apply_or_hang(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    if (is("hangs")) {
        say("apply");
        while (access("fault", F_OK) != 0) {
            usleep(10000);
        }
        abort();
    }
    if (is("waits")) {
        say("apply");
        while (access("go", F_OK) != 0) {
            usleep(1000);
        }
    }
    if (is("dislikes-13") && len > 0 && *(const char *)cmd == 13) {
        return -EINVAL;
    }
    if (is("doubles")) {
        (void)apply(user, index, cmd, len, result);
    }
    return apply(user, index, cmd, len, result);
}

static _Atomic bool is_loading;

/* A load computes while the file "computes" exists, and sleeps while "sleeps" does. */
static int load(void *user, const struct rguard_load *what)
{
    (void)user;
    is_loading = true;
    sum = 0;
    if (what->bytes > 0) {
        say("load");
    }
    while (what->bytes > 0 &&
           (access("computes", F_OK) == 0 || (access("sleeps", F_OK) == 0 && usleep(20000) == 0))) {
    }
    const int rc = what->bytes > 0 ? rguard_stream_read(what->stream, &sum, sizeof sum) : 0;
    is_loading = false;
    return rc;
}

static bool check_slowly(void *user, uint64_t n, uint64_t count)
{
    if (is("aborts")) {
        abort();
    }
    if (is("slow")) {
        usleep(700000);
    }
    return check(user, n, count) && !(is("loses-newest") && n == count - 1);
}

/* A durable engine keeps this in a file. It has only the first few seats. */
static struct
{
    struct rguard_mark mark;
    uint64_t sum;
    char seats[8][RGUARD_SEAT_BYTES];
} stored;
static int stored_fd;

static int commit(void *user, const struct rguard_mark *mark)
{
    (void)user;
    stored.mark = *mark;
    stored.sum = sum;
    return pwrite(stored_fd, &stored, sizeof stored, 0) == sizeof stored ? 0 : -EIO;
}

static int durable(void *user, struct rguard_mark *mark)
{
    char path[PATH_MAX];
    (void)user;
    snprintf(path, sizeof path, "%s/tally", rguard_flag_value("dir"));
    stored_fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    const bool failed = pread(stored_fd, &stored, sizeof stored, 0) < 0;
    *mark = stored.mark;
    sum = stored.sum;
    return failed ? -EIO : 0;
}

static int put_seat(void *user, uint32_t seat, const void *record)
{
    (void)user;
    return seat < 8 ? (memcpy(stored.seats[seat], record, RGUARD_SEAT_BYTES), 0) : -ENOSPC;
}

static int get_seat(void *user, uint32_t seat, void *record)
{
    static const char empty[RGUARD_SEAT_BYTES];
    (void)user;
    if (seat >= 8 || memcmp(stored.seats[seat], empty, sizeof empty) == 0) {
        return -ENOENT;
    }
    memcpy(record, stored.seats[seat], sizeof empty);
    return 0;
}

static void on_stop(void *user)
{
    (void)user;
    int listens = 0;
    (void)getsockopt(given_listener, SOL_SOCKET, SO_ACCEPTCONN, &listens,
                     &(socklen_t){sizeof(int)});
    say(listens ? "stop, but still listening" : "stop");
    if (is("aborts")) {
        usleep(300000); /* The replica closes meanwhile. */
        abort();
    }
}

static void on_close(void *user)
{
    (void)user;
    fflush(NULL); /* This locks every FILE, as exit() does from glibc 2.38 on. */
    say("close");
}

static void on_drain(void *user)
{
    (void)user;
    say("drain");
}

static void on_reload(void *user)
{
    (void)user;
    say("reload");
}

static size_t metrics(void *user, char *buf, size_t cap)
{
    (void)user;
    if (is_loading) {
        say("metrics during a load");
    }
    if (is("tells-of-scrapes")) {
        say("metrics");
    }
    if (is("wordy")) { /* The sum is the width of the text, which has no last newline. */
        return (size_t)snprintf(buf, cap, "tally_sum%*d", (int)sum, 1);
    }
    return (size_t)snprintf(buf, cap, "tally_sum %" PRIu64 "\n", sum);
}

/* ---- the parts alone ------------------------------------------------------------------------- */

static void on_signal(void *user, int signum)
{
    if (signum == SIGHUP) {
        on_reload(user);
        return;
    }
    rguard_signals_close();
    rguard_port_close();
}

static int use_parts(const struct rguard_program *program, int argc, char **argv)
{
    struct rguard_replica_options o = {.size = sizeof o};
    uv_loop_t *loop = uv_default_loop();
    const int code = rguard_flags_parse(program, argc, argv, &o);
    if (code >= 0) {
        return code;
    }
    if (rguard_service_open(&o, &service, NULL, 0) != 0 ||
        rguard_port_open(loop, rguard_flag_value("metrics"), metrics, NULL, NULL, 0) != 0 ||
        rguard_signals_open(loop, service, on_signal, NULL) != 0) {
        return 1;
    }
    rguard_port_show(service, NULL);
    (void)uv_run(loop, UV_RUN_DEFAULT);
    rguard_service_close(service);
    return 0;
}

int main(int argc, char **argv)
{
    static const struct rguard_flag flags[] = {
        {"colour", "NAME", "the colour\nof the sum", take_colour},
        {"eager", NULL, "compares often", NULL},
        {"dir", "D", "the program's own", NULL}};
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply_or_hang,
                                         .snapshot = snapshot,
                                         .restore = is("streams") ? NULL : restore,
                                         .load = is("streams") ? load : NULL,
                                         .digest = is("no-digest") ? NULL : digest,
                                         .commit = is("durable") ? commit : NULL,
                                         .durable = is("durable") ? durable : NULL,
                                         .put_seat = is("durable") ? put_seat : NULL,
                                         .get_seat = is("durable") ? get_seat : NULL};
    const struct rguard_program program = {.size = sizeof program,
                                           .defaults = number_in("DEFAULTS", 0),
                                           .engine = is("no-engine") ? NULL : &engine,
                                           .serve = serve_or_fail,
                                           .command = is("no-command") ? NULL : command,
                                           .check = is("no-c") ? NULL : check_slowly,
                                           .flags = flags,
                                           .n_flags = is("own-dir") ? 3 : 2,
                                           .configure = configure,
                                           .stop = on_stop,
                                           .close = on_close,
                                           .reload = on_reload,
                                           .metrics = metrics,
                                           .drain = is("waits") ? on_drain : NULL};
    return is("parts") ? use_parts(&program, argc, argv) : rguard_main(&program, argc, argv);
}
