/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-fp plan: generates a schedule of faults for a cluster from a seed.
 *
 * Invariants
 *   - What is printed is a pure function of the arguments and the catalogue: the random generator
 *     is the library's own, the recipes are sorted, and the first line identifies both. Keep the
 *     printed plan to reproduce a run; --only cuts steps out of it without changing the others.
 *   - A node is faulty from the step that takes it down or damages it until the line that heals it.
 *     With --budget quorum, at most a minority is faulty at once, and at most one log is damaged.
 *     Every acknowledged write is then intact on a running node, so any loss is a bug.
 *
 *   - Under a write load, every replica passes the site of every recipe, except those for the
 *     leader. Such a step says "node leader", which means whichever node leads by then.
 *
 *     step N node K when hit(SITE,H) arm SITE=PROGRAM expect fired(1)
 *     heal node K after N expect converged */
#include "failpoints/tool/tool.h"
#include "guard/support/hash.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* A fault leaves its node healthy (NONE), takes it down, or damages its log. */
enum impact { NONE, DOWN, DAMAGED };

/* A recipe is one fault that a plan may use; the table is sorted. A %u in the program is replaced
 * by a random number from 1 to `most`. */
static const struct recipe
{
    const char *site;
    const char *program;
    unsigned most;
    enum impact impact;
    /* True if only the leader passes the site. */
    bool leader;
} recipes[] = {
    {"kv/apply", "1*bitflip(%u)", 8, DOWN, false},
    {"kv/apply", "1*double_free", 0, DOWN, false},
    {"kv/apply", "1*overrun(%u)", 64, DOWN, false},
    {"raftlog/reelect", "1*return", 0, NONE, true},
    {"raftlog/rollback", "1*return", 0, DOWN, false},
    {"raftlog/send", "%u*return", 200, NONE, false},
    {"raftlog/tick", "1*pause(%ums)", 2000, DOWN, false},
    {"raftlog/tick", "1*sleep(%ums)", 400, NONE, false},
    {"wal/append", "1*errno(ENOSPC)", 0, DOWN, false},
    {"wal/append", "1*kill", 0, DOWN, false},
    {"wal/append", "1*sleep(%ums)", 500, NONE, false},
    {"wal/batch", "1*bitflip(%u)", 8, DAMAGED, false},
    {"wal/batch", "1*lost", 0, DAMAGED, false},
    {"wal/batch", "1*misdirect", 0, DAMAGED, false},
    {"wal/batch", "1*torn(512)+kill", 0, DAMAGED, false},
    {"wal/write", "%u*sleep(50ms)", 40, NONE, false},
    {"wal/write", "1*errno(EIO)", 0, DOWN, false},
    {"wal/write", "1*kill", 0, DOWN, false},
};
#define RECIPES   (sizeof recipes / sizeof *recipes)
#define MAX_NODES 64u
#define MAX_STEPS 10000u

struct plan
{
    uint64_t seed;
    uint64_t nodes;
    uint64_t steps;
    uint64_t first;
    uint64_t last;
    bool quorum;
    const char *catalog;
    /* This is the state of the random generator. */
    uint64_t state;
    /* For each node, this is the step that made it faulty, or 0 while it is healthy. */
    uint64_t faulted_at[MAX_NODES + 1];
    enum impact impact[MAX_NODES + 1];
    const struct recipe *usable[RECIPES];
    size_t n_usable;
    uint64_t digest;
};

static bool option(struct plan *p, const char *name, char *value)
{
    if (strcmp(name, "--seed") == 0) {
        return fp_tool_number(name, value, UINT64_MAX, &p->seed);
    }
    if (strcmp(name, "--nodes") == 0) {
        return fp_tool_number(name, value, MAX_NODES, &p->nodes) && p->nodes > 0;
    }
    if (strcmp(name, "--steps") == 0) {
        return fp_tool_number(name, value, MAX_STEPS, &p->steps);
    }
    if (strcmp(name, "--budget") == 0) {
        p->quorum = strcmp(value, "quorum") == 0;
        return p->quorum || strcmp(value, "none") == 0;
    }
    if (strcmp(name, "--catalog") == 0) {
        p->catalog = value;
        return true;
    }
    if (strcmp(name, "--only") == 0) {
        char *dash = strchr(value, '-');
        if (dash == NULL) {
            return fp_tool_number(name, value, MAX_STEPS, &p->first) && (p->last = p->first) > 0;
        }
        *dash = '\0';
        return fp_tool_number(name, value, MAX_STEPS, &p->first) &&
               fp_tool_number(name, dash + 1, MAX_STEPS, &p->last) && p->first > 0;
    }
    return false;
}

/* Returns true if @list, the output of `rguard-fp --json list`, has a site called @site. */
static bool listed(const json_object *list, const char *site)
{
    for (size_t i = 0; fp_json_at(list, "sites", i) != NULL; i++) {
        if (strcmp(fp_json_text(fp_json_at(list, "sites", i), "name"), site) == 0) {
            return true;
        }
    }
    return false;
}

static void digest(struct plan *p, const char *text)
{
    p->digest = rguard__fnv1a(p->digest, text, strlen(text));
}

static int choose_recipes(struct plan *p)
{
    size_t len;
    char *text = p->catalog == NULL ? NULL : fp_tool_read_file(p->catalog, 16u << 20, &len);
    json_object *list = text == NULL ? NULL : fp_json_parse(p->catalog, text);
    free(text);
    if (p->catalog != NULL && list == NULL) {
        return CODE_FAILED;
    }
    p->digest = RGUARD__FNV_BASIS;
    for (size_t i = 0; i < RECIPES; i++) {
        if (list == NULL || listed(list, recipes[i].site)) {
            p->usable[p->n_usable++] = &recipes[i];
            digest(p, recipes[i].site);
            digest(p, recipes[i].program);
        }
    }
    json_object_put(list);
    if (p->n_usable == 0) {
        fprintf(stderr, "rguard-fp: plan: the catalogue has no site that a recipe is for\n");
        return CODE_UNKNOWN;
    }
    return CODE_OK;
}

static bool shown(const struct plan *p, uint64_t step)
{
    return step >= p->first && step <= p->last;
}

static void heal(struct plan *p, uint64_t node)
{
    if (shown(p, p->faulted_at[node])) {
        printf("heal node %" PRIu64 " after %" PRIu64 " expect converged\n", node,
               p->faulted_at[node]);
    }
    p->faulted_at[node] = 0;
    p->impact[node] = NONE;
}

/* Heals @node, and then other nodes, oldest fault first, until a fault of @impact fits the
 * budget. */
static void enforce_budget(struct plan *p, uint64_t node, enum impact impact)
{
    if (p->faulted_at[node] != 0) {
        heal(p, node);
    }
    while (p->quorum && impact != NONE) {
        uint64_t oldest = 0;
        uint64_t count = 0;
        bool damage = false;
        for (uint64_t i = 1; i <= p->nodes; i++) {
            if (p->faulted_at[i] != 0) {
                count++;
                damage = damage || (p->impact[i] == DAMAGED && impact == DAMAGED);
                oldest = oldest == 0 || p->faulted_at[i] < p->faulted_at[oldest] ? i : oldest;
            }
        }
        if (oldest == 0 || (count + 1 <= (p->nodes - 1) / 2 && !damage)) {
            return;
        }
        heal(p, oldest);
    }
}

/* Writes the recipe's program to @out, with @value in place of its %u. */
static void write_program(const struct recipe *r, unsigned value, char out[64])
{
    const char *hole = strstr(r->program, "%u");
    if (hole == NULL) {
        snprintf(out, 64, "%s", r->program);
    } else {
        snprintf(out, 64, "%.*s%u%s", (int)(hole - r->program), r->program, value, hole + 2);
    }
}

static void put_step(struct plan *p, uint64_t step)
{
    const struct recipe *r = p->usable[rguard__splitmix64(&p->state) % p->n_usable];
    uint64_t node = rguard__splitmix64(&p->state) % p->nodes + 1;
    uint64_t hit = rguard__splitmix64(&p->state) % 200 + 1;
    unsigned value = (unsigned)(rguard__splitmix64(&p->state) % (r->most == 0 ? 1 : r->most)) + 1;
    char program[64], name[24];
    write_program(r, value, program);
    /* A cluster of fewer than three nodes tolerates no faulty node. */
    if (p->quorum && p->nodes < 3 && r->impact != NONE) {
        if (shown(p, step)) {
            printf("# step %" PRIu64 ": nothing may be wounded\n", step);
        }
        return;
    }
    if (r->leader) {
        snprintf(name, sizeof name, "leader");
    } else {
        enforce_budget(p, node, r->impact);
        snprintf(name, sizeof name, "%" PRIu64, node);
    }
    if (shown(p, step)) {
        printf("step %" PRIu64 " node %s when hit(%s,%" PRIu64 ") arm %s=%s expect fired(1)\n",
               step, name, r->site, hit, r->site, program);
    }
    if (r->impact != NONE) {
        p->faulted_at[node] = step;
        p->impact[node] = r->impact;
    }
}

int fp_tool_plan(const struct options *o, int argc, char **argv)
{
    struct plan p = {.nodes = 3, .steps = 20, .first = 1, .last = MAX_STEPS, .quorum = true};
    bool seeded = false;
    (void)o;
    for (int i = 1; i < argc; i += 2) {
        if (i + 1 == argc || !option(&p, argv[i], argv[i + 1])) {
            fprintf(stderr, "rguard-fp: plan: %s: no such option, or not a value for it\n",
                    argv[i]);
            return CODE_USAGE;
        }
        seeded = seeded || strcmp(argv[i], "--seed") == 0;
    }
    if (!seeded) {
        fprintf(stderr, "rguard-fp: plan: give --seed\n");
        return CODE_USAGE;
    }
    int rv = choose_recipes(&p);
    if (rv != CODE_OK) {
        return rv;
    }
    p.state = p.seed;
    printf("# rguard-fp plan 1: seed=%" PRIu64 " nodes=%" PRIu64 " steps=%" PRIu64
           " budget=%s catalog=%016" PRIx64 "\n",
           p.seed, p.nodes, p.steps, p.quorum ? "quorum" : "none", p.digest);
    for (uint64_t i = 1; i <= p.steps; i++) {
        put_step(&p, i);
    }
    for (uint64_t i = 1; i <= p.nodes; i++) {
        if (p.faulted_at[i] != 0) {
            heal(&p, i);
        }
    }
    return CODE_OK;
}
