/* SPDX-License-Identifier: Apache-2.0 */
/* Turns the symbol of a C++ or Rust function into its qualified name, without parameters and template
 * arguments, so that several fit into a line. __cxa_demangle() allocates, and only C++ programs have it.
 *
 *     _ZNSt6vectorIiSaIiEE9push_backERKi       std::vector::push_back
 *     _ZN3map5store17h0123456789abcdefE        map::store
 *     _RNvMCs1_3mapNtB2_5Store3put             map::Store::put
 *
 * Invariant: this is signal-safe, and a symbol that is not understood is printed as it is. */
#include "guard/violation/text.h"

#include <string.h>

/* A symbol of Rust may refer to itself, so at most this many of its paths and types are read. */
#define MOST_PATHS 64
#define DIGITS     "0123456789"
#define LOWER      "abcdefghijklmnopqrstuvwxyz"
#define UPPER      "ABCDEFGHIJKLMNOPQRSTUVWXYZ"

struct word
{
    const char *at;
    size_t len;
};

struct parser
{
    /* The symbol begins at `start`, after "_Z" or "_R", and has been read up to `at`. */
    const char *start, *at;
    struct rguard__text out;
    int paths;
};

static bool itanium_name(struct parser *p);
static bool rust_path(struct parser *p, struct word *last);

void rguard__put_demangled(struct rguard__text *t, const char *symbol)
{
    char name[160] = "";
    bool understood = false;
    if (symbol[0] == '_' && (symbol[1] == 'Z' || symbol[1] == 'R')) {
        struct parser p = {symbol + 2, symbol + 2, {name, sizeof name, 0}, 0};
        understood = symbol[1] == 'Z' ? itanium_name(&p) : rust_path(&p, NULL);
    }
    rguard__put(t, "%s", understood && name[0] != '\0' ? name : symbol);
}

/* Skips the next character if it is one of the @set. */
static bool take(struct parser *p, const char *set)
{
    const bool found = strspn(p->at, set) > 0;
    p->at += found;
    return found;
}

/* Reads a length, one of the @separators if it is there, and a word of that length. */
static struct word word(struct parser *p, const char *separators)
{
    size_t len = 0;
    while (take(p, DIGITS) && (len = len * 10 + (size_t)(p->at[-1] - '0')) != 0) {
    }
    (void)take(p, separators);
    const struct word w = {p->at, len < strlen(p->at) ? len : strlen(p->at)};
    p->at += w.len;
    return w;
}

/* Appends a part of the name. Rust's older symbols spell "<a::B as C>" as "_$LT$a..B$u20$as$u20$C$GT$",
 * of which "a::B" is kept. */
static void put_word(struct parser *p, struct word w)
{
    size_t i = w.len > 5 && memcmp(w.at, "_$LT$", 5) == 0 ? 5 : 0;
    if (w.len == 0 || (i == 0 && w.at[1] == '$')) {
        return; /* A closure goes by the name of its function. */
    }
    rguard__put(&p->out, "%s", p->out.len > 0 ? "::" : "");
    for (; i < w.len && w.at[i] != '$'; i++) {
        rguard__put(&p->out, "%.*s", 1, w.at[i] == '.' ? ":" : w.at + i);
    }
}

/* ---- C++, and Rust's older symbols ----------------------------------------------------------- */

/* Skips template arguments, up to the "E" that closes them. */
static void skip_arguments(struct parser *p)
{
    for (int depth = 1; depth > 0 && *p->at != '\0';) {
        if (strspn(p->at, DIGITS) > 0) {
            (void)word(p, "");
        } else if (take(p, "STA")) {
            p->at += strspn(p->at, DIGITS UPPER);
        } else if (take(p, "L")) {
            p->at += strspn(p->at, LOWER DIGITS);
            depth++;
        } else if (take(p, "INXJFZ")) {
            depth++;
        } else {
            depth -= *p->at++ == 'E';
        }
    }
}

static bool itanium_name(struct parser *p)
{
    struct word last = {"", 0};
    p->at += strspn(p->at, "Z");
    const bool nested = take(p, "N");
    p->at += strspn(p->at, "VKRO");
    /* The tags are: S a substitution, which is taken for std, I template arguments, B an ABI tag, C a constructor,
     * D a destructor, a lower-case letter an operator, and L internal linkage. */
    while (nested ? !take(p, "E") : last.len == 0) {
        if (strspn(p->at, DIGITS) > 0) {
            last = word(p, "");
            /* Rust's older symbols end with "h" and a hash of 16 digits. */
            const bool is_hash = last.len == 17 && strspn(last.at, "habcdef" DIGITS) == 17;
            put_word(p, is_hash ? (struct word){"", 0} : last);
        } else if (take(p, "S")) {
            put_word(p, (struct word){"std", 3});
            (void)take(p, LOWER);
        } else if (take(p, "I")) {
            skip_arguments(p);
        } else if (take(p, "B")) {
            (void)word(p, "");
        } else if (take(p, "CD")) {
            rguard__put(&p->out, "::%s%.*s", p->at[-1] == 'D' ? "~" : "", (int)last.len, last.at);
            return true;
        } else if (take(p, LOWER)) {
            put_word(p, (struct word){"operator", 8});
            return true;
        } else if (!take(p, "L")) {
            return false;
        }
    }
    return true;
}

/* ---- Rust's symbols of version 0 ------------------------------------------------------------- */

/* Reads a number in base 62, if the @tag that announces it comes next. */
static size_t number_after(struct parser *p, const char *tag)
{
    size_t n = 0;
    if (!take(p, tag) || take(p, "_")) {
        return 0;
    }
    while (take(p, DIGITS LOWER UPPER)) {
        n = n * 62 + strcspn(DIGITS LOWER UPPER, (char[]){p->at[-1], '\0'});
    }
    return n + take(p, "_");
}

/* Skips a list of types, up to the "E" that closes it. */
static bool skip_types(struct parser *p)
{
    while (!take(p, "E")) {
        if (!rust_path(p, &(struct word){"", 0})) {
            return false;
        }
    }
    return true;
}

/* Reads a path or a type. It is printed if @last is NULL, and otherwise its last word goes there. */
static bool rust_path(struct parser *p, struct word *last)
{
    struct word w = {"", 0};
    bool good = true;
    p->at += strspn(p->at, "RQPOS"); /* These make references, pointers and slices. */
    const char tag = *p->at;
    if (++p->paths > MOST_PATHS) {
        return false;
    }
    /* The tags are: C a crate, N a nested path, M an impl, X an impl of a trait, Y a trait's own definition,
     * I generic arguments, and B a reference to an earlier part of the symbol. */
    if (take(p, "CN")) {
        good = tag == 'C' || (take(p, LOWER UPPER) && rust_path(p, last));
        (void)number_after(p, "s");
        w = word(p, "_");
    } else if (take(p, "MX")) {
        (void)number_after(p, "s");
        good = rust_path(p, last) && rust_path(p, &w) &&
               (tag == 'M' || rust_path(p, &(struct word){"", 0}));
    } else if (take(p, "Y")) {
        return rust_path(p, &w) && rust_path(p, last);
    } else if (take(p, "I")) {
        /* Nothing is read after the outermost path, so its arguments need not be skipped. */
        const bool is_outermost = p->paths == 1;
        return rust_path(p, last) && (is_outermost || skip_types(p));
    } else if (tag == 'B') {
        const size_t offset = number_after(p, "B");
        const char *const next = p->at;
        p->at = offset < (size_t)(next - p->start) ? p->start + offset : "";
        good = rust_path(p, last);
        p->at = next;
        return good;
    } else {
        (void)number_after(p, "KL"); /* These are constants and lifetimes. */
        if (tag == 'K' || tag == 'L') {
            return true;
        }
        /* A lower-case letter is a basic type, and T begins a tuple. */
        return take(p, LOWER) || (take(p, "T") && skip_types(p));
    }
    if (last != NULL) {
        *last = w;
    } else {
        put_word(p, w);
    }
    return good;
}
