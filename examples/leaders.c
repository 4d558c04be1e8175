/* SPDX-License-Identifier: Apache-2.0 */
/* Three nodes append their ids to a list, whoever leads. raftguard-heap guards it.
 *
 *     cc -g leaders.c $(pkg-config --cflags --libs raftguard raftguard-heap) -o leaders
 *
 * Found their cluster once: rguard-member 127.0.0.1:7101 found */
#include <err.h>
#include <errno.h>
#include <raftguard/service.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static char *list;
static size_t used;

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index;
    if ((*result = realloc(list, used + len + 1)) == NULL) {
        return -ENOMEM;
    }
    list = *result;
    memcpy(list + used, len > 0 ? cmd : "", len);
    used += len;
    list[used] = '\0';
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    *len = used;
    return (*data = strdup(used > 0 ? list : "")) != NULL ? 0 : -ENOMEM;
}

static int restore(void *user, const void *data, size_t len)
{
    used = 0;
    return apply(user, 0, data, len, &(void *){NULL});
}

static void copy_list(void *copy, void *result)
{
    *(char **)copy = strdup(result);
}

int main(int argc, char **argv)
{
    const struct rguard_peer peers[] = {
        {1, "127.0.0.1:7101"}, {2, "127.0.0.1:7102"}, {3, "127.0.0.1:7103"}};
    if (argc != 3 || argv[1][0] < '1' || argv[1][0] > '3' || argv[1][1] != '\0') {
        errx(64, "usage: leaders 1|2|3 DIRECTORY");
    }
    const struct rguard_peer *self = &peers[argv[1][0] - '1'];
    const struct rguard_engine engine = {
        .size = sizeof engine, .apply = apply, .snapshot = snapshot, .restore = restore};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .dir = argv[2],
                                                   .id = self->id,
                                                   .address = self->address,
                                                   .peers = peers,
                                                   .n_peers = 3,
                                                   .engine = &engine};
    rguard_service *svc;
    char why[512];
    if (rguard_service_open(&options, &svc, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    for (;; sleep(1)) {
        char *copy = NULL;
        const int rv = rguard_submit(svc, argv[1], 1, 10000, copy_list, &copy);
        fprintf(stderr, "list: %s\n", rv == 0 && copy != NULL ? copy : rguard_strerror(rv));
        free(copy);
    }
}
