/* SPDX-License-Identifier: Apache-2.0 */
/* What the next process has to know of state or log: a word and an entry, as the name of an empty
 * file. That cannot be torn, and needs no block of a disk that is full. */
#include "raftlog/util/support.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define NAME_BYTES 64

struct search
{
    const char *word;
    uint64_t index;
};

static const char *name_of(char name[NAME_BYTES], const char *word, uint64_t index)
{
    snprintf(name, NAME_BYTES, "%s-%" PRIu64, word, index);
    return name;
}

static int look_at(void *user, const char *file)
{
    struct search *s = user;
    char name[NAME_BYTES];
    const char *dash = strchr(file, '-');
    const uint64_t index = dash != NULL ? strtoull(dash + 1, NULL, 10) : 0;
    if (index > s->index && strcmp(file, name_of(name, s->word, index)) == 0) {
        s->index = index;
    }
    return 0;
}

int rguard__reminder_find(const struct rguard_node *node, const char *word, uint64_t *index)
{
    struct search s = {word, 0};
    int rv = node->disk->ops->list(node->disk, look_at, &s);
    *index = s.index;
    return rv;
}

int rguard__reminder_make(const struct rguard_node *node, const char *word, uint64_t index)
{
    struct rguard_disk *d = node->disk;
    struct rguard_file *f;
    char name[NAME_BYTES];
    int rv = d->ops->open(d, name_of(name, word, index), O_RDWR | O_CREAT, &f);
    if (rv == 0) {
        d->ops->close(d, f);
        rv = d->ops->sync_dir(d);
    }
    return rv;
}

/* What was removed before goes first. One that stays, or comes back, costs one more comparison. */
void rguard__reminder_drop(const struct rguard_node *node, const char *word)
{
    struct rguard_disk *d = node->disk;
    char name[NAME_BYTES];
    uint64_t index;
    int rv = d->ops->sync_dir(d);
    while (rv == 0 && rguard__reminder_find(node, word, &index) == 0 && index != 0) {
        rv = d->ops->unlink(d, name_of(name, word, index));
    }
}
