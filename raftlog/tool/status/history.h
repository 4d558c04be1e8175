/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-status --history and --collect read the histories of running members and of directories. */
#ifndef RGUARD_RAFTLOG_TOOL_HISTORY_H
#define RGUARD_RAFTLOG_TOOL_HISTORY_H

#include "guard/tool/json.h"
#include "raftlog/tool/status/status.h"
#include "raftlog/trouble/record.h"

/* A history is read from a directory, or from the node at an address. */
struct st_source
{
    const char *name;
    bool is_directory;
    uint64_t member;  /* This is 0 if it is not known. */
    char error[320];  /* This text says why the history is missing, and is empty if it was read. */
    unsigned damaged; /* So many slots of its file could not be read. */
    char options[RGUARD_STATUS_LINE_BYTES];
};

struct st_history
{
    struct st_survey survey, answer;
    struct st_diagnosis diagnosis;
    bool has_diagnosis;
    struct st_source sources[ST_MAX_NODES + RGUARD_MAX_MEMBERS];
    unsigned n_sources;
    /* These are the records of all sources, by time. */
    struct rguard_trouble_record *records;
    size_t n_records;
};

/* Moves the directories among the addresses of @o to the empty @h. Returns false after a complaint. */
bool st_history_take_directories(struct st_options *o, struct st_history *h);
/* Reads all histories, says on standard error which are missing, and returns the exit code. */
int st_history_gather(const struct st_options *o, struct st_history *h);
/* Returns @h as a JSON object. */
json_object *st_history_json(const struct st_history *h);
/* Prints @h in the form that @o asks for. */
void st_history_print(FILE *to, const struct st_options *o, const struct st_history *h);
/* Prints the report of --collect. */
void st_collect(FILE *to, const struct st_options *o, const struct st_history *h);

#endif
