/* SPDX-License-Identifier: Apache-2.0 */
/* This model has three voters whose engines may lose their state, and which then campaign and give
 * way under the rules of raftlog/replica/recovery/stateless.h. check.sh runs it.
 *
 * Time passes in election timeouts. A voter that may campaign does so after one or two of them.
 * Within one, a leader reaches every voter that runs, and gives way if it can. An election is one
 * step, so no vote is split and there is one leader at a time. Each leader appends an entry.
 *
 * The assertions are these:
 *
 *  - Every leader has every committed entry.
 *  - A voter without a state does not campaign while one with a state can win, unless a voter has
 *    stopped, started, or lost or found its state since there last was a leader.
 *  - If a majority runs, and one of them has a state, then one with a state leads within BOUND
 *    election timeouts of the last such change.
 *  - The leadership does not go round in a circle, which would use up the bits of a log.
 *
 * These settings say what may happen. Each is 0 unless it is defined.
 *
 *     FAULTS     how often a voter stops, or loses its state; it may start with or without one
 *     BARRED     whether a voter with a state stays out of elections while a longer log is there,
 *                as under a vote floor, so that there is no candidate to refuse
 *     COMPACTED  whether a voter without a state may have dropped entries that another one lacks
 *
 * OFF names one rule that is switched off. Each comment below says what such a voter then does. */
#define CAMPAIGNS 1  /* It never campaigns. */
#define WAITS     2  /* It campaigns as any other voter does. */
#define TRIES     3  /* It campaigns as soon as it has refused a candidate. */
#define REFUSAL   4  /* It waits the longer time even if it has refused a candidate. */
#define PATIENCE  5  /* It campaigns only if it has refused a candidate. */
#define RECENT    6  /* It counts a refusal from before the last leader. */
#define LED       7  /* It does not begin to wait anew when it has led itself. */
#define GIVES_WAY 8  /* It goes on leading. */
#define WHOLE_LOG 9  /* It gives way to a voter that lacks some of its log. */
#define STATE     10 /* It gives way to a voter that has no state either. */
#define VOTES     11 /* It does not vote. */
#define CHECKS    12 /* It votes for a shorter log, so as not to bar the election. */
#define KEEPS     13 /* It gives up its log with its state. */

#ifndef OFF
#define OFF 0
#endif
#ifndef FAULTS
#define FAULTS 0
#endif
#ifndef BARRED
#define BARRED 0
#endif
#ifndef COMPACTED
#define COMPACTED 0
#endif

#define N      3
#define NOBODY N
/* These two are the constants of raftlog/replica/recovery/stateless.c. */
#define LAST_RESORT_TIMEOUTS 10
#define REFUSED_TIMEOUTS     3
/* If the handover message is lost, the successor campaigns within two more election timeouts. */
#ifndef BOUND
#define BOUND ((BARRED -> LAST_RESORT_TIMEOUTS : REFUSED_TIMEOUTS) + 2)
#endif

/* A log is a set of entries, and a later entry is a higher bit. So the greater number is the log
 * that is more up to date. Node 0 leads at first, and nobody else has its entry yet. */
short log[N], committed, newest = 1;
byte leader = 0;
bool runs[N] = true, has_state[N] = true;
/* The election timer of a voter has run for this long. */
byte timer[N];
/* A voter without a state has seen no leader for this long, and may have refused a candidate. */
byte quiet[N];
bool refused[N];
byte faults;
/* These two only serve the assertions. */
bool is_calm = true;
byte waited;
hidden byte k;

#define NEXT(n) (((n) + 1) % N)
#define PREV(n) (((n) + 2) % N)
#define ANY(test) (test(0) || test(1) || test(2))
#define MAJORITY_RUNS (runs[0] + runs[1] + runs[2] >= 2)

/* This is rguard__is_last_resort(). */
#define OTHERS_ARE_A_MAJORITY(n) (runs[NEXT(n)] && runs[PREV(n)])
#define IS_LAST_RESORT(n) \
    (OFF == WAITS || OFF != CAMPAIGNS && \
     (quiet[n] >= LAST_RESORT_TIMEOUTS && OFF != PATIENCE || \
      refused[n] && OFF != REFUSAL && \
      (quiet[n] >= REFUSED_TIMEOUTS || !OTHERS_ARE_A_MAJORITY(n) || OFF == TRIES)))

#define IS_AHEAD(j, n) (runs[j] && log[j] > log[n])
#define IS_BARRED(n)   (BARRED && (IS_AHEAD(NEXT(n), n) || IS_AHEAD(PREV(n), n)))
#define MAY_CAMPAIGN(n) \
    (leader == NOBODY && runs[n] && (has_state[n] -> !IS_BARRED(n) : IS_LAST_RESORT(n)))
#define GRANTS(j, n) \
    (runs[j] && (has_state[j] || OFF != VOTES) && \
     (log[n] >= log[j] || !has_state[j] && OFF == CHECKS))
#define WINS(n)      (GRANTS(NEXT(n), n) || GRANTS(PREV(n), n))
#define CAN_SERVE(n) (runs[n] && has_state[n])
#define CAN_WIN(n)   (CAN_SERVE(n) && !IS_BARRED(n) && WINS(n))

/* A leader without a state has no snapshot to send in place of the entries that it has dropped. */
#define IS_OUT_OF_REACH(n) (COMPACTED && !has_state[leader] && (committed & ~log[n]) != 0)
#define CAN_APPEND(n) (leader != NOBODY && runs[n] && log[n] != log[leader] && !IS_OUT_OF_REACH(n))
/* This is successor(), which does not ask whether the voter is ready. */
#define IS_SUCCESSOR(n) \
    (leader != NOBODY && leader != n && !has_state[leader] && OFF != GIVES_WAY && runs[n] && \
     (has_state[n] || OFF == STATE) && (log[n] == log[leader] || OFF == WHOLE_LOG))
#define IS_DUE(n) (MAY_CAMPAIGN(n) && timer[n] == 2 || CAN_APPEND(n) || IS_SUCCESSOR(n))

/* A voter stops, starts, or loses or finds its state. A leader without a majority steps down. */
inline note_change()
{
    is_calm = leader != NOBODY;
    waited = 0;
    quiet[i] = 0;
    refused[i] = false;
    if :: leader != NOBODY && (!runs[leader] || !MAJORITY_RUNS) -> leader = NOBODY :: else fi
}

inline lose_state()
{
    has_state[i] = false;
    if :: OFF == KEEPS && leader != i -> log[i] = 0 :: else fi
}

inline lead()
{
    assert((committed & ~log[i]) == 0);
    assert(newest < 1 << 14);
    leader = i;
    newest = newest << 1;
    log[i] = log[i] | newest;
    is_calm = true;
    for (k : 0 .. N - 1) {
        timer[k] = 0;
        if
        :: k != i || OFF != LED -> quiet[k] = 0; refused[k] = refused[k] && OFF == RECENT
        :: else
        fi
    }
    if :: has_state[i] -> waited = 0 :: else fi
}

/* This is rguard__last_resort_observe(). */
inline observe(j)
{
    if
    :: IS_AHEAD(j, i) && !has_state[j] ->
        refused[j] = true;
        if :: MAY_CAMPAIGN(j) -> timer[j] = 2 :: else fi
    :: else
    fi
}

proctype node(byte i; byte a; byte b)
{
end:
    do
    :: d_step { MAY_CAMPAIGN(i) && timer[i] > 0 ->
        assert(has_state[i] || !is_calm || !ANY(CAN_WIN));
        timer[i] = 0;
        observe(a);
        observe(b);
        if :: WINS(i) -> lead() :: else fi }

    /* With the leader, this follower is a majority. */
    :: d_step { CAN_APPEND(i) -> log[i] = log[leader]; committed = committed | log[i] }

    /* The leader steps down. Its handover message makes this voter campaign, or is lost. */
    :: d_step { IS_SUCCESSOR(i) -> leader = NOBODY; timer[i] = 2 }
    :: d_step { IS_SUCCESSOR(i) -> leader = NOBODY }

    :: d_step { faults < FAULTS && runs[i] ->
        faults++; runs[i] = false; has_state[i] = true; timer[i] = 0; note_change() }
    :: d_step { faults < FAULTS && CAN_SERVE(i) -> faults++; lose_state(); note_change() }
    :: d_step { !runs[i] -> runs[i] = true; note_change() }
    :: d_step { !runs[i] -> runs[i] = true; lose_state(); note_change() }
    :: d_step { runs[i] && !has_state[i] -> has_state[i] = true; note_change() }
    od
}

proctype clock()
{
end:
    do
    :: d_step { !ANY(IS_DUE) && (leader == NOBODY || !has_state[leader]) ->
        for (k : 0 .. N - 1) {
            if
            :: leader == NOBODY && runs[k] ->
                timer[k] = timer[k] + (timer[k] < 2);
                quiet[k] = quiet[k] + (!has_state[k] && quiet[k] < LAST_RESORT_TIMEOUTS)
            :: else
            fi
        }
        waited = waited + (MAJORITY_RUNS && ANY(CAN_SERVE));
        assert(waited <= BOUND) }
    od
}

init
{
    atomic { log[0] = newest; run node(0, 1, 2); run node(1, 0, 2); run node(2, 0, 1); run clock() }
}
