/* SPDX-License-Identifier: Apache-2.0 */
/* The file of cluster keys: one or two lines of 64 hexadecimal digits, for its owner's eyes only.
 * Blank lines and those that begin with # say nothing. */
#include "raftlog/net/tls.h"

#include <raftguard/testing.h>

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <openssl/rand.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define MAX_FILE   8192
#define KEY_DIGITS (2 * RGUARD_KEY_BYTES)
#define BOM        "\xef\xbb\xbf"

static int file_error(const char *path, int rv, char *errmsg, size_t cap)
{
    return rguard__fail(errmsg, cap, rv, "key file %s: %s", path, strerror(-rv));
}

/* ---- reading --------------------------------------------------------------------------------- */

static bool decode(const char *digits, uint8_t *key)
{
    for (size_t i = 0; i < RGUARD_KEY_BYTES; i++) {
        int high = OPENSSL_hexchar2int((unsigned char)digits[2 * i]);
        int low = OPENSSL_hexchar2int((unsigned char)digits[2 * i + 1]);
        if (high < 0 || low < 0) {
            return false;
        }
        key[i] = (uint8_t)(high << 4 | low);
    }
    return true;
}

static const char *parse_line(const char *at, const char *end, struct rguard_keys *keys)
{
    if (end - at >= 3 && memcmp(at, BOM, 3) == 0) { /* on any line: files are joined by cat */
        at += 3;
    }
    while (at < end && isspace((unsigned char)*at)) {
        at++;
    }
    while (at < end && isspace((unsigned char)end[-1])) {
        end--;
    }
    if (at == end || *at == '#') {
        return NULL;
    }
    if (keys->n == RGUARD_MAX_KEYS) {
        return "there may be two keys at most";
    }
    if (end - at != KEY_DIGITS || !decode(at, keys->key[keys->n])) {
        return memchr(at, '\0', (size_t)(end - at)) != NULL ? "not text; save it as UTF-8"
                                                            : "a key is 64 hexadecimal digits";
    }
    keys->n++;
    return NULL;
}

const char *rguard__keys_parse(const char *text, size_t len, struct rguard_keys *out,
                               unsigned *line)
{
    const char *end = text + len;
    out->n = 0;
    for (*line = 1; text < end; ++*line) {
        const char *newline = memchr(text, '\n', (size_t)(end - text));
        const char *next = newline != NULL ? newline + 1 : end;
        const char *wrong = parse_line(text, next, out);
        if (wrong != NULL) {
            return wrong;
        }
        text = next;
    }
    return out->n == 0 ? "the file ends without a key" : NULL;
}

static int read_keys(int fd, const char *path, struct rguard_keys *out, char *errmsg, size_t cap)
{
    char text[MAX_FILE];
    struct stat st;
    unsigned line;
    if (fstat(fd, &st) != 0 || !S_ISREG(st.st_mode) || st.st_size > MAX_FILE) {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "key file %s: not a regular file of at most %d bytes", path, MAX_FILE);
    }
    if ((st.st_mode & (S_IRWXG | S_IRWXO)) != 0 && !RGUARD_TEST_OFF("key_mode")) {
        return rguard__fail(errmsg, cap, -EACCES,
                            "key file %s: mode %04o lets others at it; it must be 0600", path,
                            st.st_mode & ALLPERMS);
    }
    ssize_t len = read(fd, text, sizeof text);
    if (len < 0) {
        return file_error(path, -errno, errmsg, cap);
    }
    const char *wrong = rguard__keys_parse(text, (size_t)len, out, &line);
    OPENSSL_cleanse(text, sizeof text);
    if (wrong != NULL) {
        return rguard__fail(errmsg, cap, -EINVAL, "key file %s, line %u: %s", path, line, wrong);
    }
    return 0;
}

int rguard__keys_read(const char *path, struct rguard_keys *out, char *errmsg, size_t cap)
{
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0) {
        return file_error(path, -errno, errmsg, cap);
    }
    int rv = read_keys(fd, path, out, errmsg, cap);
    close(fd);
    return rv;
}

/* ---- making one ------------------------------------------------------------------------------ */

static int write_key(int fd)
{
    uint8_t line[KEY_DIGITS + 1];
    if (RAND_priv_bytes(line, KEY_DIGITS) != 1) {
        return -EIO;
    }
    for (size_t i = 0; i < KEY_DIGITS; i++) {
        line[i] = (uint8_t)("0123456789abcdef"[line[i] % 16]);
    }
    line[KEY_DIGITS] = '\n';
    ssize_t written = write(fd, line, sizeof line);
    OPENSSL_cleanse(line, sizeof line);
    if (written != (ssize_t)sizeof line) {
        return written < 0 ? -errno : -ENOSPC;
    }
    return fsync(fd) == 0 ? 0 : -errno;
}

int rguard_keygen(const char *path, char *errmsg, size_t errmsg_cap)
{
    int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0) {
        return file_error(path, -errno, errmsg, errmsg_cap);
    }
    int rv = write_key(fd);
    close(fd);
    if (rv != 0) {
        unlink(path);
        return file_error(path, rv, errmsg, errmsg_cap);
    }
    return 0;
}
