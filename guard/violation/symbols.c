/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the names of functions in the symbol tables of their ELF files. dladdr(3) will not do: it
 * knows only exported functions, and takes the loader's lock.
 *
 * Invariant: nothing here allocates, and every offset read from a file is checked against its size.
 *
 * @source elf(5). */
#include "guard/violation/crash.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <link.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
#include <unwind.h>

#define MAX_NAMES 6u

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

static void append(char out[RGUARD__SYMBOLS_BYTES], const char *text)
{
    size_t at = strlen(out);
    for (; *text != '\0' && at < RGUARD__SYMBOLS_BYTES - 1; text++) {
        out[at++] = *text;
    }
    out[at] = '\0';
}

static bool append_name(char out[RGUARD__SYMBOLS_BYTES], uint64_t pc)
{
    const struct link_map *object = object_at(pc);
    if (object == NULL) {
        return false;
    }
    int fd =
        open(object->l_name[0] != '\0' ? object->l_name : "/proc/self/exe", O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return false;
    }
    const size_t len = (size_t)lseek(fd, 0, SEEK_END);
    void *file = mmap(NULL, len, PROT_READ, MAP_PRIVATE, fd, 0);
    close(fd);
    if (file == MAP_FAILED) {
        return false;
    }
    const char *name = rguard__elf_function(file, len, pc - object->l_addr);
    if (name != NULL) {
        append(out, out[0] != '\0' ? " < " : "");
        append(out, name);
    }
    munmap(file, len);
    return name != NULL;
}

void rguard__symbolize(const uint64_t *frames, uint32_t n, char out[RGUARD__SYMBOLS_BYTES])
{
    out[0] = '\0';
    for (uint32_t i = 0, named = 0; i < n && named < MAX_NAMES; i++) {
        /* A return address may lie just past its function, so look up the byte before it. */
        named += append_name(out, frames[i] - (i > 0));
    }
    append(out, out[0] != '\0' ? "" : "code without symbols");
}

static _Unwind_Reason_Code add_frame(struct _Unwind_Context *context, void *user)
{
    struct rguard_violation *v = user;
    const uint64_t pc = _Unwind_GetIP(context);
    if (v->n_frames > 0 || pc == v->pc) {
        v->frames[v->n_frames++] = pc;
    }
    return v->n_frames < RGUARD_VIOLATION_FRAMES ? _URC_NO_REASON : _URC_END_OF_STACK;
}

/* Debian's libraries have no frame pointers, so only the unwinder can find the caller of memcpy()
 * or abort(). It may itself fault on a smashed stack. It therefore runs after the crash record is
 * written, and only for a fault inside a shared library. */
void rguard__symbolize_fault(const struct rguard_violation *v, char out[RGUARD__SYMBOLS_BYTES])
{
    const struct link_map *object = object_at(v->pc);
    struct rguard_violation unwound = {.pc = v->pc};
    if (object != NULL && object->l_name[0] != '\0') {
        (void)_Unwind_Backtrace(add_frame, &unwound);
    }
    const struct rguard_violation *best = unwound.n_frames > 1 ? &unwound : v;
    rguard__symbolize(best->frames, best->n_frames, out);
}
