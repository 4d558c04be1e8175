/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_PROGRAM_H
#define RGUARD_FP_PROGRAM_H

/* An armed program, in the form that hits evaluate. Once it is published, only its counters change;
 * arming a name again builds a new one. */
#include "failpoints/sites/sites.h"
#include "guard/support/hash.h"

/* This header starts every object whose freeing is put off until no thread uses it: a program, an
 * order or a callback. A single free() releases any of them. */
struct fp_retired
{
    struct fp_retired *next;
    /* True if the object is a struct fp_program, whose counters must be saved before it is
     * freed. */
    bool program;
};

/* As fp_armed_term.chance, this value stands for a probability of 100 %. */
#define FP_CERTAIN (1ull << 63)
/* A term with @per(key) remembers the counts of this many values, in sets of four. */
#define FP_PER_SLOTS 256u

/* This is a term, one of the alternatives that "->" separates in a program, together with the state
 * that its evaluation needs. */
struct fp_armed_term
{
    struct fp_term term;
    /* The term fires if a 63-bit random draw is below this. */
    uint64_t chance;
    /* The term's random draws are hashes of this key, which derives from the seed, the node's name
     * and the failpoint's name. */
    uint64_t key;
    /* The seed is kept for the journal. */
    uint64_t seed;
    /* This is the sorted list of the hits in @at(...). */
    const uint64_t *at;
    /* With @per(key), each of these FP_PER_SLOTS words has 40 bits of a value's hash and a 24-bit
     * count. */
    uint64_t *per;
    /* This atomic counter is the number of firings left, for a term with a count and without
     * @per. It is `own_left`, unless it is carried over restarts. */
    uint64_t *left, own_left;
    /* This atomic counter is the number of hits that have passed the term's filters. */
    uint64_t seen;
    /* True if the term has no condition but a probability and a count. */
    bool plain;
    /* True if a later term has filters, and so must count the hit even if this term fires on it. */
    bool filters_follow;
};

/* A location restricts a program to some sites of its name, as in name@file:line. */
struct fp_location
{
    const char *file;
    /* This is 0 if the program is for sites in any file. */
    size_t file_len;
    /* This is 0 if the program is for sites on any line. */
    uint32_t line;
};

struct fp_program
{
    /* This link in the list of replaced objects comes first, so that freeing it frees the whole
     * program. */
    struct fp_retired retired;

    /* True if the program is a single term, with no condition but a probability and a count, for
     * all sites of the name. eval.c has a fast path for it. */
    bool simple;
    /* If the program is `simple`, has no count, and only hands the site a value or an errno, this
     * is that result. Otherwise its action is RGUARD_FP_NONE. */
    struct rguard_fp_hit answer;

    uint32_t nterms;
    uint32_t nsteps;
    struct fp_armed_term *terms;
    const struct fp_step *steps;
    const struct fp_filter *filters;
    /* For each step, this is its text argument with escapes resolved, or NULL if it has none. The
     * strings are never freed. */
    const char **texts;
    /* This is the program's text, from which the offsets in its steps and filters count. */
    const char *source;
    /* This is the program's text as listings show it. */
    const char *text;
    struct fp_location location;

    /* This counts how often the failpoint had been armed, from 1, when this program was installed.
     * It and the next two fields are set at that moment. */
    uint64_t arming;
    int64_t armed_ns;
    /* The last @ttl of the program's terms ends at this time, in ns on CLOCK_MONOTONIC. INT64_MAX
     * means never. */
    int64_t expires_ns;

    /* This counts the hits so far. Hits change the fields from here on, so all are atomic and have
     * a cache line of their own. */
    alignas(64) uint64_t ordinal;
    uint64_t fired;
    /* This is the hazard slot of the thread that alone updates the counters, without locked
     * instructions (hazard.c). It is 0 before the first hit, and FP_SHARED once all threads update
     * them atomically. */
    uintptr_t owner;
    /* These count the pauses that have begun and that have ended. */
    uint64_t paused;
    uint64_t released;
    /* The high half counts the paused threads, and the low half the permits for them to
     * continue. */
    uint64_t gate;
    /* This futex word changes when the program is replaced or disarmed, or when paused threads are
     * released. */
    uint32_t wakeups;
    /* This is 1 once the program has been replaced or disarmed. */
    uint32_t revoked;
};

/* This is the text that a program is built from. */
struct fp_source
{
    /* The offsets of the spec count from these `len` bytes, which the program copies. */
    const char *text;
    size_t len;
    /* True if the text has newlines or comments, so that listings show the canonical spelling. */
    bool canonical;
    struct fp_location location;
};

/* Builds a program as one block that free() releases. Returns NULL if memory is short. The caller
 * holds the registry's lock. */
struct fp_program *rguard__fp_program_new(const struct fp_spec *spec, const struct fp_source *from,
                                          const struct fp_seed *seed, uint64_t name_hash);

/* Makes the counts of @p, which is not yet published, go on over restarts in place. Returns false if
 * there is no room for all of them. The caller holds the registry's lock. */
bool rguard__fp_program_carry(struct fp_program *p, uint64_t name_hash);

/* Returns true if @site is at @location. The file name must be whole trailing components of the
 * site's path. */
bool rguard__fp_site_at(const struct rguard_fp_site *site, const struct fp_location *location);

/* Returns true if @site supports the action of @step. */
bool rguard__fp_site_can(const struct rguard_fp_site *site, const struct fp_step *step);

/* Returns the 64-bit FNV-1a hash of a name. */
uint64_t rguard__fp_hash(const char *name, size_t len);

#endif
