/* SPDX-License-Identifier: Apache-2.0 */
/* The keywords of the language. An action's row in this table has all that parsing, arming and
 * evaluation need to know about it. */
#include "failpoints/language/language.h"

#define FATAL  (FP_HARMS | FP_ENDS)
#define DAMAGE (FP_HARMS | FP_DAMAGES | FP_DRAWS)
#define BYTES  (RGUARD_FP_CAN_MUTATE | RGUARD_FP_CAN_IO)

const struct fp_action rguard__fp_actions[RGUARD_FP_ACTION_MAX] = {
    [RGUARD_FP_NONE] = {"", FP_ARG_NONE, .traits = 0},

    [RGUARD_FP_OFF] = {"off", FP_ARG_NONE, .traits = 0},
    [RGUARD_FP_COUNT] = {"count", FP_ARG_NONE, .traits = 0},
    [RGUARD_FP_SLEEP] = {"sleep", FP_ARG_DURATION, FP_BLOCKS,
                         .wants = "a duration, as in sleep(10ms)"},
    [RGUARD_FP_DELAY] = {"delay", FP_ARG_DURATION, FP_BLOCKS,
                         .wants = "a duration, as in delay(10us)"},
    [RGUARD_FP_YIELD] = {"yield", FP_ARG_NONE, .traits = FP_BLOCKS},
    [RGUARD_FP_PAUSE] = {"pause", FP_ARG_DURATION, FP_BLOCKS, .value = FP_PAUSE_NS},
    [RGUARD_FP_HANG] = {"hang", FP_ARG_DURATION, FP_BLOCKS, .value = FP_PAUSE_NS},
    [RGUARD_FP_PRINT] = {"print", FP_ARG_TEXT, .traits = FP_BLOCKS},
    [RGUARD_FP_CALLBACK] = {"callback", FP_ARG_NONE, .traits = FP_BLOCKS},

    [RGUARD_FP_BREAK] = {"break", FP_ARG_NONE, .traits = FP_HARMS},
    [RGUARD_FP_PANIC] = {"panic", FP_ARG_TEXT, .traits = FATAL | FP_BLOCKS},
    [RGUARD_FP_ABORT] = {"abort", FP_ARG_NONE, .traits = FATAL},
    [RGUARD_FP_KILL] = {"kill", FP_ARG_NONE, .traits = FATAL},
    [RGUARD_FP_EXIT] = {"exit", FP_ARG_INT, FATAL, .value = 1},

    /* A bare return makes RGUARD_FP_IF true. */
    [RGUARD_FP_RETURN] = {"return", FP_ARG_VALUE, 0,
                          .needs = RGUARD_FP_CAN_RETURN | RGUARD_FP_CAN_TEXT, .value = 1},
    [RGUARD_FP_ERRNO] = {"errno", FP_ARG_ERRNO, 0, .needs = RGUARD_FP_CAN_ERRNO,
                         .wants = "an error name or number, as in errno(EIO)"},

    [RGUARD_FP_BITFLIP] = {"bitflip", FP_ARG_SPAN, DAMAGE, .needs = BYTES, .len = 1},
    [RGUARD_FP_TORN] = {"torn", FP_ARG_KEPT, DAMAGE, .needs = BYTES, .len = FP_DRAWN},
    [RGUARD_FP_ZERO] = {"zero", FP_ARG_SPAN, DAMAGE, .needs = BYTES, .len = FP_DRAWN},
    [RGUARD_FP_GARBAGE] = {"garbage", FP_ARG_SPAN, DAMAGE, .needs = BYTES, .len = FP_DRAWN},
    [RGUARD_FP_OVERRUN] = {"overrun", FP_ARG_SPAN, DAMAGE, .needs = RGUARD_FP_CAN_OVERRUN,
                           .len = 1},
    [RGUARD_FP_TRUNCATE] = {"truncate", FP_ARG_KEPT, DAMAGE, .needs = RGUARD_FP_CAN_TRUNCATE,
                            .len = FP_DRAWN},
    [RGUARD_FP_SHORT] = {"short", FP_ARG_KEPT, DAMAGE, .needs = RGUARD_FP_CAN_IO, .len = FP_DRAWN},
    [RGUARD_FP_LOST] = {"lost", FP_ARG_NONE, DAMAGE, .needs = RGUARD_FP_CAN_IO},
    [RGUARD_FP_MISDIRECT] = {"misdirect", FP_ARG_INT, FP_HARMS | FP_DAMAGES,
                             .needs = RGUARD_FP_CAN_MISDIRECT},
    [RGUARD_FP_DOUBLE_FREE] = {"double_free", FP_ARG_NONE, FP_HARMS | FP_DRAWS,
                               .needs = RGUARD_FP_CAN_DOUBLE_FREE},
};

const char *const rguard__fp_keys[FP_FILTER_MAX] = {"node",  "role", "term", "index",
                                                    "group", "pid",  "tid",  "thread"};
const char *const rguard__fp_roles[] = {"none", "follower", "candidate", "leader", "contained"};
const char *const rguard__fp_events[] = {"hit", "fired", "paused", "released"};
