/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_STATS_H
#define CV_STATS_H

#include <stddef.h>
#include <stdint.h>

/* Samples and their quantiles. Quantiles are nearest-rank, so every figure that is printed was
 * really measured. */

/* p99 is NaN below this many samples, where it would be little more than the maximum. */
#define CV_P99_SAMPLES 1000

/* Holds samples in a growing array, in the order in which they were measured. */
struct cv_samples
{
    double *v;
    size_t n, cap;
};

/* Gives the quantiles of @n samples. One that cannot be given is NaN. */
struct cv_summary
{
    size_t n;
    double min, p50, p95, p99, max;
};

/* Appends the sample @ms to @s. */
void cv_samples_add(struct cv_samples *s, double ms);
/* Frees the samples and leaves @s empty. */
void cv_samples_free(struct cv_samples *s);
/* Returns the quantiles of @s. Each call sorts a copy of the samples. */
struct cv_summary cv_summarise(const struct cv_samples *s);

/* Returns the nearest-rank quantile @q of @n sorted values, or NaN if @n is 0. */
double cv_quantile(const double *sorted, size_t n, double q);

/* Returns a sorted copy of the samples, which the caller frees, or NULL if there are none. */
double *cv_sorted(const struct cv_samples *s);

/* Returns the next random number of the splitmix64 stream whose seed *@state began as. */
uint64_t cv_random(uint64_t *state);

#endif
