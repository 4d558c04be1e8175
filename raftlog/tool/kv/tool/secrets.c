/* SPDX-License-Identifier: Apache-2.0 */

/* rguard-kv user makes a line of the users file. The password is never an argument,
 * where every process could read it. */

#include "raftlog/tool/kv/support/options.h"
#include "raftlog/tool/kv/support/users.h"
#include "tools.h"

#include <errno.h>
#include <openssl/rand.h>
#include <openssl/ui.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int show_usage(int argc, char **argv, const char *usage)
{
    bool asked = argc == 2 && (strcmp(argv[1], "-h") == 0 || strcmp(argv[1], "--help") == 0);
    fprintf(asked ? stdout : stderr, "usage: rguard-kv %s\n", usage);
    return asked ? EXIT_SUCCESS : EXIT_USAGE;
}

static const char *ask_twice(struct kv_password *password)
{
    if (UI_UTIL_read_pw_string(password->text, sizeof password->text - 1, "Password: ", 1) != 0) {
        return "not the same password twice";
    }
    password->len = strlen(password->text);
    return password->len > 0 ? NULL : "the password is empty";
}

int kv_tool_user(int argc, char **argv)
{
    struct kv_user user;
    struct kv_password password;
    if (argc != 3) {
        return show_usage(argc, argv,
                          "user NAME read|write|operate\n"
                          "Reads a password from standard input, and prints a line for --users.");
    }
    const char *wrong = kv_user_init(&user, argv[1], argv[2]);
    if (wrong != NULL) {
        return log_complain(EXIT_USAGE, "user", wrong);
    }
    wrong = isatty(STDIN_FILENO) ? ask_twice(&password) : kv_password_read(stdin, &password);
    if (wrong != NULL) {
        return log_complain(EXIT_FAILURE, "standard input", wrong);
    }
    kv_password_warn(&password, "standard input");
    if (RAND_bytes(user.salt, sizeof user.salt) != 1 ||
        !kv_user_hash(&user, &password, user.rounds, user.hash)) {
        return log_complain(EXIT_FAILURE, "user", "OpenSSL cannot make the hash");
    }
    kv_user_print(&user, stdout);
    return EXIT_SUCCESS;
}
