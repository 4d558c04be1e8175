/* SPDX-License-Identifier: Apache-2.0 */
/* This is rguard_main_run() of a test build. It runs the node of main.h with the program's options,
 * but wraps the engine, and serves the tools in place of the program's clients. */
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "parts.h"
#include "raftlog/main/log_lines.h"
#include "raftlog/main/parts.h"

#define SCRAPE_MS    100u
#define SCRAPE_BYTES (16u << 10)

static struct rguard_program author;
static uv_timer_t scraper;
/* The timer may still fire after rguard_main() has returned, when the options are gone. */
static void *scraped_user;
static struct rguard_test_node node = {.size = sizeof node};
static void (*plant_in_program)(const char *bug);
/* These are the options as the service gets them. */
static const struct rguard_replica_options *options;
static int (*inner_durable)(void *user, struct rguard_mark *mark);

static void plant(void)
{
    const char *bug = RGUARD_FP_TEXT("kv/plant", "a command is applied");
    if (bug != NULL && plant_in_program != NULL) {
        plant_in_program(bug);
    }
}

/* A service has no step between the opening of its replica and the start, but this call comes first. */
static int durable(void *user, struct rguard_mark *mark)
{
    const int rc = rguard__test_open_numbers(options->dir);
    return rc == 0 ? inner_durable(user, mark) : rc;
}

static int configure(void *user, struct rguard_replica_options *o)
{
    const char *wrong = rguard__test_check_address(rguard_flag_value("listen"));
    if (wrong != NULL) {
        exit(log_complain(EXIT_FAILURE, "--listen", wrong));
    }
    node.configure = author.configure;
    struct rguard_engine *engine = rguard__test_wrap(&node, user, o, plant);
    inner_durable = engine->durable;
    engine->durable = inner_durable != NULL ? durable : NULL;
    options = o;
    return 0;
}

/* Calls the program's metrics() whenever the HTTP port may, so that the tools meet its bugs too. */
static int scrape(void *user, rguard_replica *rep)
{
    static char text[SCRAPE_BYTES];
    if (rguard__metrics_may_run(rep)) {
        (void)author.metrics(user, text, sizeof text);
    }
    return 0;
}

static void on_scrape(uv_timer_t *timer)
{
    (void)rguard_service_call_async(timer->data, scrape, NULL, scraped_user);
}

static int serve(void *user, rguard_service *svc, int listener)
{
    static uv_loop_t own_loop;
    uv_loop_t *loop = options->loop != NULL ? options->loop : &own_loop;
    /* A leader takes up to five seconds of work, and a request may have to outlast elections. */
    const unsigned election_ms = options->election_ms != 0 ? options->election_ms : 1000;
    const struct rguard__test_front front = {.loop = loop,
                                             .address = rguard_flag_value("listen"),
                                             .listener = listener,
                                             .service = svc,
                                             .shares_loop = options->loop != NULL,
                                             .deadline_ms = 5000 + 3 * MIN(election_ms, 1000000),
                                             .node = &node,
                                             .guard = rguard__test_guard_of(options)};
    (void)user;
    int rc = loop == &own_loop ? uv_loop_init(loop) : 0;
    rc = rc == 0 ? rguard__test_listen(&front) : rc;
    if (rc == 0 && author.metrics != NULL) {
        (void)uv_timer_init(loop, &scraper);
        scraper.data = svc;
        scraped_user = options->engine->user;
        (void)uv_timer_start(&scraper, on_scrape, SCRAPE_MS, SCRAPE_MS);
    }
    if (rc == 0 && loop == &own_loop) {
        (void)uv_run(loop, UV_RUN_DEFAULT);
    }
    return rc;
}

static void stop(void *user)
{
    (void)user;
    if (options->loop != NULL) {
        rguard__test_leave_loop();
    }
    if (options->loop != NULL && scraper.loop != NULL) {
        uv_close((uv_handle_t *)&scraper, NULL);
    }
}

static int last_check(void *user, rguard_replica *rep)
{
    uint64_t n;
    (void)user;
    const bool failed = rguard__test_find_wrong_command(rep, &n);
    if (failed) {
        log_plain("command %" PRIu64 " fails its check", n);
    }
    return failed;
}

int rguard_main_run(const struct rguard_program *given, void (*plant_bug)(const char *bug),
                    int argc, char **argv)
{
    static struct rguard_flag *flags;
    if (!rguard__program_copy(&author, given)) {
        return EXIT_PROGRAM;
    }
    if (author.command == NULL && author.check == NULL) {
        log_plain("without command() and check(), the program serves --listen itself");
        return rguard__main(&author, NULL, argc, argv);
    }
    if (author.command == NULL || author.check == NULL) {
        return log_complain(EXIT_PROGRAM, "struct rguard_program",
                            "give both command() and check()");
    }
    if ((flags = calloc(1 + author.n_flags, sizeof *flags)) == NULL) {
        return log_complain(EXIT_FAILURE, "flags", "out of memory");
    }
    flags[0] = (struct rguard_flag)RGUARD__TEST_GUILTY_FLAG;
    for (size_t i = 0; i < author.n_flags; i++) {
        flags[1 + i] = author.flags[i];
    }
    plant_in_program = plant_bug;
    node.command = author.command;
    node.check = author.check;

    struct rguard_program program = author;
    program.flags = flags;
    program.n_flags++;
    program.configure = configure;
    program.serve = serve;
    program.drain = NULL;
    program.stop = stop;
    return rguard__main(&program, last_check, argc, argv);
}
