/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-status --collect prints what docs/operate/troubleshooting.md asks for, as one JSON object.
 *
 * Invariant: it reads no bundle and no snapshot, and prints nothing of a key or of a command's bytes. */
#include "raftlog/tool/status/history.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <spawn.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

static json_object *failure(const char *why)
{
    return JSON_OBJECT({"error", json_text(why)});
}

/* Returns the path of the tool @name if that lies beside this program, and otherwise @name. */
static const char *find_tool(const char *name, char path[PATH_MAX])
{
    const ssize_t len = readlink("/proc/self/exe", path, PATH_MAX - strlen(name) - 1);
    char *slash = len > 0 ? memrchr(path, '/', (size_t)len) : NULL;
    if (slash != NULL) {
        strcpy(slash + 1, name);
    }
    return slash != NULL && access(path, X_OK) == 0 ? path : name;
}

/* Runs another tool of raftguard, and returns the JSON that it prints. */
static json_object *output_of(const char *const argv[])
{
    char path[PATH_MAX];
    posix_spawn_file_actions_t actions;
    int ends[2];
    pid_t pid;
    if (pipe2(ends, O_CLOEXEC) != 0) {
        return failure(strerror(errno));
    }
    posix_spawn_file_actions_init(&actions);
    int rv = posix_spawn_file_actions_adddup2(&actions, ends[1], STDOUT_FILENO);
    rv = rv != 0 ? rv
                 : posix_spawnp(&pid, find_tool(argv[0], path), &actions, NULL,
                                (char **)(uintptr_t)argv, environ);
    posix_spawn_file_actions_destroy(&actions);
    close(ends[1]);
    json_object *output = rv == 0 ? json_object_from_fd(ends[0]) : failure(strerror(rv));
    close(ends[0]);
    if (rv == 0) {
        (void)waitpid(pid, NULL, 0);
    }
    return output != NULL ? output : failure("the tool has printed no JSON");
}

static json_object *status_of(const struct st_options *o, const struct st_history *h)
{
    char *text = NULL;
    size_t len;
    FILE *to = h->has_diagnosis ? open_memstream(&text, &len) : NULL;
    if (to == NULL) {
        return NULL;
    }
    st_print_json(to, o, &h->diagnosis);
    json_object *status = fclose(to) == 0 ? json_tokener_parse(text) : NULL;
    free(text);
    return status;
}

/* A multi-Raft host has its log in a folder. An absolute path cannot be taken for an option. */
static json_object *verify(const char *dir)
{
    char path[PATH_MAX], meta[PATH_MAX + 16];
    if (realpath(dir, path) == NULL) {
        return failure(strerror(errno));
    }
    snprintf(meta, sizeof meta, "%s/" RGUARD_FOLDER_LOG "/" RGUARD_FILE_META, path);
    const bool is_host = access(meta, F_OK) == 0;
    *strrchr(meta, '/') = '\0';
    return output_of(
        (const char *[]){"rguard-wal", "verify", is_host ? meta : path, "--json", NULL});
}

void st_collect(FILE *to, const struct st_options *o, const struct st_history *h)
{
    json_object *options = json_array(), *logs = json_array();
    for (const struct st_source *s = h->sources; s < h->sources + h->n_sources; s++) {
        if (s->is_directory) {
            json_append(
                logs, JSON_OBJECT({"directory", json_text(s->name)}, {"verify", verify(s->name)}));
        } else if (s->options[0] != '\0') {
            json_append(options, JSON_OBJECT({"member", json_uint(s->member)},
                                             {"options", json_text(s->options)}));
        }
    }
    json_print(to,
               JSON_OBJECT({"release", json_text(rguard_version())},
                           {"doctor", output_of((const char *[]){"rguard-doctor", "--json", NULL})},
                           {"status", status_of(o, h)}, {"options", options}, {"logs", logs},
                           {"history", st_history_json(h)}),
               JSON_INDENTED);
}
