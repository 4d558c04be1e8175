#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# plan: six steps of `rguard-fp plan --seed N` for the node's failpoints, its own among them; or the plan of rguard-chaos --plan.
# Expected: what every script expects; the plan never wounds a majority. Left out: silent damage to the log, which
# shows at no fixed step; rguard-converge has those faults.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
[[ -z ${CHAOS_PLAN:-} ]] || LOAD_MAX=120000 # Such a plan may be long.
start_cluster
load_start
[[ -n ${CHAOS_PLAN:-} ]] || make_plan schedule 6
run_plan "${CHAOS_PLAN:-schedule}"
end
