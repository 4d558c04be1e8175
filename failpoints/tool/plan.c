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
 *   - Under a write load, every replica passes the site of every recipe, except those for the
 *     leader. Such a step says "node leader", which means whichever node leads by then.
 *
 * The catalogue is the list of a process's sites. If the program has sites of its own, half of the
 * steps are for those. `rguard-chaos --plan` runs a plan.
 *
 *     step N node K when hit(SITE,H) arm SITE=PROGRAM expect fired(1)
 *     heal node K after N expect converged */
#include "failpoints/tool/tool.h"
#include "guard/support/hash.h"
#include "guard/support/words.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>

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
#define RECIPES (sizeof recipes / sizeof *recipes)

/* These are the faults for a site of the program's own, as far as the site supports them. Nothing
 * is known of how the program takes an error, so its node counts as down. */
static const struct recipe own_recipes[] = {
    {NULL, "1*double_free", 0, DOWN, false}, {NULL, "1*errno(EIO)", 0, DOWN, false},
    {NULL, "1*kill", 0, DOWN, false},        {NULL, "1*overrun(%u)", 64, DOWN, false},
    {NULL, "1*return", 0, DOWN, false},      {NULL, "1*sleep(%ums)", 400, NONE, false},
};
#define OWN_RECIPES (sizeof own_recipes / sizeof *own_recipes)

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
    /* The usable recipes for raftguard's sites come first, then those for the program's own. */
    struct recipe *usable;
    size_t n_known;
    size_t n_own;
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
        p->quorum = rguard__choice(value, "quorum") == 0;
        return p->quorum || rguard__choice(value, "none") == 0;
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

/* ---- the catalogue: the output of `rguard-fp --json list` ------------------------------------ */

/* Stores the catalogue of --catalog, or of the process at -s, in *@list. Without one it is NULL. */
static int load_catalog(const struct options *o, const char *file, json_object **list)
{
    struct fp_buf text = {0};
    char path[sizeof((struct sockaddr_un *)0)->sun_path];
    int rv = CODE_OK;
    if (o->dir != NULL || (o->socket != NULL && file != NULL)) {
        fprintf(stderr, "rguard-fp: plan: give either -s SOCK or --catalog FILE\n");
        return CODE_USAGE;
    }
    if (file != NULL) {
        text.data = fp_tool_read_file(file, 16u << 20, &text.len);
        rv = text.data == NULL ? CODE_FAILED : CODE_OK;
    } else if (o->socket != NULL && (rv = fp_tool_find_socket(o, path, sizeof path)) == CODE_OK) {
        rv = fp_tool_exchange(path, 1, (char *[]){(char[]){"list"}}, 0, &text);
    }
    if (rv == CODE_OK && text.data != NULL) {
        *list = fp_json_parse(file != NULL ? file : path, text.data);
        rv = *list == NULL ? CODE_FAILED : CODE_OK;
    }
    free(text.data);
    return rv;
}

/* Returns true if @site accepts the action of a recipe's @program. */
static bool site_takes(const json_object *site, const char *program)
{
    const char *action = strchr(program, '*') + 1;
    const size_t len = strcspn(action, "(");
    if (strcmp(action, "kill") == 0 || !json_object_object_get_ex(site, "can", NULL)) {
        return true;
    }
    if (strncmp(action, "sleep", len) == 0 || strncmp(action, "pause", len) == 0) {
        return strcmp(fp_json_text(site, "async"), "true") != 0;
    }
    for (size_t i = 0; fp_json_at(site, "can", i) != NULL; i++) {
        if (strncmp(json_object_get_string(fp_json_at(site, "can", i)), action, len) == 0) {
            return true;
        }
    }
    return false;
}

/* Returns true if @list has sites called @name, and all of them accept @program. */
static bool takes(const json_object *list, const char *name, const char *program)
{
    bool found = false;
    const json_object *site;
    for (size_t i = 0; (site = fp_json_at(list, "sites", i)) != NULL; i++) {
        if (strcmp(fp_json_text(site, "name"), name) == 0) {
            found = true;
            if (!site_takes(site, program)) {
                return false;
            }
        }
    }
    return found;
}

static bool starts_with_any(const char *text, const char *const *prefixes)
{
    for (; *prefixes != NULL; prefixes++) {
        if (strncmp(text, *prefixes, strlen(*prefixes)) == 0) {
            return true;
        }
    }
    return false;
}

/* Returns true if @site is the program's own: it is not in the library, in rguard-kv or in plant.h.
 * A program may well use a name such as wal/sync or kv/put, so the file counts too. */
static bool is_own(const json_object *site)
{
    static const char *const areas[] = {"wal/", "raftlog/", "migrate/", "kv/", NULL};
    static const char *const folders[] = {"wal/", "raftlog/", "examples/kv/", NULL};
    const char *name = fp_json_text(site, "name"), *file = fp_json_text(site, "file");
    for (size_t i = 0; i < RECIPES; i++) {
        if (strcmp(name, recipes[i].site) == 0) {
            return false;
        }
    }
    return strcmp(name, "kv/plant") != 0 && strcmp(name, "kv/stray") != 0 &&
           strcmp(name, "kv/stale") != 0 && strcmp(name, "kv/older") != 0 &&
           strcmp(name, "kv/keep") != 0 &&
           !(starts_with_any(name, areas) && starts_with_any(file, folders));
}

static void digest(struct plan *p, const char *text)
{
    p->digest = rguard__fnv1a(p->digest, text, strlen(text));
}

static void use(struct plan *p, const struct recipe *r, const char *site, size_t *count)
{
    p->usable[p->n_known + p->n_own] = *r;
    p->usable[p->n_known + p->n_own].site = site;
    ++*count;
    digest(p, site);
    digest(p, r->program);
}

/* Returns true, and says so, if the site @name is armed and has had no hit. The load does not reach
 * it then, so a step for it would never fire. */
static bool is_left_out(const json_object *list, const char *name)
{
    const json_object *site;
    for (size_t i = 0; (site = fp_json_at(list, "sites", i)) != NULL; i++) {
        if (strcmp(fp_json_text(site, "name"), name) == 0 &&
            *fp_json_text(site, "program") != '\0' &&
            strcmp(fp_json_text(site, "hits"), "0") == 0) {
            fprintf(stderr, "rguard-fp: plan: %s is left out: it has had no hit\n", name);
            return true;
        }
    }
    return false;
}

/* Adds the recipes for one of the program's own sites. */
static void use_own(struct plan *p, const json_object *list, const json_object *site)
{
    const char *name = fp_json_text(site, "name");
    if (is_left_out(list, name)) {
        return;
    }
    for (size_t i = 0; i < OWN_RECIPES; i++) {
        if (takes(list, name, own_recipes[i].program)) {
            use(p, &own_recipes[i], name, &p->n_own);
        }
    }
}

/* Fills p->usable, whose names point into @list. Sites of one name follow each other there. */
static int choose_recipes(struct plan *p, const json_object *list)
{
    size_t n = 0;
    while (list != NULL && fp_json_at(list, "sites", n) != NULL) {
        n++;
    }
    p->usable = calloc(RECIPES + n * OWN_RECIPES, sizeof *p->usable);
    if (p->usable == NULL) {
        fprintf(stderr, "rguard-fp: plan: out of memory\n");
        return CODE_FAILED;
    }
    p->digest = RGUARD__FNV_BASIS;
    bool left_out = false;
    for (size_t i = 0; i < RECIPES; i++) {
        /* The catalogue may be a follower's, which says nothing of the sites of a leader. */
        if (list != NULL && (i == 0 || strcmp(recipes[i].site, recipes[i - 1].site) != 0)) {
            left_out = !recipes[i].leader && is_left_out(list, recipes[i].site);
        }
        if (list == NULL || (!left_out && takes(list, recipes[i].site, recipes[i].program))) {
            use(p, &recipes[i], recipes[i].site, &p->n_known);
        }
    }
    const char *last = "";
    for (size_t i = 0; i < n; i++) {
        const json_object *site = fp_json_at(list, "sites", i);
        if (strcmp(fp_json_text(site, "name"), last) != 0 && is_own(site)) {
            last = fp_json_text(site, "name");
            use_own(p, list, site);
        }
    }
    if (p->n_known + p->n_own == 0) {
        fprintf(stderr, "rguard-fp: plan: the catalogue has no site that a recipe is for\n");
        return CODE_UNKNOWN;
    }
    return CODE_OK;
}

/* ---- steps ----------------------------------------------------------------------------------- */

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
    const bool own = p->n_own > 0 && (p->n_known == 0 || step % 2 == 1);
    const uint64_t draw = rguard__splitmix64(&p->state);
    const struct recipe *r = &p->usable[own ? p->n_known + draw % p->n_own : draw % p->n_known];
    uint64_t node = rguard__splitmix64(&p->state) % p->nodes + 1;
    /* A program may pass its own site for only a few of the writes, so fewer hits are awaited. */
    uint64_t hit = rguard__splitmix64(&p->state) % (own ? 20 : 200) + 1;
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

static void put_plan(struct plan *p)
{
    p->state = p->seed;
    printf("# rguard-fp plan 1: seed=%" PRIu64 " nodes=%" PRIu64 " steps=%" PRIu64
           " budget=%s catalog=%016" PRIx64 "\n",
           p->seed, p->nodes, p->steps, p->quorum ? "quorum" : "none", p->digest);
    for (uint64_t i = 1; i <= p->steps; i++) {
        put_step(p, i);
    }
    for (uint64_t i = 1; i <= p->nodes; i++) {
        if (p->faulted_at[i] != 0) {
            heal(p, i);
        }
    }
}

int fp_tool_plan(const struct options *o, int argc, char **argv)
{
    struct plan p = {.nodes = 3, .steps = 20, .first = 1, .last = MAX_STEPS, .quorum = true};
    bool seeded = false;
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
    json_object *list = NULL;
    int rv = load_catalog(o, p.catalog, &list);
    rv = rv != CODE_OK ? rv : choose_recipes(&p, list);
    if (rv == CODE_OK) {
        put_plan(&p);
    }
    free(p.usable);
    json_object_put(list);
    return rv;
}
