#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# The static rguard-kv is under 6 MB. In a root that has nothing else, three nodes form a cluster over TLS, serve
# metrics and outlive their leader, on either engine. usage: static.sh PROGRAM
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
test "$(stat -c %s "$1")" -lt 6000000
mkdir "$work/root"; cp "$1" "$work/root/rguard-kv"
kv=(unshare --root "$work/root")
[ "$(id -u)" = 0 ] || kv+=(--map-root-user)
kv+=(/rguard-kv)

soon_prints() {
    for _ in {1..600}; do
        if prints "$@" 2>/dev/null; then return; fi
        sleep 0.1
    done
    cat "$work/log"; prints "$@"
}
ask() { timeout 10 redis-cli -c -h "$host" -p "720$1" "${@:2}"; }

"${kv[@]}" keygen /key >/dev/null
for engine in arena lmdb; do
    for id in 1 2 3; do
        "${kv[@]}" --id $id --dir /$engine$id --engine $engine --key-file /key --listen "$host:720$id" \
            --metrics "$host:730$id" --peers "1=$host:7101,2=$host:7102,3=$host:7103" 2>>"$work/log" &
        nodes[id]=$!
    done
    for id in 1 2 3; do
        soon_prints OK ask $id SET key value
        soon_prints '*standing:member*' ask $id INFO
    done
    prints '*# TYPE *' curl -s --noproxy '*' "http://$host:7301/metrics"
    for leader in 1 2 3; do
        [[ $(ask $leader ROLE) != master* ]] || break
    done
    { kill -KILL "${nodes[leader]}"; wait "${nodes[leader]}" || :; } 2>/dev/null
    unset 'nodes[leader]'
    soon_prints value ask $((leader % 3 + 1)) GET key
    for node in "${nodes[@]}"; do kill "$node"; wait "$node"; done
    echo "ok   static, $engine"
done

# Stock libraft compresses its snapshots, with the part of LZ4 that is linked.
bare=("${kv[@]}" --raft bare --snapshot-threshold 8 --id 1 --dir /bare --listen "$host:7201" --peers "1=$host:7101")
for value in first second; do
    "${bare[@]}" 2>>"$work/log" &
    [ $value = first ] || soon_prints first ask 1 GET key1
    for i in {1..20}; do soon_prints OK ask 1 SET "key$i" $value; done
    soon_prints '*snapshot-*.meta*' ls "$work/root/bare"
    kill $!; wait $!
done
echo "ok   static, bare"

# There is no /dev/null to stand in for closed streams; still no file of the node may get their numbers.
"${kv[@]}" --id 1 --dir /closed --listen "$host:7201" --peers "1=$host:7101" <&- >&- 2>&- &
soon_prints OK ask 1 SET key value
prints '*/root' readlink "/proc/$!/fd/2"
