/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TESTING_H
#define RGUARD_TESTING_H

/* Switches that turn one detector or cure off, so that a test can prove that its absence shows.
 * They exist only in builds with -DRGUARD_TESTING (build/testing/); elsewhere the expression is the
 * constant 0 and no environment variable is read. Not installed.
 *
 *     RGUARD_TEST_OFF="guard_pages,double_free,d13" program ...
 *
 * Names in use, a paragraph for each room:
 *
 * guard: guard_pages magic canary double_free trap undo quarantine seal audit stack io scrub expect
 * commit_check examine
 *
 * writes that are tried again: once seat_crc get_seat clients_load can_tickets old_member
 *
 * a full disk: full_waits full_leader full_install roll_call lmdb_room
 *
 * content: outvoted vouch withheld tie deterministic
 *
 * undeclared writes: rewind_proof image_proof findings stop_with_peers
 *
 * wal: wal_crc acked_lsn repair_identity repair_prev lack reserve streams file_limit file_room leftovers
 * dir_lock fork_lock read_lost hold
 *
 * backups and new addresses: backup_crc restoring moves_hear
 *
 * raftlog: frame_crc envelope gasp agreement snapshot_renew snapshot_present d1 d2 d8 d11 d13 d15
 * d16 d18 d19 d20 d22 d23 d24 d25 old_leader muted_read read_anew read_applied image_value log_room
 * log_for_peers snapshot_pause is_new cover tight disk_takes; d1 and d2 for wal as well, which must go on, too; d14 is the
 * simulator's, which then calls what raftlog never does
 *
 * examples/kv: kv_rights kv_revoke kv_fair kv_share kv_evict kv_stranger_bytes kv_local kv_host kv_hold
 * kv_reap kv_sweep kv_watch kv_watch_term kv_effort kv_version; for engine.version: too_new
 *
 * hosts and lanes: host_votes host_wakes host_notice lane_copy lane_loss
 *
 * the watcher and stalls: watcher stall_waiting stall_learn stall_grace path_lost rematch
 *
 * the channel: key_mode cert_names withdrawn notice_code notice_serial notice_renew quiet make_room
 * call_back lasting_keys
 *
 * Planted bugs, which the model oracle of the log must find: no_sync (simulated disk) early_ack
 * drop_corrupt ignore_salt second_vote (wal); which rguard-sim must find, too: keep_vote log_match
 * mute notice_check read_index rewind_check replay apply_again apply_status unknown snapshot_crc
 * (raftlog) trunc new_salt (wal) kv_value kv_info (examples/kv). sim_promise turns off one of the
 * simulator's own oracles, to show another. */
#ifdef RGUARD_TESTING
int rguard__test_off(const char *name);
#define RGUARD_TEST_OFF(name) rguard__test_off(name)
#else
#define RGUARD_TEST_OFF(name) 0
#endif

/* Does the environment's @variable, a list with commas, have @name in it? */
int rguard__env_lists(const char *variable, const char *name);

/* Own corrupted state; never bad input. Compiled in always: prints file:line and the expression
 * with write(2) and aborts, so that it may be used on the fault path. */
#define RGUARD_ASSERT(expr) ((expr) ? (void)0 : rguard__assert_failed(__FILE__, __LINE__, #expr))

__attribute__((noreturn)) void rguard__assert_failed(const char *file, int line, const char *expr);

#endif
