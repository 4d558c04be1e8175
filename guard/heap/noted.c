/* SPDX-License-Identifier: Apache-2.0 */
/* The list of the blocks that a thread's apply has handled, which check.c verifies at its end. The
 * list grows as it is needed, because a process that locks its memory pays for all of it. */
#include "guard/heap/heap.h"

#include <errno.h>

/* The list begins with room for so many blocks, and doubles up to so many. An apply that handles more
 * is followed by a check of the whole heap. */
#define FIRST_NOTED ((size_t)4 << 10)
#define MOST_NOTED  ((size_t)4 << 20)

/* These two are defined here because nearly every file of the heap uses them. */
RGUARD__PER_THREAD struct rguard__cache *rguard__cache;
RGUARD__PER_THREAD bool rguard__heap_sweeping;

bool rguard__cache_note_more(struct rguard__cache *c)
{
    if (c->n_noted > c->most_noted || c->most_noted == MOST_NOTED) {
        return false;
    }
    const int saved_errno = errno;
    const size_t most = c->most_noted != 0 ? 2 * c->most_noted : FIRST_NOTED;
    struct rguard__heap_slot *noted = rguard__control_map(most * sizeof *noted);
    if (noted != NULL) {
        rguard__libc_move(noted, c->noted, c->n_noted * sizeof *noted, SIZE_MAX);
        rguard__control_unmap(c->noted, c->most_noted * sizeof *noted);
        c->noted = noted;
        c->most_noted = most;
    }
    errno = saved_errno;
    return noted != NULL;
}

static bool lists(const struct rguard__heap_slot *slots, size_t n, const uint8_t *start)
{
    while (n > 0 && slots[n - 1].start != start) {
        n--;
    }
    return n > 0;
}

bool rguard__apply_has_handled(const uint8_t *start)
{
    const struct rguard__cache *c = rguard__cache;
    return c != NULL && (c->n_noted > c->most_noted || lists(c->noted, c->n_noted, start) ||
                         lists(c->held, c->n_held, start));
}
