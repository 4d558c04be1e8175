/* SPDX-License-Identifier: Apache-2.0 */
/* The catalogue: what can be injected. */
#include <string.h>

#include "relay.h"
#include "session.h"

const struct cv_fault cv_faults[] = {
    {"oob_write", "an out-of-bounds write", CV_FAULT_MEMORY,
     "the engine stores 16 bytes past the end of a value while it applies a command", cv_fire,
     .failpoint = "kv/apply", .program = "1*overrun(16)", .libraft = true},
    {"double_free", "a double free", CV_FAULT_MEMORY,
     "the engine frees the slot of a value twice while it applies a command", cv_fire,
     .failpoint = "kv/apply", .program = "1*double_free", .libraft = true},
    {"kill", "kill -9", CV_FAULT_PROCESS,
     "SIGKILL; the supervisor starts the process again at once", cv_kill, .libraft = true,
     .etcd = true},
    {"oob_read", "an out-of-bounds read", CV_FAULT_MEMORY,
     "the engine reads one byte past the end of a value while it applies a command", cv_fire,
     .failpoint = "kv/stray", .program = "1*return(oob_read)", .libraft = true},
    {"use_after_free", "a use after free", CV_FAULT_MEMORY,
     "the engine stores through a pointer to a value that it has freed", cv_fire,
     .failpoint = "kv/stray", .program = "1*return(use_after_free)", .needs = CV_NEEDS_QUARANTINE,
     .libraft = true},
    {"sealed_write", "a write to sealed memory", CV_FAULT_MEMORY,
     "the engine stores into its settings, which are sealed", cv_fire, .failpoint = "kv/stray",
     .program = "1*return(sealed_write)", .needs = CV_NEEDS_SEAL, .libraft = true},
    {"canary_smash", "a one-byte overrun", CV_FAULT_MEMORY,
     "the engine stores one byte past a packed slot, then frees it", cv_fire,
     .failpoint = "kv/stray", .program = "1*return(canary_smash)", .libraft = true},
    {"bit_flip", "a flipped bit", CV_FAULT_MEMORY,
     "a bit of a stored value flips, in memory that nobody writes", cv_rot, .failpoint = "kv/rest",
     .program = "1*bitflip"},
    {"undeclared_write", "an undeclared write", CV_FAULT_MEMORY,
     "the engine changes a byte of its table that it has not declared", cv_fire,
     .failpoint = "kv/stray", .program = "1*return(undeclared_write)", .needs = CV_NEEDS_AUDIT,
     .libraft = true},
    {"stack_overflow", "a stack overflow", CV_FAULT_MEMORY,
     "the engine calls itself until its stack ends", cv_fire, .failpoint = "kv/stray",
     .program = "1*return(stack_overflow)", .dies = true, .libraft = true},
    {"wild_pointer", "a wild pointer", CV_FAULT_MEMORY,
     "the engine stores to an address that nobody owns", cv_fire, .failpoint = "kv/stray",
     .program = "1*return(wild_pointer)", .dies = true, .libraft = true},
    {"poison_entry", "a poisoned entry", CV_FAULT_MEMORY,
     "an entry fails at every try, on all replicas or on one follower; they must stop quietly",
     cv_poison, .failpoint = "kv/apply", .program = "overrun(16)", .final = true},
    {"abort", "an abort", CV_FAULT_PROCESS, "abort() on the thread of the loop", cv_fire,
     .failpoint = "raftlog/apply", .program = "1*abort", .dies = true, .libraft = true},
    {"hang", "a hang of its loop", CV_FAULT_PROCESS,
     "the thread of the loop stands still for a while; other threads go on", cv_fire_a_while,
     .failpoint = "raftlog/apply", .program = "1*hang", .libraft = true, .teaches = true},
    {"stop", "SIGSTOP", CV_FAULT_PROCESS, "the whole process is stopped for a while", cv_stop,
     .libraft = true, .teaches = true},
    {"kill_resident", "kill -9, with 1 GiB resident", CV_FAULT_PROCESS,
     "SIGKILL of a process with 1 GiB more in pages of 4 KiB, which it fills at each start",
     cv_kill, .failpoint = "kv/ballast", .program = "return", .needs = CV_NEEDS_BALLAST},
    {"kill_default", "kill -9, at default timeouts", CV_FAULT_PROCESS,
     "SIGKILL, with an election timeout of 1000 ms and a heartbeat of 100 ms", cv_kill,
     .needs = CV_NEEDS_DEFAULTS, .libraft = true, .etcd = true},
    {"torn_tail", "a torn write", CV_FAULT_DISK,
     "one sector of a batch reaches the disk, and the process dies", cv_fire,
     .failpoint = "wal/batch", .program = "1*torn(512)+kill", .dies = true},
    {"wal_bit_flip", "a flipped bit in its log", CV_FAULT_DISK,
     "SIGKILL, and a bit of an acknowledged record flips before the next start", cv_damage_at_rest,
     .how = CV_ONE_RECORD, .libraft = true, .etcd = true},
    {"wal_zero_sector", "a zeroed sector in its log", CV_FAULT_DISK,
     "SIGKILL, and the sector of an acknowledged record becomes zeros", cv_damage_at_rest,
     .how = CV_SECTOR, .libraft = true},
    {"wal_1000_records", "1,000 damaged records", CV_FAULT_DISK,
     "SIGKILL, and a bit flips in each of 1,000 acknowledged records", cv_damage_at_rest,
     .how = CV_MANY_RECORDS},
    {"lost_write", "a lost write", CV_FAULT_DISK,
     "two batches are confirmed and never written; later SIGKILL, from which times count",
     cv_write_astray, .failpoint = "wal/batch", .program = "2*lost"},
    {"misdirected_write", "a misdirected write", CV_FAULT_DISK,
     "a batch lands on an older one; later SIGKILL, from which times count", cv_write_astray,
     .failpoint = "wal/batch", .program = "1*misdirect(-16384)"},
    {"read_eio", "a failed read", CV_FAULT_DISK,
     "SIGKILL, and at the next start one read of a record fails with EIO", cv_fire_at_start,
     .failpoint = "wal/read", .program = "1*errno(EIO)", .dies = true},
    {"sync_eio", "a failed write", CV_FAULT_DISK, "a durable write of the log fails with EIO",
     cv_fire, .failpoint = "wal/write", .program = "1*errno(EIO)", .dies = true},
    {"no_space", "a full disk", CV_FAULT_DISK,
     "for a while every append fails with ENOSPC; the process must stay", cv_fire_a_while,
     .failpoint = "wal/append", .program = "errno(ENOSPC)"},
    {"slow_disk", "a slow disk", CV_FAULT_DISK,
     "for a while every write of the log takes 20 ms more; the loop goes on", cv_fire_a_while,
     .failpoint = "wal/device", .program = "sleep(20ms)", .needs = CV_NEEDS_THREAD, .mild = true,
     .teaches = true},
    {"disk_stall", "a disk that stalls", CV_FAULT_DISK,
     "for a while a write of the log does not return; the loop goes on", cv_fire_a_while,
     .failpoint = "wal/device", .program = "hang", .needs = CV_NEEDS_THREAD, .teaches = true},
    {"meta_bit_flip", "a flipped bit in its term", CV_FAULT_DISK,
     "SIGKILL, and a bit flips in one of the two copies of term and vote", cv_damage_at_rest,
     .how = CV_META},
    {"snapshot_bit_flip", "a flipped bit in its snapshots", CV_FAULT_DISK,
     "SIGKILL, and a bit flips in each snapshot", cv_damage_at_rest, .how = CV_SNAPSHOTS,
     .needs = CV_NEEDS_SNAPSHOTS},
    {"directory_gone", "the loss of its directory", CV_FAULT_DISK,
     "SIGKILL, and the node comes back with an empty directory", cv_damage_at_rest,
     .how = CV_DIRECTORY, .libraft = true},
    {"partition", "a partition", CV_FAULT_NETWORK,
     "for a while only clients reach the node, and it reaches no peer", cv_bad_weather,
     .how = CV_CUT, .needs = CV_NEEDS_RELAY},
    {"partition_one_way", "a one-way partition", CV_FAULT_NETWORK,
     "for a while its peers hear the node, and it hears none of them", cv_bad_weather,
     .how = CV_DEAF, .needs = CV_NEEDS_RELAY, .teaches = true},
    {"delay", "a slow network", CV_FAULT_NETWORK,
     "for a while its connections take 20 ms in each direction", cv_bad_weather, .how = CV_SLOW,
     .needs = CV_NEEDS_RELAY, .mild = true},
    {"drop", "lost messages", CV_FAULT_NETWORK,
     "for a while three in ten messages to the node are lost", cv_fire_a_while,
     .failpoint = "raftlog/receive", .program = "30%return", .mild = true},
    {"duplicate", "repeated messages", CV_FAULT_NETWORK,
     "for a while each message of the node arrives twice", cv_fire_a_while,
     .failpoint = "raftlog/duplicate", .program = "return", .mild = true},
    {"message_bit_flip", "flipped bits on the wire", CV_FAULT_NETWORK,
     "for a while a bit flips in every 50th packet of its connections", cv_bad_weather,
     .how = CV_NOISY, .needs = CV_NEEDS_RELAY, .mild = true},
    {"ctrl", "kill -9, with no whole follower", CV_FAULT_COMBINED,
     "one follower lags, the other is damaged, and the leader is down for six election timeouts",
     cv_ctrl, .leader_only = true, .libraft = true},
    {"old_leader", "a partition, then kill -9", CV_FAULT_COMBINED,
     "cut off, it stores entries that nobody else has; it is killed and returns under a new leader",
     cv_old_leader, .needs = CV_NEEDS_RELAY, .leader_only = true},
    {"second_fault", "kill -9 during a rollback", CV_FAULT_COMBINED,
     "an overrun, then SIGKILL in a state of the ladder, in each by turns", cv_second_fault,
     .failpoint = "kv/apply", .program = "1*overrun(16)", .dies = true},
    {0},
};

static bool same(const char *a, const char *b, size_t len)
{
    return strlen(a) == len && memcmp(a, b, len) == 0;
}

const struct cv_fault *cv_fault_find(const char *name, size_t len)
{
    for (const struct cv_fault *f = cv_faults; f->name != NULL; f++) {
        if (same(f->name, name, len)) {
            return f;
        }
    }
    return NULL;
}

const char *cv_system_name(int system)
{
    static const char *const names[] = {"raftguard", "libraft", "etcd"};
    return names[system];
}

const char *cv_role_name(int role)
{
    return role == CV_LEADER ? "leader" : "follower";
}

const char *cv_engine_name(int engine)
{
    static const char *const names[] = {"arena", "lmdb", "own", "-"};
    return names[engine];
}
