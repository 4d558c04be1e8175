/* SPDX-License-Identifier: Apache-2.0 */
/* A node as somebody else might write it: public headers only, its state on the heap, no snapshots,
 * and a thread of its own. check.py copies it out of the tree, and edits bugs in. */
#include <raftguard/test_node.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define NOTES 64
#define KEYS  20

struct command
{
    char key[24], text[72];
};

static struct note
{
    char key[24], *text;
} notes[NOTES];

static _Atomic unsigned applied;

/* ---- the engine ------------------------------------------------------------------------------ */

static unsigned hash(const char *text)
{
    unsigned sum = 7;
    while (*text != '\0') {
        sum = sum * 31 + (unsigned char)*text++;
    }
    return sum;
}

static struct note *find(const char *key)
{
    struct note *n = &notes[hash(key) % NOTES];
    while (n->text != NULL && strcmp(n->key, key) != 0) {
        n = &notes[(n - notes + 1) % NOTES];
    }
    return n;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    const struct command *c = cmd;
    struct note *n = find(c->key);
    free(n->text);
    n->text = malloc(strlen(c->text) + 1);
    strcpy(n->text, c->text);
    strcpy(n->key, c->key);
    applied++;
    return 0;
}

static uint64_t digest(void *user)
{
    uint64_t sum = 0;
    for (unsigned i = 0; i < NOTES; i++) {
        sum += notes[i].text != NULL ? (i + 1) * (unsigned char)notes[i].text[0] : 0;
    }
    return sum;
}

static void *show_progress(void *unused)
{
    for (;; usleep(50000)) {
        printf("%u applied\n", applied);
    }
    return NULL;
}

/* ---- the test node --------------------------------------------------------------------------- */

static size_t command(void *user, uint64_t n, void *buf, size_t cap)
{
    struct command *c = memset(buf, 0, sizeof *c);
    snprintf(c->key, sizeof c->key, "note %u", (unsigned)(n % KEYS));
    snprintf(c->text, sizeof c->text, "%u%.*s", (unsigned)n, (int)(n % 10), "..........");
    return sizeof *c;
}

/* The note of command @n must have the text of the last command that had the same key. */
static bool check(void *user, uint64_t n, uint64_t count)
{
    struct command last;
    command(user, n + (count - 1 - n) / KEYS * KEYS, &last, sizeof last);
    const char *text = find(last.key)->text;
    return text != NULL && strcmp(text, last.text) == 0;
}

int main(int argc, char **argv)
{
    const struct rguard_engine engine = {.size = sizeof engine, .apply = apply, .digest = digest};
    const struct rguard_test_node node = {
        .size = sizeof node, .engine = &engine, .command = command, .check = check};
    pthread_t progress;
    pthread_create(&progress, NULL, show_progress, NULL);
    return rguard_test_node_main(&node, argc, argv);
}
