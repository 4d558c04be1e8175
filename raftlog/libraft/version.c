/* SPDX-License-Identifier: Apache-2.0 */
/* Checks that the loaded libraft is the version that this was built for. This module reads and
 * writes libraft's structs, so with another layout it would corrupt memory.
 *
 * No version exports its number, and several share a soname. They are told apart by the newest
 * function that they have. */
#include "raftlog/libraft/libraft.h"

#include <dlfcn.h>
#include <string.h>

static const struct
{
    const char *function, *version;
} newest_first[] = {
    {"raft_match_index", "0.22"},
    {"raft_step", "cowsql's 0.17 to 0.21"},
    {"raft_voter_contacts", "0.18.1"},
    {"raft_role", "0.18.0, or cowsql's 0.17"},
    {"raft_fixture_make_unavailable", "0.17"},
    {"raft_heap_get", "0.16"},
};

static bool find(const char *function, Dl_info *where)
{
    const void *address = dlsym(RTLD_DEFAULT, function);
    return address != NULL && dladdr(address, where) != 0;
}

/* Returns the version of @library. A process may have loaded two, so only functions in this one
 * count. */
static const char *version_of(const Dl_info *library)
{
    for (size_t i = 0; i < sizeof newest_first / sizeof *newest_first; i++) {
        Dl_info where;
        if (find(newest_first[i].function, &where) && where.dli_fbase == library->dli_fbase) {
            return newest_first[i].version;
        }
    }
    return "0.15";
}

/* Checks the offsets of two fields, because releases with the same functions can differ too, as
 * 0.22.0 and 0.22.1 do. */
static bool fields_are_in_place(void)
{
    struct raft r[2] = {{0}}; /* The loaded library's struct may be larger. */
    raft_set_snapshot_threshold(r, 1);
    raft_set_max_catch_up_rounds(r, 2);
    return RGUARD_RAFT_THRESHOLD(r) == 1 && r->max_catch_up_rounds == 2;
}

int rguard__libraft_check(char *errmsg, size_t cap)
{
    Dl_info library = {.dli_fname = "the one in this program"};
    const char *loaded = find("raft_digest", &library) ? version_of(&library) : RGUARD_LIBRAFT_NAME;
    const bool same = strncmp(loaded, RGUARD_LIBRAFT_NAME, strlen(loaded)) == 0;
    if (same && fields_are_in_place()) {
        return 0;
    }
    return rguard__fail(errmsg, cap, RGUARD_EUNSUPPORTED,
                        "libraft is not version %s, which this build was made for: %s is %s",
                        RGUARD_LIBRAFT_NAME, library.dli_fname,
                        same ? "a neighbouring release with other structs" : loaded);
}
