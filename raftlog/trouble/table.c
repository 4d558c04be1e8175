/* SPDX-License-Identifier: Apache-2.0 */
/* This is the table of troubles and incidents (table.h). deploy/manuals/troubles.py reads its rows.
 *
 * Invariant: a released code keeps its meaning.
 *
 * Invariant: no remedy discards data that may exist nowhere else. A directory is moved aside and
 * never emptied, and a step that gives up writes says so. */
#include "raftlog/trouble/table.h"

#include "raftlog/trouble/advice.h"

#include <string.h>

#define LASTS    RGUARD_TROUBLE_LASTS
#define HAPPENS  RGUARD_TROUBLE_HAPPENS
#define ASKED    RGUARD_TROUBLE_ASKED
#define INFO     RGUARD_SEVERITY_INFO
#define WARNING  RGUARD_SEVERITY_WARNING
#define CRITICAL RGUARD_SEVERITY_CRITICAL

static const struct rguard_trouble rows[] = {
    {"no_memory", LASTS, CRITICAL,
     "The member cannot allocate memory, and drops messages or commands.",
     "Raise its limit on memory, or find what takes the memory, such as a client's endless "
     "request. A restart frees it."},
    {"no_descriptors", LASTS, WARNING, "The member has run out of file descriptors.",
     "Raise its limit on open files, or find what holds them. Until then it cannot accept "
     "connections, store snapshots or read its key files."},
    {"query_hangs", LASTS, WARNING, "A concurrent query has not returned in time.",
     "Look at its thread with a debugger, and restart the member. With the option read_timeout_ms "
     "it restarts by itself."},
    {"no_history", LASTS, INFO,
     "The member cannot write its history, so a restart loses the newest records.",
     "Free some space on the disk of {dir}. If that is not the cause, delete the file kept-history "
     "there, and restart the member."},
    {"healed", ASKED, INFO,
     "The member has had an incident or a trouble in the last 24 hours, and serves again.",
     "The option --history tells more."},
    {"crash", HAPPENS, WARNING, "A fault has ended the process.",
     "Fix the program. The member's standard error has the stack, and its directory may have a "
     "bundle."},
    {"unclean_end", HAPPENS, WARNING,
     "The process was killed, has exited without a stop, or has lost its machine.",
     "Unless that was on purpose, look in the logs of the supervisor and the kernel for a lack of "
     "memory or a timeout, and in the program for a call of exit()."},
    {"ended", HAPPENS, WARNING, "The library has ended or restarted the process.",
     "The member has recorded the cause just before."},
    {"start_failed", HAPPENS, WARNING, "The member could not start from its directory.",
     "Follow the message, and start the member again."},
    {"storage_failed", HAPPENS, CRITICAL, "A write to the disk has failed.",
     "Check the device that holds {dir}, and the kernel's log. If permission was denied, check the "
     "owner and the mode of that directory."},
    {"write_retried", HAPPENS, WARNING,
     "A write to the disk has failed, and a second one has succeeded.",
     "Check the device that holds {dir}, and the kernel's log."},
    {"corruption", HAPPENS, WARNING,
     "The member has found its log, its state or another file corrupt.",
     "Check the device that holds {dir}, and the kernel's log."},
    {"bad_snapshot", HAPPENS, WARNING, "A snapshot was corrupt, or did not load.",
     "Check the device that holds {dir}, and the kernel's log. If several members have this, check "
     "how the engine saves and loads."},
    {"repaired", HAPPENS, WARNING, "The member has repaired its log.",
     "Check the device that holds {dir}, and the kernel's log."},
    {"resync", HAPPENS, WARNING,
     "The member has given up a part or all of its log, and gets the leader's.",
     "Check the device that holds {dir}, and the kernel's log. What was given up is in its "
     "quarantine files."},
    {"lost_directory", HAPPENS, WARNING,
     "The member has started with an empty directory in a cluster that exists.",
     "If it was not meant to be empty, check that the volume of {dir} is mounted and persistent."},
    {"outvoted", HAPPENS, WARNING, "The member's state differed from that of the majority.",
     "If this recurs on one member, check its memory. If it recurs on several, the engine is not "
     "deterministic."},
    {"rejected", HAPPENS, WARNING, "A command that kept failing was applied as nothing.",
     "Fix the engine. The command is in {dir}/rejected-INDEX." AFTER_A_BUG},
    {"write_lost", HAPPENS, CRITICAL,
     "The engine has lost a write, because realloc() had moved its block.",
     "Fix the engine, which keeps a pointer across realloc(), and check the data that this code "
     "has written. A restart does not bring the write back." AFTER_A_BUG},
    {"stall", HAPPENS, INFO, "The member's event loop has stalled, or a leader's disk or network.",
     "If this recurs, check the load on its machine."},
    {"leader", HAPPENS, INFO, "The member has become the leader, or follows a new one.",
     "Nothing needs to be done."},
    {"handover", HAPPENS, INFO, "A leader has begun a leadership transfer.",
     "Nothing needs to be done."},
    {"members", HAPPENS, INFO, "A change of the members has ended.", "Nothing needs to be done."},
    {"started", HAPPENS, INFO, "A process has opened the directory.", "Nothing needs to be done."},
    {"stopped", HAPPENS, INFO, "The member was shut down cleanly.", "Nothing needs to be done."},
    {"log", HAPPENS, INFO,
     "The member has logged a warning or an error that has no code of its own.",
     "Follow the message."},
    {"down", ASKED, CRITICAL, "Nothing accepts a connection at the member's address.",
     START_IT
     "\nIf its machine is lost for good, start a new node with a new id, "
     "and with --address and --join in place of --peers, and let that replace it:\n  {member} "
     "replace {id} NEW-ID"},
    {"hung_up", ASKED, WARNING, "The member closes the connection without an answer.",
     "It may be ending or restarting: ask again. If this lasts, read its log."},
    {"hung", ASKED, CRITICAL, "The member accepts a connection, but does not answer.",
     "If its log shows that it has just started, wait until it has loaded its state. Otherwise its "
     "process is stopped or stuck, or the network drops its answers. Continue it with kill -CONT, "
     "or kill it and start it again."},
    {"refused", ASKED, CRITICAL, "The member and the tool do not accept each other's credentials.",
     "Give it the cluster's key or a valid certificate, and check that this command has the same "
     "(--key-file, or --cert, --cert-key and --ca). It reads changed files without a restart. To "
     "add a key or certificates to a running cluster, restart every member with them. Writes stop "
     "while no majority runs with the same kind. A member that hangs up although the credentials "
     "are right may have reached its limit on open files, which its log then says."},
    {"foreign", ASKED, CRITICAL, "Another node answers at the member's address.",
     "Stop that node, and keep its directory. Start member {id} there on its own directory. If "
     "that is lost, start it on a new one, with --founding never."},
    {"other_cluster", LASTS, CRITICAL, "A node of another cluster takes this one for a member.",
     TWO_CLUSTERS},
    {"replaced", LASTS, CRITICAL,
     "The member serves nobody, because rguard-recover has replaced its cluster.",
     "Delete nothing: it may have writes that the recovered cluster lacks. Stop it, move {dir} "
     "aside, and let it "
     "join that cluster, with --address and --join in place of --peers. If the recovery was only a "
     "trial, or the "
     "old cluster is to go on, stop the recovered one instead. Its writes are then lost. Then "
     "resume the old "
     "members:\n  {member} resume"},
    {"mistaken_caller", LASTS, WARNING,
     "A node with this cluster's id calls the member, but means another address.",
     "If a copy of the cluster runs, its host names lead here: correct them, and give the copy a "
     "key of its own. If "
     "the caller is a member, start this one with the address that the cluster lists for it, and "
     "with --bind if "
     "it listens elsewhere."},
    {"old_release", LASTS, CRITICAL, "A member runs a release before 0.9, and is refused.",
     "Upgrade through 0.9, one member at a time. Or stop all members, and then start the new "
     "release on each. Keep every directory as it is. A node that has only just joined can be "
     "removed instead."},
    {"other_peers", LASTS, CRITICAL,
     "Two founders have different lists of peers, and refuse each other.",
     "Restart the node whose list is wrong, with the same peers as the others. If it has voted "
     "with that list, move its directory away first, and keep it."},
    {"other_members", LASTS, CRITICAL,
     "Two members have different lists of members, which can cause a split brain.",
     "Stop the clients, and save a backup of every member: each may have writes that the others "
     "lack. Then follow \"Different lists of peers\" in the manual's page on troubleshooting."},
    {"other_addresses", LASTS, INFO, "Two members have different addresses for the same id.",
     "Unless that is on purpose, let the member whose list is wrong lead, and correct the "
     "address:\n"
     "  {member} lead ID\n  {member} move ID ADDRESS"},
    {"wrong_address", LASTS, INFO,
     "The node runs at another address than the cluster has for its id.",
     "A new node needs another id. If it is that member, start it at {address}, or move it:\n"
     "  {member} move {id} NEW-ADDRESS"},
    {"duplicate_id", LASTS, CRITICAL, "Two processes use the same id.",
     "Stop the process that is not at the member's address, and keep its directory, which may be "
     "the newer one. A new node needs a new id and a new directory."},
    {"unreachable", LASTS, INFO, "The member cannot reach another one.",
     "Check the network and the firewall between them, and read their logs."},
    {"udp_blocked", LASTS, WARNING, "The member's datagrams do not reach another one.",
     "Open the peer ports for UDP as well. Until then, a crash of the leader costs an election "
     "timeout."},
    {"clock", LASTS, WARNING, "A member's clock differs from the others.",
     "Set the clock that is wrong, and check its time service:\n  timedatectl"},
    {"time_off", LASTS, WARNING, "The time by which data expires is far from the wall clocks.",
     "Check the members' clocks at once. If they stay ahead for five minutes, the cluster's time "
     "steps forward to them, and whatever is due by then expires. A time that is ahead loses only "
     "86 s a day. It still measures lifetimes, so have clients give those in place of dates."},
    {"time_stands", LASTS, CRITICAL, "Queries fail, because the leader cannot advance the time.",
     "Free space on the disks. If the engine has failed, mend its apply() for a command that is "
     "NULL."},
    {"no_time", LASTS, WARNING, "The engine asks for the time, and commands have none yet.",
     "Start and upgrade the member that is named, or submit one command that needs the version "
     "that is named. When the time begins, every deadline that was computed from the time 0 "
     "passes, so grant none until then."},
    {"no_leader", LASTS, INFO, "The member hears no leader.",
     "Check the network and the firewall between it and the leader."},
    {"cut_off", LASTS, CRITICAL, "The member hears the leader, but cannot reach it.",
     "Open the network and the firewall from this member to the peer ports of the others."},
    {"not_ready", ASKED, INFO, "The member drains or catches up, and so is not ready.",
     "Wait, and stop no other member meanwhile. If it does not catch up, send fewer commands for a "
     "while, and check its machine."},
    {"no_writes", ASKED, CRITICAL, "The cluster has a leader, but takes no writes.",
     "The leadership may be moving: ask again. If this lasts, check the members' disks, and read "
     "the leader's log."},
    {"no_answer", ASKED, CRITICAL, "No member has answered.",
     "Start the members, or read their logs if they keep ending. If they run, check the addresses "
     "and the credentials."},
    {"crash_loop", LASTS, CRITICAL, "The member's process keeps ending.",
     "If it crashes or exits, fix the program: its standard error tells more. If it is killed, "
     "look in the logs of the supervisor and the kernel for a limit on memory or a timeout, and "
     "raise that. If its storage fails, check its disk."},
    {"entry_fails", ASKED, WARNING,
     "The member has restarted, and has yet to get past an entry that keeps failing.",
     "Wait, if the cause may have passed. A bug needs more. " FIX_OR_REJECT},
    {"overloaded", LASTS, WARNING, "At least a tenth of the member's requests run out of time.",
     "Send fewer requests, or make them cheaper. If the engine is mostly idle, look for slow "
     "queries, a slow disk or a slow network."},
    {"new_commands_fail", LASTS, WARNING,
     "The leader refuses commands, because a member's engine is too old for them.",
     "Upgrade that member to the newer engine and start it, or remove it."},
    {"versions_differ", ASKED, INFO, "The members differ in their releases or engine versions.",
     "Finish the upgrade, one member at a time."},
    {"options_differ", ASKED, INFO,
     "The members differ in election_ms, heartbeat_ms, digest_every or on_repeat.",
     "Give all members the same values, one member at a time. Until then, elections may be more "
     "frequent, digests may go uncompared, and a failing entry may not be rejected."},
    {"leader_flaps", ASKED, INFO, "The leader has changed often in the last ten minutes.",
     "Give all members the same heartbeat and election timeout, and check the network and the load "
     "on their machines. The option --history has the reason for each change."},
    {"no_election", ASKED, CRITICAL, "The cluster has no leader.",
     "Mend the troubles of its members. If they have none, an election is under way: ask again."},
    {"no_majority", ASKED, CRITICAL, "Too few voters answer for a quorum.",
     "Bring the missing members back. If they keep ending, read their logs, and fix the program. "
     "Only if a majority is lost for good, " NEW_CLUSTER},
    {"majority_lost", ASKED, CRITICAL,
     "So many voters have lost their data that there is no quorum.",
     "Waiting will not help. If their directories cannot come back, " NEW_CLUSTER},
    {"standby", ASKED, INFO, "The member is a non-voter.",
     "If it is meant to vote, promote it, or let it replace a voter that is lost:\n"
     "  {member} promote {id}\n  {member} replace LOST-ID {id}"},
    {"disk_full", LASTS, CRITICAL, "The member's disk is full.",
     FREE_SPACE " It then goes on by itself."},
    {"shortage", LASTS, CRITICAL,
     "The engine lacks space or descriptors, or is busy, so the member applies nothing.",
     "Give the engine what it lacks; the member's log may say more. It then goes on by itself. If "
     "one command needs more than any member can have, let the cluster apply it as nothing:\n"
     "  {reject} --index {index} {address}"},
    {"disk_low", ASKED, WARNING, "The member's disk is nearly full.", FREE_SPACE},
    {"disk_stalled", LASTS, CRITICAL,
     "A write of the log has not returned for an election timeout.",
     "Check the device that holds {dir}, and the kernel's log."},
    {"slow_entry", LASTS, INFO, "An apply has taken 100 ms or more.",
     "Other commands wait meanwhile. Make that one faster, or split it."},
    {"slow_disk", LASTS, INFO, "Several writes of the log in a row were slow.",
     "Check the device that holds {dir}, and what else writes to it."},
    {"old_engine", LASTS, CRITICAL, "The member's engine is too old for its log or for a snapshot.",
     "Restart the member with the newer engine; its log is intact."},
    {"withholds", LASTS, WARNING,
     "The leader holds data back from a member that is too old for it, or would misread it.",
     "Restart that member with the leader's engine; it then catches up."},
    {"snapshot_fails", LASTS, WARNING, "The member's last snapshot has failed.",
     "Fix the engine if the error is its own. Otherwise check the space, the owner and the mode "
     "of {dir}. Until a snapshot is stored, the log grows." AFTER_A_BUG},
    {"background_paused", LASTS, WARNING,
     "The engine's background work, such as dropping garbage, has ended the process and is paused.",
     "Fix the engine: the member's standard error has the stack. A new build takes the work up at "
     "once. Until then, watch the free space on its disk."},
    {"snapshot_hangs", LASTS, WARNING, "The process that takes a snapshot makes no progress.",
     "Look at that process with a debugger: snapshot() may wait for another thread's lock. If you "
     "kill it, the member tries again."},
    {"slow_snapshot", LASTS, INFO, "The process that takes a snapshot has run for a long time.",
     "The log grows meanwhile. If that process is in an endless loop, kill it."},
    {"slow_call", LASTS, WARNING, "A callback of the engine has outlasted apply_timeout_ms.",
     "If it rightly takes so long, wait, or raise that option. Otherwise look at it with a "
     "debugger, and restart the member unless that restarts by itself."},
    {"loopback", ASKED, INFO,
     "The member listens on a loopback address, but has peers on other machines.",
     "Its own name resolves to a loopback address. Correct its /etc/hosts, or give it --bind, and "
     "restart it."},
    {"unverified_files", ASKED, INFO, "The engine saves files, and verifies none.",
     "A corrupt file can reach every member. Have the engine verify the new files of each snapshot "
     "in digest_snapshot()."},
    {"snapshot_refused", LASTS, WARNING,
     "The engine refuses to load a snapshot that it has received.",
     "Read its log, and give its engine what it lacks. The snapshot is offered again."},
    {"poisoned", LASTS, CRITICAL, "The member has stopped for a bug in its engine.",
     "Fix the engine, and restart the member; its log is intact. To get past a failing entry "
     "without a fix, restart the members with RGUARD_ON_REPEAT=tolerate, and ask again."},
    {"commit_lost", LASTS, CRITICAL,
     "The member has stopped, because it has committed writes that the leader lacks.",
     "Another member has returned on an old copy of its directory, or its disk has lost writes. "
     "Stop the clients, "
     "and keep {dir}, which may have the only copy. To go on with its writes, and give up what the "
     "others have taken since, "
     "stop all members, and make a new cluster of this one:\n"
     "  rguard-recover {dir} --new-cluster --accept-data-loss\n"
     "To give its writes up instead, move {dir} and its database aside, and start it empty."},
    {"log_behind", LASTS, WARNING, "The member's database has entries that its log has lost.",
     "Wait for a leader, and start the members that are down. If all members have this, their logs "
     "were put back from "
     "old copies. Stop them, move their directories aside, and start the one with the highest "
     "entry on its database, with "
     "--founding from-state. The others then start with empty databases."},
    {"no_padding", LASTS, CRITICAL,
     "The member has stopped, because no padding contains an overrun.",
     "No entry is to blame, so none can be rejected. Fix the engine, and restart the member; its "
     "log is intact. If the budget has run out, it also helps to restart it with a larger "
     "RGUARD_PADDING_MIB, by default 1024: enough for that padding, times the number of such "
     "blocks. No block gets more than 65536 bytes."},
    {"blocked", LASTS, CRITICAL,
     "An entry keeps failing in the engine, so the member applies nothing.", FIX_OR_REJECT},
    {"wrong_load", LASTS, CRITICAL,
     "A snapshot was loaded with another digest than it was saved with.",
     "A member without a state gets another's snapshot by itself. Fix how the engine loads or "
     "saves a snapshot if this lasts, and restart the member. Restart none that still has its "
     "state. To accept the state as it is, or a digest that was changed on purpose, see \"A wrong "
     "load\" in the manual's Troubleshooting."},
    {"no_state", LASTS, CRITICAL, "The member's snapshots are corrupt, so it has no state.",
     "Wait, and start the members that are down. Check the device that holds {dir}."},
    {"in_doubt", LASTS, WARNING,
     "The member's database may have had a wild write, so it serves nobody until it is rebuilt.",
     "Wait. If it lasts, start the members that are down, and mend the troubles of the others."},
    {"load_fails", LASTS, CRITICAL, "The engine fails to load intact snapshots.",
     "Fix how the engine loads a snapshot, or run the build that has written them. The member "
     "keeps its files, and tries again by itself. Restart no member that still has its state."},
    {"damaged_files", ASKED, INFO, "The engine has reported a damaged file.",
     "Check the device that holds the engine's files, and the kernel's log."},
    {"rejecting", ASKED, INFO, "A command was rejected in the last 15 minutes.",
     "Fix the engine: the clients of those commands get an error. Each member keeps the last "
     "commands as {dir}/rejected-INDEX. One on which a command has crashed also has a bundle, "
     "which replays it." AFTER_A_BUG},
    {"deadly_queries", LASTS, WARNING,
     "A query has ended a member's process, and is refused for a while.",
     "Fix the engine. The standard error of the member that has ended has a report with the "
     "stack." AFTER_A_BUG},
    {"rejects_no_more", LASTS, CRITICAL,
     "So many commands in a row were rejected that no further one is.",
     "The build may crash on every command. Go back to the last one, or fix it."},
    {"needs_snapshot", ASKED, INFO, "The member asks its peers for a snapshot.",
     "Wait. If it lasts, start the members that are down, and mend the troubles of the others."},
    {"retries", ASKED, INFO, "The member will try the entry that blocks it again.",
     "If that succeeds, it goes on by itself."},
    {"needs_force", ASKED, INFO, "The entry that blocks the member can only be rejected by force.",
     "A restart of the members tries the entry again."},
    {"loading", LASTS, INFO, "The member is loading its snapshot.", "Wait."},
    {"behind", LASTS, INFO, "The member's engine is far behind its log.",
     "Wait: it catches up, or takes another member's state. If this lasts, its engine is slower "
     "than the load: check its machine."},
    {"backlog_full", LASTS, WARNING,
     "The member stores no more entries, because too many wait for its engine.",
     "Mend its other troubles. It stores entries again once it has applied some."},
    {"undecided", LASTS, INFO, "The member waits to hear what its peers have made of an entry.",
     "Wait. If it lasts, start the members that are down."},
    {"certificate", LASTS, WARNING, "A certificate expires soon, or has expired.",
     "Replace the files. The member reads them again by itself."},
    {"stale_credentials", LASTS, WARNING,
     "The member cannot use its changed key or certificate files.",
     "Mend the files before its next start, which would fail. Its log says what is wrong."},
    {"tolerated", LASTS, WARNING, "The member tolerates a memory bug of its engine.",
     "Fix the engine. Until then the members keep the bug from other memory, unless their budget "
     "for padding has run out. That cannot make a wrong command right, so check the data that the "
     "faulty code has written." AFTER_A_BUG},
    {"survived", LASTS, WARNING, "The member has gone on after a bad memory access.",
     "Fix the engine, and check the data that this code has written. The member's standard error "
     "has a report with the stacks. The count leaves out what no check has seen." AFTER_A_BUG},
    {"lost_writes", LASTS, CRITICAL,
     "The engine has lost writes in this process, because realloc() had moved their block.",
     "Fix the engine, which keeps a pointer across realloc(), and check the data that this code "
     "has written. The tolerated bug names the block." AFTER_A_BUG},
    {"thorough", LASTS, WARNING,
     "A non-voter's thorough heap has found a bug that the voters may have missed.",
     "Fix the engine, and check the data that this code has written. The member's standard error "
     "has a report with the stacks."},
    {"unguarded", ASKED, INFO, "Much of the process's memory lies outside the guarded heap.",
     "Build the engine to use the system's malloc(), and not an allocator of its own."},
    {"bundle", HAPPENS, INFO, "A violation has left a bundle.",
     "Give it to the author of the engine. It holds user data. This replays the bug, unless a "
     "query has caused it:\n  RGUARD_REPLAY=FILE PROGRAM ARGUMENTS"},
    {"restart_in_doubt", ASKED, INFO, "A restart in place may fail.",
     "Run it under a supervisor that starts it again when it ends."},
    {"dropped_log_lines", ASKED, INFO, "Standard error has not taken some log lines.",
     "Check the program that reads its standard error."},
    {"violation", HAPPENS, WARNING,
     "The engine has made a memory error, or has failed in a callback.",
     "Report it to the author of the engine."},
    {"probation", LASTS, INFO,
     "The member has rolled back, and no quorum has confirmed its state yet.",
     "Wait. If it lasts, start the members that are down."},
    {"diverged", LASTS, CRITICAL, "The member's state differs from that of the majority.",
     "Wait: it rebuilds its state. If that recurs, the engine is not deterministic."},
    {"other_build", LASTS, CRITICAL,
     "The member's build computes another state than the build of the majority.",
     "It keeps its files, stores entries and votes, but can catch no other member up. If its build "
     "is a fix, restart all members with "
     "that build, and do not wait until this one is ready. If their databases or snapshots have "
     "the old result, restore the cluster instead. If it is a regression, go back to the "
     "majority's build. If both should compute the same, as on two architectures, its state may be "
     "corrupt: stop it, move {dir} aside, and start it empty." AFTER_A_BUG},
    {"copied_majority", LASTS, CRITICAL,
     "The member's state differs from that of a majority which one member has filled unconfirmed.",
     "It has computed its state twice, and keeps its files. Decide which state is right. If it is "
     "the majority's, stop the member, move {dir} aside, and start it empty. If it is the "
     "member's, "
     "stop all nodes, and make a new cluster of it:\n"
     "  rguard-recover {dir} --new-cluster --accept-data-loss"},
    {"tie", LASTS, CRITICAL,
     "The members' states differ, and none has a majority, so they serve nobody.",
     "Start the members that are down, or empty ones in their place, so that one state gets a "
     "majority. The others meanwhile rebuild their states once, which may end the tie too."},
    {"repairing", LASTS, WARNING,
     "The member's directory is corrupt, and it asks its peers for the missing parts.",
     "Wait, and start the members that are down. If none comes back, stop it, and see what is "
     "left:\n  rguard-wal verify {dir}"},
    {"resyncing", LASTS, WARNING,
     "The member's directory is corrupt, and it waits for a leader to send it anew.",
     "It needs a leader with a majority of the others, so start those that are down. If none comes "
     "back, stop it, and see what is left:\n  rguard-wal verify {dir}"},
    {"log_damaged", LASTS, WARNING, "The member's log is corrupt in some places.",
     "Wait: it repairs that from its peers. Check the device that holds {dir}."},
    {"recovering", LASTS, INFO, "The member lacks entries, and has no vote until it has caught up.",
     "Wait. It needs a leader with a majority of the others."},
    {"receiving", LASTS, INFO, "The member is receiving a snapshot.", "Wait."},
    {"closing", ASKED, INFO, "The member is shutting down.", "Start it again when it has ended."},
    {"asking", LASTS, INFO, "The member's directory is empty, and it waits for its peers.",
     "It joins the others once they have a leader. Start those that are down, each on its own "
     "volume. Only if the cluster is new and has never had data, found it:\n  {member} found"},
    {"joining", LASTS, INFO, "The node has asked to join, and has not been added yet.",
     "Check the address after --join, and read the leader's log."},
    {"removed", LASTS, INFO, "The node is not a member of the cluster.",
     "Stop it, or make it a member:\n  {member} add {id} {address}"},
    {"not_a_member", ASKED, INFO, "No member answers at an address that was given.",
     "Check the address. It must be a peer port, not a port for clients."},
    {"slow_network", ASKED, INFO, "A round trip to a member takes long.",
     "Check the network, and the load on its machine."},
    {"lost_messages", ASKED, INFO, "The leader gets too few answers from a member.",
     "Check the network between them, and the load on both machines."},
    {"repeated_messages", ASKED, INFO, "The leader gets too many answers from a member.",
     "Check the network between them."},
    {"bad_frames", LASTS, INFO, "The member has refused frames or connections in the last minute.",
     "Its log says why. The cause may be a wrong key, a node that is no member, or a network that "
     "flips bits."},
};

#define ROWS (sizeof rows / sizeof rows[0])
static_assert(ROWS <= RGUARD_MAX_TROUBLES, "a watch has a place for each row");

const struct rguard_trouble *rguard__troubles(size_t *n)
{
    *n = ROWS;
    return rows;
}

const struct rguard_trouble *rguard__trouble(const char *code)
{
    for (const struct rguard_trouble *t = rows; t < rows + ROWS; t++) {
        if (strcmp(t->code, code) == 0) {
            return t;
        }
    }
    return NULL;
}

const char *rguard__severity_name(enum rguard_severity severity)
{
    static const char *const names[RGUARD_SEVERITIES] = {"info", "warning", "critical"};
    return names[severity];
}
