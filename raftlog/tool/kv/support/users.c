/* SPDX-License-Identifier: Apache-2.0 */

/* The users file: blank lines, comments after #, and for each user
 *
 *     NAME  read|write|operate  pbkdf2-sha256  ROUNDS  SALT  HASH         the last two in hex
 *
 * A file is taken whole or not at all. @source RFC 8018 (PBKDF2), by OpenSSL */

#include "users.h"
#include "log.h"

#include "guard/support/words.h"
#include "raftlog/main/address.h"

#include <ctype.h>
#include <errno.h>
#include <openssl/evp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#define SCHEME   "pbkdf2-sha256"
#define BOM      "\xef\xbb\xbf"
#define LINE_CAP 1024
#define FIELDS   6

/* Reads a line, without its line end and without a byte order mark. Returns NULL, or what is
 * wrong. */
static const char *read_line(FILE *file, char line[LINE_CAP])
{
    size_t len = 0;
    for (int c = getc(file); c != EOF && c != '\n'; c = getc(file)) {
        if (c == '\0' || len == LINE_CAP - 1) {
            return c == '\0' ? "not text; save it as UTF-8" : "the line is too long";
        }
        line[len++] = (char)c;
    }
    len -= len > 0 && line[len - 1] == '\r' ? 1 : 0;
    line[len] = '\0';
    if (strncmp(line, BOM, strlen(BOM)) == 0) {
        memmove(line, line + strlen(BOM), len + 1 - strlen(BOM));
    }
    return ferror(file) ? strerror(errno) : NULL;
}

static bool from_hex(const char *text, uint8_t *out, size_t len)
{
    return strlen(text) == 2 * len && strspn(text, "0123456789abcdefABCDEF") == 2 * len &&
           OPENSSL_hexstr2buf_ex(out, len, NULL, text, '\0') == 1;
}

static const char *take_line(char *line, struct kv_users *users)
{
    char *field[FIELDS + 1], *save = NULL;
    struct kv_user user;
    uint64_t rounds = 0;
    const char *cr = strchr(line, '\r');
    /* A comment would swallow the following lines. */
    if (cr != NULL && cr[strspn(cr, " \t\r")] != '\0') {
        return "lines must end with LF or CRLF";
    }
    line[strcspn(line, "#")] = '\0';
    for (int i = 0; i <= FIELDS; i++) {
        field[i] = strtok_r(i == 0 ? line : NULL, " \t\r", &save);
    }
    if (field[0] == NULL) {
        return NULL;
    }
    if (field[FIELDS - 1] == NULL || field[FIELDS] != NULL || strcmp(field[2], SCHEME) != 0) {
        return "not a line that 'rguard-kv user' makes";
    }
    const char *wrong = kv_user_init(&user, field[0], field[1]);
    if (wrong != NULL) {
        return wrong;
    }
    if (!decimal_parse(field[3], 1000, 10000000, &rounds)) {
        return "not 1000 to 10000000 rounds";
    }
    if (!from_hex(field[4], user.salt, sizeof user.salt) ||
        !from_hex(field[5], user.hash, sizeof user.hash)) {
        return "the salt or the hash is damaged";
    }
    if (kv_users_find(users, user.name, strlen(user.name)) != NULL) {
        return "this name is there twice";
    }
    if (users->n == KV_MAX_USERS) {
        return "more than 256 users";
    }
    user.rounds = (unsigned)rounds;
    users->all[users->n++] = user;
    return NULL;
}

const char *kv_users_read(FILE *file, struct kv_users *users, unsigned *line_number)
{
    char line[LINE_CAP];
    const char *wrong = NULL;
    users->n = 0;
    for (*line_number = 0; wrong == NULL && !feof(file); ++*line_number) {
        wrong = read_line(file, line);
        wrong = wrong != NULL ? wrong : take_line(line, users);
    }
    return wrong == NULL && users->n == 0 ? "no users" : wrong;
}

struct kv_users *kv_users_load(const char *path, char *errmsg, size_t cap)
{
    struct stat st;
    unsigned line = 0;
    if (stat(path, &st) == 0 && (!S_ISREG(st.st_mode) || (st.st_mode & S_IWOTH) != 0)) {
        snprintf(errmsg, cap, "%s: %s", path,
                 S_ISREG(st.st_mode) ? "everybody may write it (chmod 600)" : "not a file");
        return NULL;
    }
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        snprintf(errmsg, cap, "%s: %s", path, strerror(errno));
        return NULL;
    }
    struct kv_users *users = malloc(sizeof *users);
    const char *wrong = users != NULL ? kv_users_read(file, users, &line) : "out of memory";
    fclose(file);
    if (wrong != NULL) {
        snprintf(errmsg, cap, "%s:%u: %s", path, line, wrong);
        free(users);
        return NULL;
    }
    return users;
}

struct kv_user *kv_users_find(struct kv_users *users, const char *name, size_t len)
{
    for (struct kv_user *user = users->all; user < users->all + users->n; user++) {
        if (strlen(user->name) == len && memcmp(user->name, name, len) == 0) {
            return user;
        }
    }
    return NULL;
}

struct kv_user *kv_users_same(struct kv_users *users, const struct kv_user *user)
{
    struct kv_user *now = kv_users_find(users, user->name, strlen(user->name));
    bool same = now != NULL && now->right == user->right &&
                memcmp(now->hash, user->hash, sizeof now->hash) == 0;
    return same ? now : NULL;
}

/* ---- one user -------------------------------------------------------------------------------- */

const char *kv_right_name(enum kv_right right)
{
    static const char *const names[] = {"nothing", "read", "write", "operate"};
    return names[right];
}

const char *kv_user_init(struct kv_user *user, const char *name, const char *right)
{
    size_t len = 0;
    while (name[len] != '\0' &&
           (isalnum((unsigned char)name[len]) || strchr("._-@", name[len]) != NULL)) {
        len++;
    }
    if (len == 0 || len > KV_MAX_NAME || name[len] != '\0') {
        return "a name has 1 to 64 letters, digits and . _ - @";
    }
    for (enum kv_right r = KV_MAY_READ; r <= KV_MAY_OPERATE; r++) {
        if (rguard__choice(right, kv_right_name(r)) == 0) {
            *user = (struct kv_user){.right = r, .rounds = KV_ROUNDS};
            memcpy(user->name, name, len);
            return NULL;
        }
    }
    return "a user may read, write or operate";
}

const char *kv_password_read(FILE *file, struct kv_password *password)
{
    char line[LINE_CAP];
    const char *wrong = read_line(file, line);
    if (wrong != NULL) {
        return wrong;
    }
    if (line[0] == '\0' || strlen(line) > KV_MAX_PASSWORD) {
        return "the first line must be a password of 1 to 512 bytes";
    }
    password->len = strlen(line);
    memcpy(password->text, line, password->len + 1);
    return NULL;
}

void kv_password_warn(const struct kv_password *password, const char *from)
{
    if (isblank((unsigned char)password->text[password->len - 1])) {
        log_plain("%s:1: the blank at the end is part of the password", from);
    }
}

bool kv_user_hash(const struct kv_user *user, const struct kv_password *password, unsigned rounds,
                  uint8_t out[KV_HASH_BYTES])
{
    return PKCS5_PBKDF2_HMAC(password->text, (int)password->len, user->salt, sizeof user->salt,
                             (int)rounds, EVP_sha256(), KV_HASH_BYTES, out) == 1;
}

static void print_hex(const uint8_t *bytes, size_t len, char end, FILE *file)
{
    for (size_t i = 0; i < len; i++) {
        fprintf(file, "%02x", bytes[i]);
    }
    fputc(end, file);
}

void kv_user_print(const struct kv_user *user, FILE *file)
{
    fprintf(file, "%s %s " SCHEME " %u ", user->name, kv_right_name(user->right), user->rounds);
    print_hex(user->salt, sizeof user->salt, ' ', file);
    print_hex(user->hash, sizeof user->hash, '\n', file);
}
