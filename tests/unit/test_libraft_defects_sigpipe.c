/* SPDX-License-Identifier: Apache-2.0 */
/* D7: a peer that dies takes the survivors with it, by SIGPIPE, unless the process ignores it. Seen
 * on real processes: one that writes to a closed socket, with and without a replica open. */
#include <errno.h>
#include <sys/socket.h>
#include <uv.h>

#include "shell.h"

#include "common.h"
#include "unit.h"

enum { BARE, WITH_REPLICA, KEEPS_SIGPIPE };

struct pipe_case
{
    int how;
    char dir[128];
};

static void open_replica(const struct pipe_case *c)
{
    static struct raft raft;
    static uv_loop_t loop;
    struct rguard_engine engine = {.size = sizeof engine, .apply = no_apply};
    struct rguard_peer self = {1, NULL};
    rguard_replica *rep;
    char address[32], why[256] = "";
    int rv = -EADDRINUSE;
    uv_loop_init(&loop);
    for (unsigned port = 20000; rv == -EADDRINUSE && port < 60000; port += 97) {
        snprintf(address, sizeof address, "127.0.0.1:%u", port);
        self.address = address;
        struct rguard_replica_options o = {.size = sizeof o,
                                           .raft = &raft,
                                           .loop = &loop,
                                           .dir = c->dir,
                                           .id = 1,
                                           .address = address,
                                           .peers = &self,
                                           .n_peers = 1,
                                           .engine = &engine,
                                           .keep_sigpipe = c->how == KEEPS_SIGPIPE};
        rv = rguard_replica_open(&o, &rep, why, sizeof why);
    }
    if (rv != 0) {
        fprintf(stderr, "open: %s\n", why);
        _exit(77);
    }
}

static void write_to_closed_socket(void *user)
{
    const struct pipe_case *c = user;
    int fds[2];
    signal(SIGPIPE, SIG_DFL);
    if (c->how != BARE) {
        open_replica(c);
    }
    if (socketpair(AF_UNIX, SOCK_STREAM, 0, fds) != 0) {
        _exit(78);
    }
    close(fds[1]);
    if (write(fds[0], "x", 1) != -1 || errno != EPIPE) {
        _exit(79);
    }
}

static int sigpipe(int how)
{
    struct pipe_case c = {.how = how, .dir = "/tmp/rguard-sigpipe-XXXXXX"};
    char text[1024];
    assert_non_null(mkdtemp(c.dir));
    int status = forked(write_to_closed_socket, &c, text, sizeof text);
    assert_int_equal(sh_remove_dir(c.dir), 0);
    if (WIFEXITED(status) && WEXITSTATUS(status) != 0) {
        fail_msg("child: %d %s", WEXITSTATUS(status), text);
    }
    return status;
}

TEST(test_d7)
{
    assert_true(died_of(sigpipe(BARE), SIGPIPE));
    assert_true(WIFEXITED(sigpipe(WITH_REPLICA)));
    assert_true(died_of(sigpipe(KEEPS_SIGPIPE), SIGPIPE)); /* the host asked for it */
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
