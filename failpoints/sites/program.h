/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_PROGRAM_H
#define RGUARD_FP_PROGRAM_H

/* A program, ready to be hit. Once it is published nothing in it changes but its counters; arming
 * again makes a new one. */
#include "failpoints/sites/sites.h"
#include "guard/support/hash.h"

/* The head of everything that is retired; the free() of it is all that there is to do. */
struct fp_retired
{
    struct fp_retired *next;
    bool program; /* it is a struct fp_program, whose hits are still to be added up */
};

#define FP_CERTAIN   (1ull << 63)
#define FP_PER_SLOTS 256u /* values of a key whose counts are remembered, in sets of four */

/* One term, ready to decide. */
struct fp_armed_term
{
    struct fp_term term;
    uint64_t chance; /* fires when a 63-bit draw is below; FP_CERTAIN is always */
    uint64_t key;    /* what it draws from */
    uint64_t seed;   /* the same, for the journal */
    const uint64_t *at;
    uint64_t *per;       /* FP_PER_SLOTS words: 40 bits of the key's hash, 24 of the count */
    uint64_t left;       /* atomic: firings left when there is a count and no per */
    uint64_t seen;       /* atomic: hits that have passed the filters */
    bool plain;          /* no filter, window, ttl, per */
    bool filters_follow; /* a later term counts what passes its filters */
};

/* name@file:line */
struct fp_location
{
    const char *file;
    size_t file_len; /* 0: anywhere */
    uint32_t line;   /* 0: anywhere in the file */
};

struct fp_program
{
    struct fp_retired retired; /* first */

    /* For the short cut of eval.c. */
    bool simple;                 /* one plain term, at every site of the name */
    struct rguard_fp_hit answer; /* of a simple program that does nothing else, or NONE */

    uint32_t nterms;
    uint32_t nsteps;
    struct fp_armed_term *terms;
    const struct fp_step *steps;
    const struct fp_filter *filters;
    const char **texts; /* per step: without escapes, interned; NULL when it has none */
    const char *source; /* what the offsets count from */
    const char *text;   /* as it is shown */
    struct fp_location location;

    /* Set when it is published. */
    uint64_t arming; /* which arming of the point it is */
    int64_t armed_ns;
    int64_t expires_ns; /* INT64_MAX: never */

    /* What hits change: all atomic, on a cache line of their own. */
    _Alignas(64) uint64_t ordinal; /* hits so far */
    uint64_t fired;
    uintptr_t owner;   /* who may count without locked instructions; hazard.c */
    uint64_t paused;   /* pauses that began */
    uint64_t released; /* pauses that ended */
    uint64_t gate;     /* threads in pause << 32 | permits to leave it */
    uint32_t wakeups;  /* futex: changes when revoked or permits are given */
    uint32_t revoked;  /* 1 once another program took over */
};

struct fp_source
{
    const char *text; /* @len bytes that the spec's offsets count from; copied */
    size_t len;
    bool canonical; /* shown in the canonical spelling: as written it is more than one line */
    struct fp_location location;
};

/* One block, for free(); NULL when memory is short. Under the registry's lock. */
struct fp_program *rguard__fp_program_new(const struct fp_spec *spec, const struct fp_source *from,
                                          const struct fp_seed *seed, uint64_t name_hash);

bool rguard__fp_site_at(const struct rguard_fp_site *site, const struct fp_location *location);
bool rguard__fp_site_can(const struct rguard_fp_site *site, const struct fp_step *step);

uint64_t rguard__fp_hash(const char *name, size_t len); /* FNV-1a 64 */

#endif
