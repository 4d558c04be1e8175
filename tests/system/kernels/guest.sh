#!/bin/busybox sh
# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=dash
# The first and only program of the machine that run.sh starts: makes file systems on disks in memory, writes a log on
# each, runs a cluster whose nodes have different disks and back ends, and the unit tests that it was given.
/bin/busybox --install -s /bin
export PATH=/bin:/sbin:/usr/bin:/usr/sbin:/test/bin RGUARD_TESTING_BIN=/test/bin CMOCKA_MESSAGE_OUTPUT=TAP
export RGUARD_FOUNDING=all-empty
passed=0 failed=0 skipped=0
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev; mount -t tmpfs tmp /tmp
mkdir /dev/pts /dev/shm; mount -t devpts pts /dev/pts; mount -t tmpfs shm /dev/shm
ln -s /proc/self/fd /dev/fd
ip link set lo up

now() { cut -d. -f1 /proc/uptime; }
# try NAME COMMAND...: one line, and what it said if it failed.
try() {
    local name=$1 start; start=$(now); shift
    if "$@" >/tmp/log 2>&1; then passed=$((passed + 1)); echo "ok   $name, $(($(now) - start)) s"
    else echo "FAIL $name: exit $?"; failed=$((failed + 1)); grep -v '^ok ' /tmp/log; fi
}
# unit PROGRAM DISK: names the tests that were skipped, with what they said before.
unit() {
    try "$1 on $2" env RGUARD_TEST_DIR="/on/$2" timeout -s KILL 600 "$1"
    skipped=$((skipped + $(grep -c '# SKIP' /tmp/log)))
    awk 'sub(/.*# SKIP /, "") { print "     skipped: " $0 (why == "" ? "" : ": " why); why = ""; next }
        { sub(/^# /, ""); why = /^(not )?ok |^1\.\./ ? "" : $0 }' /tmp/log
}
finish() {
    echo "$passed passed, $failed failed, $skipped tests skipped, after $(now) s"
    poweroff -f
}

if [ "$CLOCK" = counted ]; then
    try "test_trap_repair, by a clock that counts instructions" test_trap_repair
    finish
fi

# ---- disks ----

while read -r module; do
    case $module in
        brd.ko) insmod /test/brd.ko rd_nr=6 rd_size=409600 ;;
        *) insmod "/test/$module" ;;
    esac
done </test/modules

# disk NAME DEVICE MKFS...
disk() {
    local name=$1 device=$2; shift 2
    mkdir -p "/on/$name"
    "$@" "$device" >/tmp/log 2>&1 || cat /tmp/log
    mount "$device" "/on/$name"
}
echo "0 819200 crypt aes-xts-plain64 $(printf '%064d' 1) 0 /dev/ram3 0" | dmsetup create crypt --noudevsync
echo "0 819200 thin-pool /dev/ram4 /dev/ram5 128 0" | dmsetup create pool --noudevsync
dmsetup message pool 0 create_thin 0
echo "0 819200 thin /dev/dm-1 0" | dmsetup create thin --noudevsync
echo 400M >/sys/block/zram0/disksize
disk ext4 /dev/ram0 mkfs.ext4 -q
disk xfs /dev/ram1 mkfs.xfs -q
disk btrfs /dev/ram2 mkfs.btrfs -q -b 200M # soon filled
disk crypt /dev/dm-0 mkfs.ext4 -q
disk thin /dev/dm-2 mkfs.ext4 -q
disk zram /dev/zram0 mkfs.ext4 -q
mkdir -p /on/tmpfs /on/overlay /on/ext4/upper /on/ext4/work /on/ext4/lower
mount -t tmpfs tmpfs /on/tmpfs
mount -t overlay -o lowerdir=/on/ext4/lower,upperdir=/on/ext4/upper,workdir=/on/ext4/work overlay /on/overlay

# Over more than one segment, by io_uring and by threads.
write_log() {
    grep -q " /on/$1 " /proc/mounts || return
    for backend in uring thread; do
        RGUARD_WAL_BACKEND=$backend rguard-wal fill "/on/$1/$backend" --records 600 --size 20000 && rguard-wal verify "/on/$1/$backend" || return
        rm -r "/on/${1:?}/$backend"
    done
}

# without_uring CALL WHY: who insists on io_uring fails; who does not gets a thread, and the doctor says why.
without_uring() {
    ! RGUARD_WAL_BACKEND=uring without-uring "$1" rguard-wal fill "/on/ext4/$1-insists" --records 1 &&
        without-uring "$1" rguard-wal fill "/on/ext4/$1" --records 100 && rguard-wal verify "/on/ext4/$1" &&
        without-uring "$1" rguard-doctor | grep "thread: io_uring is refused: $2" &&
        rm -rf "/on/ext4/$1" "/on/ext4/$1-insists"
}

# ---- a cluster ----

ask() { printf '%s\r\nQUIT\r\n' "$2" | nc 127.0.0.1 "720$1" 2>/dev/null | head -n 1 | tr -d '\r'; }
# start ID DISK [WRAPPER...]
start() {
    local id=$1 disk=$2; shift 2
    "$@" rguard-kv --id "$id" --listen "127.0.0.1:720$id" --peers 1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103 \
        --dir "/on/$disk/node" >>"/tmp/node$id" 2>&1 &
    echo $! >"/tmp/pid$id"
}
# Whoever leads takes it, sooner or later; sets $leader.
write() {
    local i=0
    while [ $i -lt 60 ]; do
        for leader in 1 2 3; do [ "$(ask $leader "SET $1 $1")" = +OK ] && return; done
        i=$((i + 1)); sleep 0.5
    done
    return 1
}
outlive_the_leader() {
    local key
    for key in a b c d e f g h i; do write $key || return; done
    kill -9 "$(cat "/tmp/pid$leader")"
    write j && [ "$(ask "$leader" DBSIZE)" = :10 ]
}
cluster() {
    local status
    start 1 crypt; start 2 btrfs without-uring setup; start 3 zram
    outlive_the_leader; status=$?
    cat /tmp/pid? | xargs kill; wait
    tail -n 15 /tmp/node?
    [ $status = 0 ] && grep 'back end uring' /tmp/node1 && grep 'back end thread, because io_uring is refused' /tmp/node2 &&
        rguard-wal verify /on/crypt/node && rguard-wal verify /on/btrfs/node && rguard-wal verify /on/zram/node
}

# ---- all of it ----

echo "Linux $(uname -r), up after $(now) s"
rguard-doctor
for name in ext4 xfs btrfs crypt thin zram tmpfs overlay; do try "log on $name" write_log $name; done
try "io_uring refused at set-up" without_uring setup "Permission denied"
try "io_uring refused at the first call" without_uring enter "Operation not permitted"
try "cluster on crypt, btrfs (io_uring refused) and zram" cluster
for program in /test/bin/test_*; do
    case ${program##*/} in
        test_trap_repair) ;; # above
        test_wal_platform) unit test_wal_platform btrfs ;; # it fills the disk
        *) unit "${program##*/}" ext4 ;;
    esac
done
finish
