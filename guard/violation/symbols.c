/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the names of functions in the symbol tables of their ELF files. dladdr(3) will not do: it
 * knows only exported functions, and takes the loader's lock. Also unwinds the stack, in a child
 * process, because the unwinder faults on a stack that is smashed.
 *
 * Invariant: nothing here allocates, and every offset read from a file is checked against its size.
 *
 * @source elf(5). */
#include "guard/violation/crash.h"

#include "guard/support/proc.h"
#include "guard/violation/child.h"
#include "guard/violation/stack.h"
#include "guard/violation/text.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <link.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>
#include <unwind.h>

#define MAX_NAMES 6u
/* The unwinder may wait for a lock that the thread which faulted holds. */
#define UNWIND_SECONDS 1

/* ---- in a file ------------------------------------------------------------------------------- */

static bool within(size_t len, uint64_t at, uint64_t bytes)
{
    return at <= len && bytes <= len - at;
}

/* Reads the header of section @i, or returns false if there is none. A section that reaches beyond
 * the file is treated as empty. */
static bool section(const char *file, size_t len, uint64_t i, Elf64_Shdr *out)
{
    Elf64_Ehdr head;
    memcpy(&head, file, sizeof head);
    if (i >= head.e_shnum || !within(len, head.e_shoff, (i + 1) * sizeof *out)) {
        return false;
    }
    memcpy(out, file + head.e_shoff + i * sizeof *out, sizeof *out);
    out->sh_size = within(len, out->sh_offset, out->sh_size) ? out->sh_size : 0;
    return true;
}

static const char *in_table(const char *file, size_t len, const Elf64_Shdr *table, uint64_t offset)
{
    Elf64_Shdr names;
    Elf64_Sym s;
    /* A table of names that ends with NUL keeps every name inside the file. */
    if (!section(file, len, table->sh_link, &names) || names.sh_size == 0 ||
        file[names.sh_offset + names.sh_size - 1] != '\0') {
        return NULL;
    }
    for (uint64_t i = 0; i < table->sh_size / sizeof s; i++) {
        memcpy(&s, file + table->sh_offset + i * sizeof s, sizeof s);
        if (ELF64_ST_TYPE(s.st_info) == STT_FUNC && offset - s.st_value < s.st_size &&
            s.st_name < names.sh_size) {
            return file + names.sh_offset + s.st_name;
        }
    }
    return NULL;
}

const char *rguard__elf_function(const void *file, size_t len, uint64_t offset)
{
    const char *name = NULL;
    Elf64_Shdr table;
    if (len < sizeof(Elf64_Ehdr) || memcmp(file, ELFMAG, SELFMAG) != 0) {
        return NULL;
    }
    for (uint64_t i = 0; name == NULL && section(file, len, i, &table); i++) {
        if (table.sh_type == SHT_SYMTAB || table.sh_type == SHT_DYNSYM) {
            name = in_table(file, len, &table, offset);
        }
    }
    return name;
}

/* ---- in the process -------------------------------------------------------------------------- */

static const struct link_map *object_at(uint64_t pc)
{
    struct dl_find_object found;
    return _dl_find_object((void *)(uintptr_t)pc, &found) == 0 ? found.dlfo_link_map : NULL;
}

bool rguard__object_open(uint64_t address, struct rguard__object *out)
{
    const struct link_map *object = object_at(address);
    if (object == NULL) {
        return false;
    }
    *out = (struct rguard__object){object->l_name, object->l_addr, NULL, 0};
    const char *path = out->path[0] != '\0' ? out->path : rguard__program_file();
    const long fd = RGUARD__SYSCALL(SYS_openat, AT_FDCWD, path, O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        const long len = RGUARD__SYSCALL(SYS_lseek, fd, 0, SEEK_END);
        const long file = RGUARD__SYSCALL(SYS_mmap, NULL, len, PROT_READ, MAP_PRIVATE, fd);
        RGUARD__SYSCALL(SYS_close, fd);
        out->file = file > 0 ? (const void *)file : NULL;
        out->len = file > 0 ? (size_t)len : 0;
    }
    return true;
}

void rguard__object_close(const struct rguard__object *object)
{
    if (object->file != NULL) {
        RGUARD__SYSCALL(SYS_munmap, object->file, object->len);
    }
}

/* ---- stacks ---------------------------------------------------------------------------------- */

/* A return address may lie just past its function or its line, so the byte before it is kept. */
void rguard__stack_from(struct rguard__stack *out, const uint64_t *frames, uint32_t n, bool exact)
{
    for (out->n = 0; out->n < n && out->n < RGUARD__STACK_FRAMES; out->n++) {
        out->at[out->n] = frames[out->n] - (out->n > 0 || !exact);
    }
}

struct unwinding
{
    uint64_t from;
    struct rguard__stack stack;
};

static _Unwind_Reason_Code add_frame(struct _Unwind_Context *context, void *unwinding)
{
    struct unwinding *u = unwinding;
    int exact = 0;
    const uint64_t pc = _Unwind_GetIPInfo(context, &exact);
    /* The frames before `from` are those of the report itself. */
    if (pc != 0 && (u->stack.n > 0 || pc == u->from)) {
        u->stack.at[u->stack.n++] = pc - (exact == 0);
    }
    return u->stack.n < RGUARD__STACK_FRAMES ? _URC_NO_REASON : _URC_END_OF_STACK;
}

static void unwind(void *unwinding)
{
    (void)_Unwind_Backtrace(add_frame, unwinding);
}

/* The child runs on this thread's stack, and so finds this thread's frames above its own. */
void rguard__stack_unwind(struct rguard__stack *out, uint64_t pc)
{
    struct unwinding u = {.from = pc};
    (void)rguard__child_run(&(struct rguard__child){unwind, &u, UNWIND_SECONDS});
    if (u.stack.n > 1) {
        out->n = u.stack.n;
        memcpy(out->at, u.stack.at, sizeof out->at);
    }
}

/* ---- a line of names ------------------------------------------------------------------------- */

static void put_names(const struct rguard__stack *stack, char out[RGUARD__SYMBOLS_BYTES])
{
    struct rguard__text t = {out, RGUARD__SYMBOLS_BYTES, 0};
    struct rguard__object o;
    for (uint32_t i = 0, named = 0; i < stack->n && named < MAX_NAMES; i++) {
        if (rguard__object_open(stack->at[i], &o)) {
            const char *name = rguard__elf_function(o.file, o.len, stack->at[i] - o.bias);
            if (name != NULL) {
                rguard__put(&t, "%s", named++ > 0 ? " < " : "");
                rguard__put_demangled(&t, name);
            }
            rguard__object_close(&o);
        }
    }
    if (t.len == 0) {
        rguard__put(&t, RGUARD__NO_SYMBOLS);
    }
}

void rguard__symbolize(const uint64_t *frames, uint32_t n, char out[RGUARD__SYMBOLS_BYTES])
{
    struct rguard__stack stack;
    rguard__stack_from(&stack, frames, n, true);
    put_names(&stack, out);
}

/* Debian's libraries have no frame pointers, so only the unwinder can find the caller of memcpy()
 * or abort(). */
void rguard__symbolize_fault(const struct rguard_violation *v, char out[RGUARD__SYMBOLS_BYTES])
{
    struct rguard__stack stack;
    rguard__stack_from(&stack, v->frames, v->n_frames, true);
    rguard__stack_unwind(&stack, v->pc);
    put_names(&stack, out);
}
