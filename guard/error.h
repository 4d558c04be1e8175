/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_ERROR_H
#define RGUARD_ERROR_H

#include <raftguard/version.h>

/* Every function of raftguard that can fail returns an int: 0 for success, else one of the codes
 * below or a negated errno (-ENOSPC, -EIO, ...).
 *
 * Out-parameters are written only on success. The exceptions are those that explain a failure: a
 * report, a message buffer, and any that a function's comment names. */
#define RGUARD_ERRORS(X)                                                                           \
    X(RGUARD_EVIOLATION, -20001, "memory violation; the record says what, where and when")         \
    X(RGUARD_EDOUBLEFREE, -20002, "slot was already free; the second free was refused")            \
    X(RGUARD_EWRONGARENA, -20003, "address is not the start of a live slot of this arena")         \
    X(RGUARD_ECANARY, -20004, "canary of a slot or magic word of an arena was overwritten")        \
    X(RGUARD_EARENAFULL, -20005, "arena has no room for another slot")                             \
    X(RGUARD_ECORRUPT, -20006, "stored data is damaged: the log, a snapshot or an engine's file")  \
    X(RGUARD_ESUSPECT, -20007,                                                                     \
      "last batch is damaged but not torn; it may have been acknowledged")                         \
    X(RGUARD_EFOREIGN, -20008, "directory belongs to another node or is not a raftguard one")      \
    X(RGUARD_EUNSUPPORTED, -20009, "format version or ABI is not supported by this build")         \
    X(RGUARD_EPOISONED, -20010, "an earlier write failed; the log accepts nothing until reopened") \
    X(RGUARD_EBUSY, -20011, "too much in flight; try again after some completions")                \
    X(RGUARD_ETOOBIG, -20012, "larger than the configured limit")                                  \
    X(RGUARD_ENOTLEADER, -20013, "this replica is not the leader")                                 \
    X(RGUARD_EVOTED, -20014, "a different vote was already cast in this term")                     \
    X(RGUARD_ECHECKSUM, -20015, "checksum does not match")                                         \
    X(RGUARD_EPROTO, -20016, "malformed or unexpected message")                                    \
    X(RGUARD_ESPEC, -20017, "failpoint specification cannot be parsed; nothing was armed")         \
    X(RGUARD_EUNKNOWN, -20018, "no failpoint site has this name")                                  \
    X(RGUARD_ENOTSUP, -20019, "not compiled in or not supported here")                             \
    X(RGUARD_ESTATE, -20020, "not allowed in the present state")                                   \
    X(RGUARD_ELOCKED, -20021, "directory is in use by another process")                            \
    X(RGUARD_ECANCELED, -20022, "canceled by close")                                               \
    X(RGUARD_ELOST, -20023, "leadership was lost or no result came; the outcome is unknown")       \
    X(RGUARD_EREFUSED, -20024,                                                                     \
      "refused, because the same request has lately crashed or blocked a node, or is not allowed") \
    X(RGUARD_EEVICTED, -20025,                                                                     \
      "client is not known any more; an earlier try may have been applied")                        \
    X(RGUARD_ENOANSWER, -20026, "client has used this number or a higher one; the answer is gone") \
    X(RGUARD_EOLDMEMBER, -20027, "a member is too old for this, or has not been heard from yet")   \
    X(RGUARD_EBLOCKED, -20028, "an earlier entry keeps failing in the engine; nothing was done")   \
    X(RGUARD_EREJECTED, -20029,                                                                    \
      "the command kept failing in the engine, and was applied as nothing")                        \
    X(RGUARD_EDRAINING, -20030, "the node is shutting down; nothing was done")                     \
    X(RGUARD_ENOTOURS, -20031, "the engine's data was written by another program")                 \
    X(RGUARD_ENOTNOW, -20032, "the engine is busy, and has changed nothing")                       \
    X(RGUARD_EEMPTY, -20033, "the engine's state is empty")

enum rguard_error {
#define RGUARD_ERROR_ENUM(name, value, text) name = value,
    RGUARD_ERRORS(RGUARD_ERROR_ENUM)
#undef RGUARD_ERROR_ENUM
};

#ifdef __cplusplus
extern "C" {
#endif

/* Returns a description of an RGUARD_E code or a negated errno, and "success" for 0. The string is
 * static and never NULL. Any thread may call this, but not a signal handler, because negated errnos
 * go through strerrordesc_np(). */
RGUARD_API const char *rguard_strerror(int err);

/* Returns the symbolic name of an error, such as "RGUARD_ECORRUPT" or "EIO"; "OK" for 0 and
 * "UNKNOWN" for any other number. The string is static. */
RGUARD_API const char *rguard_err_name(int err);

#ifdef __cplusplus
}
#endif
#endif
