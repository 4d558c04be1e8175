/* SPDX-License-Identifier: Apache-2.0 */
/* A counter in a service on its own thread, for test_service_faults.py and test_upgrade_engines.py.
 * Its apply() hands each command to a worker and waits, as DuckDB does.
 *
 *     PROGRAM ID PEERS [WORD...]
 *
 * It prints "ready" when the service is open, or else the name of the error. Then it reads lines,
 * and answers each with a description of this node that ends with the line's number:
 *
 *     info N            does nothing else
 *     put COMMAND N     submits the command, which adds 1 to the counter
 *     send COMMAND N    does not wait for the outcome
 *     drain N           begins to drain the service
 *     close             closes the service and ends the program, without an answer
 *
 * The command "null" makes the worker follow a null pointer, and "once" does so if it can remove
 * the file "armed". These files in the working directory make the engine misbehave too:
 *
 *     hold              load() waits until the file is gone
 *     load_errs         load() gives another state than was saved
 *     durable_aborts    durable() calls abort(), as it does once if it can remove "armed"
 *     apply_kills       apply() raises SIGKILL */
#include <raftguard/service.h>

#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#define REFUSED 3 /* This is the exit code of a node that cannot start. */

static char **words;

/* With the word "durable" the state lies in a file. */
static struct state
{
    uint64_t count;
    struct rguard_mark mark;
} memory, *state = &memory;
static uint64_t pending, viewed;

static bool has(const char *word)
{
    char **w = words;
    while (*w != NULL && strcmp(*w, word) != 0) {
        w++;
    }
    return *w != NULL;
}

static bool exists(const char *file)
{
    return access(file, F_OK) == 0;
}

/* ---- the engine ------------------------------------------------------------------------------ */

static sem_t todo, done;
static const char *task;
static int *volatile nowhere;

static void take(sem_t *s)
{
    while (sem_wait(s) != 0) {
    }
}

static void *work(void *unused)
{
    for (;; sem_post(&done)) {
        take(&todo);
        if (strcmp(task, "null") == 0 || (strcmp(task, "once") == 0 && unlink("armed") == 0)) {
            *nowhere = 1;
        }
        *(has("durable") ? &pending : &state->count) += 1;
    }
    return unused;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)len, (void)result;
    if (exists("apply_kills")) {
        raise(SIGKILL);
    }
    task = cmd;
    sem_post(&todo);
    take(&done);
    return 0;
}

static int commit(void *user, const struct rguard_mark *mark)
{
    (void)user;
    *state = (struct state){state->count + pending, *mark};
    pending = 0;
    return 0;
}

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user;
    if (exists("durable_aborts") || unlink("armed") == 0) {
        fputs("durable() aborts\n", stderr);
        abort();
    }
    *mark = state->mark;
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    return state->count;
}

static int view_open(void *user, uint64_t index, void **view)
{
    (void)user, (void)index;
    viewed = state->count;
    *view = &viewed;
    return 0;
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    (void)user;
    return rguard_stream_write(out, view, sizeof viewed);
}

static void view_close(void *user, void *view)
{
    (void)user, (void)view;
}

static int load(void *user, const struct rguard_load *what)
{
    (void)user;
    if (state->mark.index > 0) {
        fputs("the engine discards its database\n", stderr);
    }
    *state = (struct state){0};
    if (what->index == 0) {
        return 0;
    }
    fprintf(stderr, "load() of %" PRIu64 "%s\n", what->index,
            what->reason == RGUARD_LOAD_LEADER ? " on a worker" : "");
    while (exists("hold")) {
        usleep(1000);
    }
    const int rv = rguard_stream_read(what->stream, &state->count, sizeof state->count);
    state->count += exists("load_errs") ? 1000 : 0;
    return rv;
}

static struct rguard_engine make_engine(void)
{
    pthread_t worker;
    if (has("durable")) {
        const int fd = open("state", O_RDWR | O_CREAT | O_CLOEXEC, 0600);
        if (ftruncate(fd, sizeof *state) != 0) {
            err(1, "state");
        }
        state = mmap(NULL, sizeof *state, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    }
    sem_init(&todo, 0, 0);
    sem_init(&done, 0, 0);
    pthread_create(&worker, NULL, work, NULL);
    return (struct rguard_engine){.size = sizeof(struct rguard_engine),
                                  .apply = apply,
                                  .digest = digest,
                                  .view_open = view_open,
                                  .view_write = view_write,
                                  .view_close = view_close,
                                  .load = load,
                                  .commit = has("durable") ? commit : NULL,
                                  .durable = has("durable") ? durable : NULL};
}

/* ---- the program ----------------------------------------------------------------------------- */

static void on_event(void *user, const char *json)
{
    (void)user;
    fprintf(stderr, "%s\n", json);
}

static void on_log(void *user, int level, const char *line)
{
    (void)level;
    on_event(user, line);
}

static void ignore_outcome(void *user, int status)
{
    (void)user, (void)status;
}

/* The count is not read during a load, which a worker runs. */
static int read_state(void *count)
{
    *(uint64_t *)count = state->count;
    return 0;
}

static int describe(void *ending, rguard_replica *rep)
{
    struct rguard_replica_info i = {.size = sizeof i};
    uint64_t count = 0;
    const int read_status = rguard_replica_read(rep, read_state, &count);
    rguard_replica_info(rep, &i);
    printf("role=%s state=%s read=%s count=%" PRIu64 " restarts=%" PRIu64 " rejected=%" PRIu64
           " applied=%" PRIu64 " peers=%u standing=%s %s\n",
           rguard_role_name(i.role), rguard_ladder_state_name(i.ladder),
           rguard_err_name(read_status), count, i.restarts, i.rejected, i.applied_index,
           i.peers_connected, rguard_standing_name(i.standing), (const char *)ending);
    return 0;
}

static void serve(rguard_service *svc, const char *line)
{
    char cmd[16], ending[128];
    int rv = 0;
    if (sscanf(line, "put %15s", cmd) == 1) {
        rv = rguard_submit(svc, cmd, strlen(cmd) + 1, 20000, NULL, NULL);
    } else if (sscanf(line, "send %15s", cmd) == 1) {
        rv = rguard_submit_async(svc, cmd, strlen(cmd) + 1, 20000, NULL, ignore_outcome, NULL);
    } else if (strncmp(line, "drain", 5) == 0) {
        (void)rguard_service_drain(svc);
    }
    snprintf(ending, sizeof ending, "status=%s %s", rguard_err_name(rv), line);
    rguard_service_call(svc, describe, ending);
}

int main(int argc, char **argv)
{
    static struct rguard_peer peers[3];
    char line[64], why[512];
    size_t n = 0;
    if (argc < 3) {
        return 2;
    }
    words = argv + 3;
    setvbuf(stdout, NULL, _IOLBF, 0);
    setvbuf(stdin, NULL, _IONBF, 0); /* A restart in place then loses one line at most. */
    for (char *p = strtok(strdup(argv[2]), ","); p != NULL && n < 3; p = strtok(NULL, ","), n++) {
        peers[n] = (struct rguard_peer){n + 1, p};
    }
    const uint64_t id = strtoull(argv[1], NULL, 10);
    const struct rguard_engine engine = make_engine();
    const struct rguard_replica_options o = {
        .size = sizeof o,
        .dir = "data",
        .id = id,
        .address = peers[id - 1].address,
        .peers = peers,
        .n_peers = n,
        .engine = &engine,
        .election_ms = 200,
        .heartbeat_ms = 20,
        .snapshot_trailing = has("short_log"),
        .wal_segment_bytes = 1 << 20,
        .max_entry_bytes = 1 << 16,
        .policy = has("supervised") ? 0 : RGUARD_POLICY_RESTART,
        .on_repeat = has("stop") ? RGUARD_REPEAT_STOP : RGUARD_REPEAT_TOLERATE,
        .log = on_log,
        .event = on_event};
    rguard_service *svc;
    const int rv = rguard_service_open(&o, &svc, why, sizeof why);
    if (rv != 0) {
        puts(rguard_err_name(rv));
        errx(REFUSED, "%s", why);
    }
    puts("ready");
    while (fgets(line, sizeof line, stdin) != NULL) {
        line[strcspn(line, "\n")] = '\0';
        if (strcmp(line, "close") == 0) {
            break;
        }
        serve(svc, line);
    }
    rguard_service_close(svc);
    return 0;
}
