/* SPDX-License-Identifier: Apache-2.0 */
/* This model has three replicas that apply the same committed log and compare their digests
 * (raftlog/protocol/digest.c, raftlog/replica/snapshot/unconfirmed.c). check.sh runs it.
 *
 * A replica may compute an entry wrongly, or be left with a wrong state by a rollback. Its digests
 * are wrong from that entry on. Any entry may be compared at any time, and a reply counts for ever,
 * also after its sender has given up that state. Probation never ends for want of a leader here.
 * Replica 0 may at any time compute its state anew, as a suspect does. No snapshot is asked for
 * unconfirmed here.
 *
 * The assertions are:
 *
 *     a replica whose digest is right is never found to have diverged
 *     a replica that was rolled back, or has diverged, may campaign again only when its state is
 *         right at that entry; one that has diverged stays barred across restarts
 *     a snapshot that is sent to another replica is right
 *
 * These settings say what may happen.
 *
 *     ERRORS  how many errors the replicas make in all; 1 by default
 *     ALIKE   1 if all errors lead to the same digest, as those with a lasting cause do; 0 by default
 *
 * OFF names one rule that is switched off. Each comment below says what then happens. */
#define TIE      1 /* One peer with another digest is enough to have diverged. */
#define MAJORITY 2 /* Two peers are a majority against a replica although they differ. */
#define QUORUM   3 /* Probation ends on any reply. */
#define INDEX    4 /* Probation ends on agreement about an earlier entry. */
#define MARKER   5 /* A restart ends the probation of a replica that has diverged. */
#define CONFIRM  6 /* Any reply confirms a snapshot. */
#define EARLIER  7 /* Agreement about an earlier entry confirms a snapshot. */
#define WITHHOLD 8 /* A snapshot that nobody has confirmed is sent. */
#define UNKNOWN  9  /* A snapshot is confirmed if no peer has shown another digest. */
#define REPLAY   10 /* A replay confirms a snapshot whatever digest it gives. */
#define BASE     11 /* A replay from a withheld snapshot confirms one. */

#ifndef OFF
#define OFF 0
#endif
#ifndef ERRORS
#define ERRORS 1
#endif
#ifndef ALIKE
#define ALIKE 0
#endif

#define N   3
#define LEN 2

/* A digest is NONE if it is not known, RIGHT, or the one that the latest error has led to. */
#define NONE     0
#define RIGHT    1
#define WRONG    (ALIKE -> 2 : 1 + errors)

#define DIGEST(i, x)    digest[(i) * LEN + (x) - 1]
#define REPLY(i, x)     reply[(i) * LEN + (x) - 1]
#define STATE(i)        (applied[i] == 0 -> RIGHT : DIGEST(i, applied[i]))
#define AGREES(i, j, x) (DIGEST(i, x) != NONE && REPLY(j, x) == DIGEST(i, x))
#define DIFFERS(i, j, x) (DIGEST(i, x) != NONE && REPLY(j, x) != NONE && !AGREES(i, j, x))

byte applied[N], digest[N * LEN], reply[N * LEN];
/* A replica is on probation for this entry, or 0. If it has diverged, a marker file says so. */
byte probation[N];
bool diverged[N];
/* A replica's snapshot is at this entry, or 0, and has this digest. */
byte snapshot[N], content[N];
bool withheld[N];
/* Replica 0 had this digest at this entry before it computed its state anew. */
byte first_index, first_result;
byte errors;
hidden byte k;

/* Replica i gives up its state, and loads its snapshot. */
inline reload(i)
{
    for (k : 1 .. LEN) { DIGEST(i, k) = (k == snapshot[i] -> content[i] : NONE) };
    applied[i] = snapshot[i]
}

inline store(i, unconfirmed)
{
    snapshot[i] = applied[i];
    content[i] = STATE(i);
    withheld[i] = unconfirmed
}

/* These are the steps that replica i takes on the reply of j about entry x. The third one is h. */
#define HEAR(i, j, h, x)                                                                    \
    :: d_step { DIFFERS(i, j, x) && (REPLY(h, x) == REPLY(j, x) || OFF == TIE ||            \
                                     OFF == MAJORITY && DIFFERS(i, h, x)) ->                \
        assert(DIGEST(i, x) != RIGHT);                                                      \
        probation[i] = (diverged[i] -> probation[i] : x); diverged[i] = true; reload(i) }   \
    :: d_step { probation[i] != 0 && (x >= probation[i] || OFF == INDEX) &&                 \
                (AGREES(i, j, x) || OFF == QUORUM && DIFFERS(i, j, x)) ->                   \
        k = (x > probation[i] -> x : probation[i]);                                         \
        assert(DIGEST(i, k) == RIGHT);                                                      \
        probation[i] = 0; diverged[i] = false }                                             \
    :: d_step { applied[i] > snapshot[i] && (x == applied[i] || OFF == EARLIER) &&          \
                (AGREES(i, j, x) || OFF == CONFIRM && DIFFERS(i, j, x)) -> store(i, false) }

/* Replica i gets the snapshot of j if it lags or has diverged. */
#define PAIR(i, j, h)                                                                       \
    HEAR(i, j, h, 1) HEAR(i, j, h, 2)                                                       \
    :: d_step { snapshot[j] > (diverged[i] -> 0 : applied[i]) &&                            \
                (!withheld[j] || OFF == WITHHOLD) ->                                        \
        assert(content[j] == RIGHT);                                                        \
        snapshot[i] = snapshot[j]; content[i] = content[j]; withheld[i] = false; reload(i) }

/* The replicas are alike, so the first error is replica 0's, and the second is not replica 2's. */
#define MAY_ERR(i) (errors < ERRORS && errors >= (i) && applied[i] > snapshot[i])

/* These are the steps that replica i takes by itself: it applies an entry, errs in it, rolls it
 * back badly, replies, withholds a snapshot, or restarts. A rollback or a withheld snapshot that
 * leaves the right state adds nothing to the search. */
#define NODE(i, j, h)                                                                       \
    PAIR(i, j, h) PAIR(i, h, j)                                                             \
    :: d_step { applied[i] < LEN -> k = STATE(i); applied[i]++; DIGEST(i, applied[i]) = k } \
    :: d_step { MAY_ERR(i) -> errors++; DIGEST(i, applied[i]) = WRONG }                  \
    :: d_step { MAY_ERR(i) && probation[i] == 0 ->                                          \
        errors++; DIGEST(i, applied[i]) = WRONG; probation[i] = applied[i] }             \
    :: d_step { applied[i] > 0 -> REPLY(i, applied[i]) = STATE(i) }                         \
    :: d_step { applied[i] > snapshot[i] && STATE(i) != RIGHT -> store(i, true) }           \
    :: d_step { reload(i);                                                                  \
        probation[i] = (diverged[i] && OFF != MARKER -> probation[i] : 0);                  \
        assert(!diverged[i] || probation[i] != 0 || STATE(i) == RIGHT) }

active proctype cluster()
{
    do
    NODE(0, 1, 2)
    NODE(1, 2, 0)
    NODE(2, 0, 1)
    :: d_step { applied[0] > snapshot[0] && (!withheld[0] || OFF == BASE) ->
        first_index = applied[0]; first_result = STATE(0); reload(0) }
    :: d_step { first_index == applied[0] && applied[0] > snapshot[0] &&
                (STATE(0) == first_result || OFF == REPLAY) ->
        first_index = 0; first_result = NONE; store(0, false) }
    :: d_step { OFF == UNKNOWN && applied[0] > snapshot[0] &&
                !DIFFERS(0, 1, applied[0]) && !DIFFERS(0, 2, applied[0]) -> store(0, false) }
    od
}
