/* SPDX-License-Identifier: Apache-2.0 */
/* The control socket: what it answers, in which order things happen, and what clients that
 * misbehave can not do to it. */
#include "failpoints/language/language.h"
#include "fp_util.h"
#include "unit.h"

#include <dirent.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>

static char dir[] = "/tmp/rguard-fp-control-XXXXXX";
static char path[64];

static bool site(void)
{
    return RGUARD_FP_IF("control/site", "a \"quoted\" description");
}

static void point(void)
{
    RGUARD_FP_POINT("control/point", "may end the process");
}

/* ThreadSanitizer does not follow a child that starts a thread. */
#ifdef __SANITIZE_THREAD__
#define SKIP_UNDER_TSAN() skip()
#else
#define SKIP_UNDER_TSAN() (void)0
#endif

/* ---- a client -------------------------------------------------------------------------------- */

static int dial_at(const char *where)
{
    struct sockaddr_un addr = {.sun_family = AF_UNIX};
    snprintf(addr.sun_path, sizeof addr.sun_path, "%s", where);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_true(fd >= 0);
    assert_int_equal(connect(fd, (const struct sockaddr *)&addr, sizeof addr), 0);
    return fd;
}

static int dial(void)
{
    return dial_at(path);
}

static void put(int fd, const char *data, size_t len)
{
    while (len > 0) {
        ssize_t n = send(fd, data, len, MSG_NOSIGNAL);
        assert_true(n > 0);
        data += n;
        len -= (size_t)n;
    }
}

/* One reply without its LF, within five seconds; its length, or -1 at the end of the stream. */
static int get(int fd, char *line, size_t cap)
{
    size_t n = 0;
    for (;;) {
        struct pollfd p = {.fd = fd, .events = POLLIN};
        if (poll(&p, 1, 5000) != 1) {
            fail_msg("no reply");
        }
        ssize_t got = recv(fd, line + n, 1, 0);
        if (got <= 0) {
            return -1;
        }
        if (line[n] == '\n') {
            line[n] = '\0';
            return (int)n;
        }
        n++;
        assert_true(n < cap);
    }
}

static char reply[65536];

static const char *ask_on(int fd, const char *line)
{
    put(fd, line, strlen(line));
    put(fd, "\n", 1);
    assert_true(get(fd, reply, sizeof reply) > 0);
    return reply;
}

static const char *ask(const char *line)
{
    int fd = dial();
    ask_on(fd, line);
    close(fd);
    return reply;
}

/* ---- what it answers ------------------------------------------------------------------------- */

TEST_WITH(commands_answer, NULL, off_all)
{
    int fd = dial();
    assert_string_equal(ask_on(fd, "check 5*return"), "{\"ok\":true}");
    assert_string_equal(ask_on(fd, "check a=off;b=5*return->off"), "{\"ok\":true}");
    assert_string_equal(ask_on(fd, "check 5*retrun"),
                        "{\"ok\":false,\"code\":\"RGUARD_ESPEC\",\"error\":\"unknown action "
                        "\\\"retrun\\\" (did you mean \\\"return\\\"?)\",\"offset\":2,"
                        "\"length\":6}");
    assert_string_equal(
        ask_on(fd, "  set \t control/site  2*return -> off  \r"),
        "{\"ok\":true,\"name\":\"control/site\",\"program\":\"2*return -> off  \"}");
    assert_has(ask_on(fd, "stat control/site"),
               "{\"ok\":true,\"name\":\"control/site\",\"program\":\"2*return -> off\",\"hits\":0,"
               "\"fired\":0,");
    assert_true(site());
    assert_true(site());
    assert_false(site());
    assert_has(ask_on(fd, "stat control/site"), "\"hits\":3,\"fired\":2,\"last_ns\":");
    assert_string_equal(ask_on(fd, "off control/site"), "{\"ok\":true}");
    assert_has(ask_on(fd, "stat control/site"), "\"program\":\"\",\"hits\":3,\"fired\":2,");
    assert_string_equal(ask_on(fd, "off-all"), "{\"ok\":true}");
    assert_has(ask_on(fd, "set control/sit off"), "\"code\":\"RGUARD_EUNKNOWN\"");
    assert_has(reply, "did you mean \\\"control/site\\\"");
    assert_has(ask_on(fd, "off control/sit"), "\"code\":\"RGUARD_EUNKNOWN\"");
    assert_has(ask_on(fd, "stat control/sit"), "\"code\":\"RGUARD_EUNKNOWN\"");
    assert_has(ask_on(fd, "set control/point return"), "\"code\":\"RGUARD_EREFUSED\"");
    assert_has(reply, "\"offset\":0,\"length\":6}");
    assert_has(ask_on(fd, "set control/site"), "\"code\":\"RGUARD_ESPEC\"");
    static const char *const words[] = {"frobnicate", "set",         "off",     "off a b",
                                        "list all",   "off-all now", "stat",    "check",
                                        "LIST",       "list\vsites", "\x01\x02"};
    for (size_t i = 0; i < sizeof words / sizeof *words; i++) {
        assert_has(ask_on(fd, words[i]), "{\"ok\":false,\"code\":\"RGUARD_EPROTO\"");
    }
    close(fd);
}

TEST_WITH(list_shows_every_site, NULL, off_all)
{
    char expected[256];
    ask("set control/site 5*return(0)");
    ask("list");
    snprintf(expected, sizeof expected, "{\"ok\":true,\"pid\":%ld,\"node\":\"\",\"seed\":\"",
             (long)getpid());
    assert_int_equal(strncmp(reply, expected, strlen(expected)), 0);
    assert_has(reply, "{\"name\":\"control/site\",\"desc\":\"a \\\"quoted\\\" description\",");
    assert_has(reply, "\"function\":\"site\",\"can\":[\"return\"],\"program\":\"5*return(0)\"");
    assert_has(reply, "{\"name\":\"control/point\"");
    assert_has(reply, "\"can\":[],\"program\":\"\",\"hits\":0,\"fired\":0,\"last_ns\":0,");
}

TEST_WITH(requests_may_be_sent_ahead, NULL, off_all)
{
    int fd = dial();
    static const char batch[] =
        "\n \nset control/site 1*return\noff control/site\ncheck off\n\r\nlis";
    put(fd, batch, strlen(batch));
    assert_true(get(fd, reply, sizeof reply) > 0);
    assert_has(reply, "\"name\":\"control/site\"");
    assert_true(get(fd, reply, sizeof reply) > 0);
    assert_true(get(fd, reply, sizeof reply) > 0);
    put(fd, "t\n", 2); /* the rest of a line that came in two pieces */
    assert_true(get(fd, reply, sizeof reply) > 0);
    assert_has(reply, "\"sites\":[");
    for (int i = 0; i < 200; i++) {
        put(fd, "check off\n", 10);
    }
    for (int i = 0; i < 200; i++) {
        assert_int_equal(get(fd, reply, sizeof reply), 11);
    }
    shutdown(fd, SHUT_WR);
    assert_int_equal(get(fd, reply, sizeof reply), -1);
    close(fd);
}

/* The reply comes, and then the end, although the program kills the process at its next hit. */
TEST_WITH(reply_comes_before_the_fault, NULL, off_all)
{
    SKIP_UNDER_TSAN();
    char own[80];
    snprintf(own, sizeof own, "%s/child", dir);
    for (int i = 0; i < 20; i++) {
        int ready[2];
        assert_int_equal(pipe(ready), 0);
        pid_t child = fork();
        if (child == 0) {
            if (rguard_fp_listen(own) != 0 || write(ready[1], "x", 1) != 1) {
                _exit(1);
            }
            for (;;) {
                point();
            }
        }
        char byte;
        close(ready[1]);
        assert_int_equal(read(ready[0], &byte, 1), 1);
        close(ready[0]);
        int fd = dial_at(own);
        assert_has(ask_on(fd, "set control/point kill"), "{\"ok\":true");
        assert_int_equal(get(fd, reply, sizeof reply), -1);
        close(fd);
        assert_int_equal(ended(child), -SIGKILL);
    } /* each round finds the socket of a dead process in its way */
    assert_int_equal(unlink(own), 0);
}

/* ---- clients that misbehave ------------------------------------------------------------------ */

static void still_serves(void)
{
    assert_string_equal(ask("check off"), "{\"ok\":true}");
}

TEST_WITH(garbage_is_answered, NULL, off_all)
{
    int fd = dial();
    char noise[512];
    uint64_t x = 3;
    for (int i = 0; i < 200; i++) {
        for (size_t k = 0; k < sizeof noise; k++) {
            x = x * 6364136223846793005u + 1442695040888963407u;
            noise[k] = (char)(x >> 56);
            noise[k] = noise[k] == '\n' ? ' ' : noise[k];
        }
        noise[0] = 'x';
        noise[sizeof noise - 1] = '\n';
        put(fd, noise, sizeof noise);
        assert_true(get(fd, reply, sizeof reply) > 0);
        assert_has(reply, "{\"ok\":false,\"code\":\"RGUARD_EPROTO\"");
    }
    put(fd, "set control/site ret\0urn\n", 25);
    assert_true(get(fd, reply, sizeof reply) > 0);
    assert_has(reply, "NUL");
    assert_has(ask_on(fd, "check off"), "true");
    close(fd);
}

TEST_WITH(long_lines_are_refused, NULL, off_all)
{
    int fd = dial();
    char *line = malloc(3 * FP_MAX_TEXT);
    memset(line, ' ', 3 * FP_MAX_TEXT);
    memcpy(line, "check off", 9);
    line[FP_MAX_TEXT - 1] = '\n'; /* 65536 with its LF: the longest */
    put(fd, line, FP_MAX_TEXT);
    assert_true(get(fd, reply, sizeof reply) > 0);
    assert_string_equal(reply, "{\"ok\":true}");
    line[FP_MAX_TEXT - 1] = ' ';
    line[FP_MAX_TEXT] = '\n';
    put(fd, line, FP_MAX_TEXT + 1);
    assert_true(get(fd, reply, sizeof reply) > 0);
    assert_has(reply, "\"code\":\"RGUARD_ETOOBIG\"");
    line[FP_MAX_TEXT] = ' ';
    line[3 * FP_MAX_TEXT - 1] = '\n';
    put(fd, line, 3 * FP_MAX_TEXT);
    assert_true(get(fd, reply, sizeof reply) > 0);
    assert_has(reply, "\"code\":\"RGUARD_ETOOBIG\"");
    assert_string_equal(ask_on(fd, "check off"), "{\"ok\":true}"); /* one reply for each */
    free(line);
    close(fd);
}

TEST_WITH(disconnects_are_harmless, NULL, off_all)
{
    rguard_fp_off_all();
    for (int i = 0; i < 200; i++) {
        int fd = dial();
        put(fd, "set control/site return", 23); /* no LF: not a request */
        close(fd);
        fd = dial();
        put(fd, "list\nlist\nlist\n", 15); /* nobody will read the answers */
        close(fd);
    }
    still_serves();
    assert_false(site());
    int fd = dial();
    for (const char *p = "set control/site return\n"; *p != '\0'; p++) {
        put(fd, p, 1);
    }
    assert_true(get(fd, reply, sizeof reply) > 0);
    assert_has(ask_on(fd, "check off"), "true"); /* later reply: the program is in place */
    assert_true(site());
    close(fd);
}

/* One who asks and never reads stops itself; the others do not notice, and memory stays bounded. */
TEST_WITH(a_client_that_does_not_read_blocks_only_itself, NULL, off_all)
{
    int fd = dial();
    fcntl(fd, F_SETFL, O_NONBLOCK);
    size_t sent = 0;
    for (int idle = 0; idle < 20 && sent < (8u << 20);) {
        ssize_t n = send(fd, "list\nlist\nlist\nlist\n", 20, MSG_NOSIGNAL);
        if (n > 0) {
            sent += (size_t)n;
            idle = 0;
        } else {
            assert_int_equal(errno, EAGAIN);
            still_serves();
            idle++;
        }
    }
    assert_true(sent < (8u << 20));
    close(fd);
    still_serves();
}

TEST_WITH(many_clients_are_served, NULL, off_all)
{
    enum { MANY = 200 };
    static int fds[MANY];
    for (int i = 0; i < MANY; i++) { /* more than there are places; the idle make room */
        fds[i] = dial();
        if (i % 40 == 0) {
            still_serves();
        }
    }
    assert_has(ask_on(fds[MANY - 1], "check off"), "true");
    for (int i = 0; i < MANY; i++) {
        close(fds[i]);
    }
    still_serves();
}

static void *ask_often(void *arg)
{
    long *bad = arg;
    for (int i = 0; i < 100; i++) {
        int fd = dial();
        char text[256];
        put(fd, "set control/site 1*return(0)\nstat control/site\n", 47);
        *bad += get(fd, text, sizeof text) <= 0 || strstr(text, "\"ok\":true") == NULL;
        *bad +=
            get(fd, text, sizeof text) <= 0 || strstr(text, "\"program\":\"1*return(0)\"") == NULL;
        close(fd);
    }
    return NULL;
}

TEST_WITH(clients_in_parallel, NULL, off_all)
{
    pthread_t threads[8];
    long bad[8] = {0};
    for (int i = 0; i < 8; i++) {
        threads[i] = start_thread(ask_often, &bad[i]);
    }
    for (int i = 0; i < 8; i++) {
        pthread_join(threads[i], NULL);
        assert_int_equal(bad[i], 0);
    }
}

/* ---- who may, and where ---------------------------------------------------------------------- */

TEST_WITH(file_is_private, NULL, off_all)
{
    struct stat st;
    assert_int_equal(lstat(path, &st), 0);
    assert_true(S_ISSOCK(st.st_mode));
    assert_int_equal(st.st_mode & 07777, 0600);
}

/* Root can become somebody else, and open the file wide: the credentials still say who it is. */
TEST_WITH(other_users_are_refused, NULL, off_all)
{
    if (geteuid() != 0) {
        skip();
    }
    assert_int_equal(chmod(dir, 0755), 0);
    assert_int_equal(chmod(path, 0666), 0);
    int fds[2];
    assert_int_equal(pipe(fds), 0);
    pid_t child = fork();
    if (child == 0) {
        if (setresuid(65534, 65534, 65534) != 0) {
            _exit(1);
        }
        int fd = dial();
        ssize_t n = send(fd, "set control/site return\n", 24, MSG_NOSIGNAL);
        int len = n > 0 || errno == EPIPE ? get(fd, reply, sizeof reply) : -1;
        _exit(len > 0 && write(fds[1], reply, (size_t)len + 1) == len + 1 ? 0 : 2);
    }
    assert_int_equal(ended(child), 0);
    close(fds[1]);
    assert_true(read(fds[0], reply, sizeof reply) > 0);
    assert_has(reply, "\"code\":\"RGUARD_EREFUSED\"");
    close(fds[0]);
    assert_int_equal(chmod(path, 0600), 0);
    assert_has(ask("stat control/site"), "\"ok\":true");
    assert_false(site());
}

TEST_WITH(only_a_dead_socket_is_removed, NULL, off_all)
{
    SKIP_UNDER_TSAN();
    char other[80];
    snprintf(other, sizeof other, "%s/other", dir);
    assert_int_equal(rguard_fp_listen(other), RGUARD_ESTATE); /* one per process */
    pid_t child = fork();
    if (child == 0) {
        /* The parent's socket lives; a file is not a socket; the child's own way is free. */
        bool ok = rguard_fp_listen(path) == -EADDRINUSE;
        int fd = open(other, O_CREAT | O_WRONLY | O_CLOEXEC, 0600);
        ok = ok && fd >= 0 && rguard_fp_listen(other) == -EEXIST && access(other, F_OK) == 0;
        close(fd);
        unlink(other);
        ok = ok && rguard_fp_listen(other) == 0;
        rguard_fp_fini();
        ok = ok && access(other, F_OK) != 0 && rguard_fp_listen(other) == 0;
        /* Someone else's file at our path stays when we go. */
        ok = ok && unlink(other) == 0;
        fd = open(other, O_CREAT | O_WRONLY | O_CLOEXEC, 0600);
        rguard_fp_fini();
        ok = ok && fd >= 0 && unlink(other) == 0;
        char endless[200];
        memset(endless, 'x', sizeof endless);
        endless[sizeof endless - 1] = '\0';
        ok = ok && rguard_fp_listen(endless) == -ENAMETOOLONG && rguard_fp_listen("") == -EINVAL;
        _exit(ok ? 0 : 1);
    }
    assert_int_equal(ended(child), 0);
    still_serves();
}

/* A fork in the middle of everything: the child has no socket, the parent's goes on. */
TEST_WITH(forks_leave_it_alone, NULL, off_all)
{
    int fd = dial();
    assert_has(ask_on(fd, "check off"), "true");
    for (int i = 0; i < 20; i++) {
        put(fd, "list\n", 5);
        pid_t child = fork();
        if (child == 0) {
            rguard_fp_fini(); /* nothing to end: it must not touch the parent's */
            _exit(access(path, F_OK) == 0 && rguard_fp_set("control/site", "return", NULL) == 0 &&
                          site()
                      ? 0
                      : 1);
        }
        assert_true(get(fd, reply, sizeof reply) > 0);
        assert_int_equal(ended(child), 0);
    }
    close(fd);
    still_serves();
}

TEST_WITH(thread_leaves_signals_to_the_program, NULL, off_all)
{
    char blocked[32] = "";
    bool found = false;
    still_serves(); /* The thread has its name once it answers. */
    DIR *tasks = opendir("/proc/self/task");
    assert_non_null(tasks);
    for (const struct dirent *task; !found && (task = readdir(tasks)) != NULL;) {
        char file[300];
        char line[128];
        snprintf(file, sizeof file, "/proc/self/task/%s/status", task->d_name);
        FILE *f = fopen(file, "r");
        while (f != NULL && fgets(line, sizeof line, f) != NULL) {
            found = found || strcmp(line, "Name:\trguard-fp\n") == 0;
            if (found && sscanf(line, "SigBlk: %31s", blocked) == 1) {
                break;
            }
        }
        if (f != NULL) {
            fclose(f);
        }
    }
    closedir(tasks);
    assert_true(found);
    uint64_t mask = strtoull(blocked, NULL, 16);
    static const int open_signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT};
    static const int shut[] = {SIGTERM, SIGINT, SIGCHLD, SIGUSR1, SIGALRM, SIGHUP};
    for (size_t i = 0; i < 5; i++) {
        assert_int_equal(mask >> (open_signals[i] - 1) & 1, 0);
    }
    for (size_t i = 0; i < 6; i++) {
        assert_int_equal(mask >> (shut[i] - 1) & 1, 1);
    }
}

static int open_socket(void **state)
{
    (void)state;
    if (mkdtemp(dir) == NULL) {
        return -1;
    }
    snprintf(path, sizeof path, "%s/socket", dir);
    return rguard_fp_listen(path);
}

/* The socket is gone after fini, and nothing else is left: rmdir would say so. */
static int close_socket(void **state)
{
    (void)state;
    rguard_fp_fini();
    rguard_fp_fini();
    return rmdir(dir);
}

int main(void)
{
    return run_all_tests(open_socket, close_socket);
}
