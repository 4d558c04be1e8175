/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_USERS_H
#define KV_USERS_H

#include <stdint.h>
#include <stdio.h>

/* Who may use the client port: the users file, and the hashes of passwords. */

#define KV_MAX_USERS    256
#define KV_MAX_NAME     64
#define KV_MAX_PASSWORD 512
#define KV_HASH_BYTES   32
#define KV_ROUNDS       600000u

/* The rights of a user. Each includes those before it. */
enum kv_right { KV_MAY_NOTHING, KV_MAY_READ, KV_MAY_WRITE, KV_MAY_OPERATE };

struct kv_user
{
    char name[KV_MAX_NAME + 1];
    enum kv_right right;
    unsigned rounds;
    uint8_t salt[16], hash[KV_HASH_BYTES];
    bool proven; /* True if the right password has been given since the file was read. */
    /* If proven, this is the password's hash after one round, for a quick check. It is never
     * written to disk. */
    uint8_t proof[KV_HASH_BYTES];
};

struct kv_users
{
    unsigned n;
    struct kv_user all[KV_MAX_USERS];
};

struct kv_password
{
    size_t len;
    char text[KV_MAX_PASSWORD + 1];
};

/* Reads the users file, which must have at least one user. Returns a list for free(), or NULL with
 * the reason in @errmsg. */
struct kv_users *kv_users_load(const char *path, char *errmsg, size_t cap);

/* Parses an open users file. Returns NULL, or a text that says what is wrong at *@line_number. */
const char *kv_users_read(FILE *file, struct kv_users *users, unsigned *line_number);

/* Sets up @user with a @name and a @right, but no password. Returns NULL, or what is wrong. */
const char *kv_user_init(struct kv_user *user, const char *name, const char *right);

/* Reads a password from the first line of @file. Returns NULL, or what is wrong. */
const char *kv_password_read(FILE *file, struct kv_password *password);

/* Prints a warning if the password ends with a blank, which is easy to overlook. */
void kv_password_warn(const struct kv_password *password, const char *from);

/* Returns the user called @name, or NULL. */
struct kv_user *kv_users_find(struct kv_users *users, const char *name, size_t len);

/* Returns the user with the same name, right and hash as @user, or NULL. */
struct kv_user *kv_users_same(struct kv_users *users, const struct kv_user *user);

/* Hashes @password with the salt of @user, and returns whether that worked. KV_ROUNDS take a good
 * part of a second. Any thread may call it. */
bool kv_user_hash(const struct kv_user *user, const struct kv_password *password, unsigned rounds,
                  uint8_t out[KV_HASH_BYTES]);

/* Prints the line of the users file for @user. */
void kv_user_print(const struct kv_user *user, FILE *file);
const char *kv_right_name(enum kv_right right);

#endif
