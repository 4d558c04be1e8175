/* SPDX-License-Identifier: Apache-2.0 */
/* Names code by module and offset. A module's build is the note that the linker writes with
 * --build-id, or else the checksum of its code.
 *
 * @source elf(5), dl_iterate_phdr(3). */
#include "guard/violation/modules.h"

#include "guard/support/hash.h"
#include "guard/support/support.h"

#include <raftguard/crc32c.h>

#include <dlfcn.h>
#include <link.h>

/* A search of the loaded modules is for the one with `address`, or else for the one named in `at`.
 * The callback fills in the other field. */
struct search
{
    enum rguard__module_key key;
    uintptr_t address;
    struct rguard__code_location at;
};

static int find_by_address(struct dl_phdr_info *module, size_t size, void *search);
static int find_by_name(struct dl_phdr_info *module, size_t size, void *search);
static int name_program(struct dl_phdr_info *module, size_t size, void *build);

/* The hash is never 0, which stands for no module. */
static uint64_t hash_of(const void *bytes, size_t len)
{
    return rguard__fnv1a(RGUARD__FNV_BASIS, bytes, len) | 1;
}

struct rguard__code_location rguard__locate_by_path(uintptr_t address)
{
    struct dl_find_object found;
    if (_dl_find_object((void *)address, &found) != 0) {
        return (struct rguard__code_location){0, 0};
    }
    const struct link_map *m = found.dlfo_link_map;
    return (struct rguard__code_location){hash_of(m->l_name, strlen(m->l_name)),
                                          address - m->l_addr};
}

struct rguard__code_location rguard__locate_by_build(uintptr_t address)
{
    struct search s = {.address = address};
    (void)dl_iterate_phdr(find_by_address, &s);
    return s.at;
}

uintptr_t rguard__code_address(struct rguard__code_location at, enum rguard__module_key key)
{
    struct search s = {.key = key, .at = at};
    (void)dl_iterate_phdr(find_by_name, &s);
    return s.address;
}

uint64_t rguard__build_with(uintptr_t address)
{
    uint64_t program = 0;
    (void)dl_iterate_phdr(name_program, &program);
    return rguard__hash_word(rguard__mix64(program), rguard__locate_by_build(address).module) | 1;
}

/* Returns true if the @note with the @name is a build id. A type has a meaning only together with the name. */
static bool is_build_id(const ElfW(Nhdr) * note, const char *name)
{
    return note->n_type == NT_GNU_BUILD_ID && note->n_namesz == 4 && memcmp(name, "GNU", 4) == 0;
}

/* Returns the hash of the build id among the notes of @segment, or 0. */
static uint64_t build_id_in(const struct dl_phdr_info *module, const ElfW(Phdr) * segment)
{
    const char *notes = (const char *)(module->dlpi_addr + segment->p_vaddr);
    const size_t mask = segment->p_align == 8 ? 7 : 3;
    ElfW(Nhdr) note;
    for (size_t at = 0; at + sizeof note <= segment->p_memsz;) {
        memcpy(&note, notes + at, sizeof note);
        const size_t id = (at + sizeof note + note.n_namesz + mask) & ~mask;
        if (id + note.n_descsz <= segment->p_memsz &&
            is_build_id(&note, notes + at + sizeof note)) {
            return hash_of(notes + id, note.n_descsz);
        }
        at = (id + note.n_descsz + mask) & ~mask;
    }
    return 0;
}

static bool is_code(const ElfW(Phdr) * segment)
{
    return segment->p_type == PT_LOAD && (segment->p_flags & PF_X) != 0;
}

static uint64_t build_of(const struct dl_phdr_info *module)
{
    const ElfW(Phdr) *const end = module->dlpi_phdr + module->dlpi_phnum;
    uint64_t build = 0;
    for (const ElfW(Phdr) *s = module->dlpi_phdr; s < end && build == 0; s++) {
        build = s->p_type == PT_NOTE ? build_id_in(module, s) : 0;
    }
    if (build != 0) {
        return build;
    }
    for (const ElfW(Phdr) *s = module->dlpi_phdr; s < end; s++) {
        if (is_code(s) && (s->p_flags & PF_R) != 0) {
            const void *code = (const void *)(module->dlpi_addr + s->p_vaddr);
            build =
                rguard__hash_word(build, s->p_filesz << 32 | rguard_crc32c(0, code, s->p_filesz));
        }
    }
    return build | 1;
}

static bool has_code_at(const struct dl_phdr_info *module, uint64_t offset)
{
    for (size_t i = 0; i < module->dlpi_phnum; i++) {
        const ElfW(Phdr) *s = &module->dlpi_phdr[i];
        if (is_code(s) && offset - s->p_vaddr < s->p_memsz) {
            return true;
        }
    }
    return false;
}

static int find_by_address(struct dl_phdr_info *module, size_t size, void *search)
{
    struct search *s = search;
    (void)size;
    if (!has_code_at(module, s->address - module->dlpi_addr)) {
        return 0;
    }
    s->at = (struct rguard__code_location){build_of(module), s->address - module->dlpi_addr};
    return 1;
}

static int find_by_name(struct dl_phdr_info *module, size_t size, void *search)
{
    struct search *s = search;
    const char *path = module->dlpi_name;
    (void)size;
    if (!has_code_at(module, s->at.offset) ||
        s->at.module !=
            (s->key == RGUARD__BY_PATH ? hash_of(path, strlen(path)) : build_of(module))) {
        return 0;
    }
    s->address = module->dlpi_addr + s->at.offset;
    return 1;
}

/* The program is the first module. */
static int name_program(struct dl_phdr_info *module, size_t size, void *build)
{
    (void)size;
    *(uint64_t *)build = build_of(module);
    return 1;
}
