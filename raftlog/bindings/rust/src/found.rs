// SPDX-License-Identifier: Apache-2.0

//! The call that founds a new cluster (docs/operate/cluster.md).

use crate::{callback::*, error::*, leader::may_wait, request::Request, sys::*, Service};
use std::os::raw::{c_char, c_int};

type Why = [c_char; 512];

impl<E: Replicated> Service<E> {
    /// Founds a new cluster, as `rguard-member ADDRESS found` does. Call it when somebody has said that the
    /// cluster is new. It fails with the code [`EBUSY`] while a first member has not answered, and with
    /// another if there is a cluster already, or a first member has other peers.
    pub fn found(&self) -> Result<(), Error> {
        may_wait()?;
        let outcome = |why: Why, code| match why[0] {
            0 => Some(Ok(check(code))),
            // SAFETY: The library ends its text with a zero.
            _ => Some(Ok(Err(Error::Failed { code, why: unsafe { text(why.as_ptr()) } }))),
        };
        // SAFETY: `found` gets the place for a text.
        unsafe {
            Request::begin([0; 512], outcome, |done, user| {
                rguard_service_call_async(self.handle, Some(found), done, user)
            })
        }
        .wait()
    }
}

unsafe extern "C" fn found(why: Ptr, replica: *mut rguard_replica) -> c_int {
    let why = &mut *why.cast::<Why>();
    rguard_replica_found(replica, why.as_mut_ptr(), why.len())
}
