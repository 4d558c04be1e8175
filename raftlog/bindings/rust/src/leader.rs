// SPDX-License-Identifier: Apache-2.0

//! Work that only the leader does (docs/guide/leases.md): its term, and proposals that end with it.

use crate::request::{Job, Request, Slot};
use crate::{callback::*, error::*, sys::*, Service};
use std::{mem, os::raw::c_int, sync::Arc};

struct Proposal {
    term: u64,
    command: Vec<u8>,
}

impl<E: Replicated> Service<E> {
    /// Returns the term in which this member believes that it leads, or `None`. It asks no peer, so
    /// another member may lead already.
    pub fn leader_term(&self) -> Result<Option<u64>, Error> {
        may_wait()?;
        self.leader_term_async().wait()
    }

    /// Works as [`Service::leader_term`], but returns at once.
    pub fn leader_term_async(&self) -> Request<Option<u64>> {
        let outcome = |term: Option<u64>, code| Some(Ok(check(code).map(|()| term)));
        // SAFETY: `read_term` gets the place for a term.
        unsafe {
            Request::begin(None, outcome, |done, user| {
                rguard_service_call_async(self.handle, Some(read_term), done, user)
            })
        }
    }

    /// Proposes a decision that this member has made as the leader of `term`, and waits until it is
    /// applied or that leadership ends. The command is neither forwarded nor retried, and its reply is
    /// dropped. It fails with the code [`ENOTLEADER`] if the leadership has ended before, and with
    /// [`Error::Unknown`] if it ends meanwhile. It may overtake commands that were submitted earlier.
    pub fn propose(&self, term: u64, command: &[u8]) -> Result<(), Error> {
        may_wait()?;
        self.propose_async(term, command).wait()
    }

    /// Works as [`Service::propose`], but returns at once.
    pub fn propose_async(&self, term: u64, command: &[u8]) -> Request<()> {
        // Once the replica has taken the proposal, `proposed` ends the request.
        let outcome = |_: Proposal, code| (code != 0).then(|| Ok(check(code)));
        // SAFETY: `propose` gets a job with a proposal.
        unsafe {
            Request::begin(Proposal { term, command: command.into() }, outcome, |done, user| {
                rguard_service_call_async(self.handle, Some(propose), done, user)
            })
        }
    }
}

pub(crate) fn may_wait() -> Result<(), Error> {
    check(if holds_up_replica() { negated(EDEADLK) } else { 0 })
}

// ---- what C calls ---------------------------------------------------------------------------------

unsafe fn term_of(replica: *mut rguard_replica) -> Option<u64> {
    let mut info =
        rguard_replica_info { size: mem::size_of::<rguard_replica_info>(), ..mem::zeroed() };
    let is_known = rguard_replica_info(replica, &mut info) == 0;
    (is_known && info.role == RGUARD_ROLE_LEADER as c_int).then_some(info.term)
}

unsafe extern "C" fn read_term(term: Ptr, replica: *mut rguard_replica) -> c_int {
    *term.cast() = term_of(replica);
    0
}

unsafe extern "C" fn propose(job: Ptr, replica: *mut rguard_replica) -> c_int {
    let Job { work: Proposal { term, command }, slot, .. } = &*job.cast::<Job<Proposal, ()>>();
    if term_of(replica) != Some(*term) {
        return RGUARD_ENOTLEADER;
    }
    let slot = Arc::into_raw(Arc::clone(slot));
    let code = rguard_propose(
        replica,
        command.as_ptr().cast(),
        command.len(),
        Some(proposed),
        slot as Ptr,
    );
    if code != 0 {
        drop(Arc::from_raw(slot));
    }
    code
}

unsafe extern "C" fn proposed(slot: Ptr, code: c_int, _result: Ptr, _index: u64) {
    // A proposal that a closing replica cancels may still be applied.
    let code = if code == RGUARD_ECANCELED { RGUARD_ELOST } else { code };
    end_request(|| Arc::from_raw(slot as *const Slot<()>).end(Ok(check(code))));
}
