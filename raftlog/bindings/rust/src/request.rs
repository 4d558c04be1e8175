// SPDX-License-Identifier: Apache-2.0

//! The future of a request, and the callback that ends it.
//!
//! ```text
//! the caller's side   Request --> Slot <-- Job   the replica's side, which C owns until `done`
//! ```
//!
//! Invariant: C never gets a pointer into a `Request`, and a `Request` has none into its service. So
//! either may be moved, dropped or forgotten at any time. No waker and no destructor runs while a slot
//! is locked, since these may use the request.

use crate::{callback::*, error::*, sys::*};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::{future::Future, mem, os::raw::c_int, panic::resume_unwind, pin::Pin, thread};

/// A request that has begun, and a future of its reply, for any executor. It makes progress without
/// being polled, and may outlive its service.
///
/// Dropping it frees it, but cancels nothing: the outcome of its command is then unknown.
///
/// Its waker is called on the replica's thread. There it must not block, and a panic is a crash.
#[must_use = "the request has begun, and only its future tells the outcome"]
pub struct Request<T>(Arc<Slot<T>>);

/// The outer error is the panic of a query.
pub type Outcome<T> = thread::Result<Result<T, Error>>;

pub struct Slot<T>(Mutex<Stage<T>>);

enum Stage<T> {
    Open(Option<Waker>),
    Ended(Outcome<T>),
    /// The future has given its outcome, or was dropped.
    Closed,
}

/// The callbacks of a request get the address of this. They may take it for that of `work`.
#[repr(C)]
pub struct Job<W, T> {
    pub work: W,
    pub slot: Arc<Slot<T>>,
    outcome: fn(W, c_int) -> Option<Outcome<T>>,
}

impl<T> Request<T> {
    /// Waits for the reply on this thread. A waker or an engine cannot wait, and gets [`Error::Unknown`]
    /// for a request that is still open.
    pub fn wait(mut self) -> Result<T, Error> {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        loop {
            match Pin::new(&mut self).poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(reply) => return reply,
                Poll::Pending if holds_up_replica() => return Err(Error::Unknown),
                Poll::Pending => thread::park(),
            }
        }
    }

    /// Makes a job of `work`, and lets `queue` give it to C. When the job has ended, `outcome` gets the
    /// work and the status. It returns `None` if another callback is going to end the request.
    ///
    /// # Safety
    /// If `queue` returns 0, C must call the given callback once, and last, with the given pointer.
    /// `work` must be valid until then, and fit for the replica's thread.
    pub(crate) unsafe fn begin<W>(
        work: W,
        outcome: fn(W, c_int) -> Option<Outcome<T>>,
        queue: impl FnOnce(rguard_done_cb, Ptr) -> c_int,
    ) -> Self {
        let slot = Arc::new(Slot(Mutex::new(Stage::Open(None))));
        let job = Box::into_raw(Box::new(Job { work, slot: Arc::clone(&slot), outcome })).cast();
        // request.h forbids requests from an engine, but detects only those that block.
        let code = if is_in_callback() { negated(EDEADLK) } else { queue(Some(done::<W, T>), job) };
        if code != 0 {
            done::<W, T>(job, code);
        }
        Self(slot)
    }
}

impl<T> Future for Request<T> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context) -> Poll<Self::Output> {
        let waits = Stage::Open(Some(context.waker().clone()));
        match self.0.replace_if_open(waits) {
            Ok(_former) => Poll::Pending,
            Err(_unused) => match self.0.close() {
                Stage::Ended(outcome) => {
                    Poll::Ready(outcome.unwrap_or_else(|panic| resume_unwind(panic)))
                }
                _ => panic!("a request is polled after its end"),
            },
        }
    }
}

impl<T> Drop for Request<T> {
    /// The waker goes now, because it keeps its task alive.
    fn drop(&mut self) {
        self.0.close();
    }
}

impl<T> Slot<T> {
    /// Leaves `outcome` for the future and wakes its task, unless the future was dropped.
    pub fn end(&self, outcome: Outcome<T>) {
        if let Ok(Stage::Open(Some(waker))) = self.replace_if_open(Stage::Ended(outcome)) {
            waker.wake();
        }
    }

    /// Returns the former stage, or gives `next` back. Either is then dropped without the lock.
    fn replace_if_open(&self, next: Stage<T>) -> Result<Stage<T>, Stage<T>> {
        match &mut *lock(&self.0) {
            stage @ Stage::Open(_) => Ok(mem::replace(stage, next)),
            _ => Err(next),
        }
    }

    fn close(&self) -> Stage<T> {
        mem::replace(&mut lock(&self.0), Stage::Closed)
    }
}

struct Unpark(thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

// ---- what C calls ---------------------------------------------------------------------------------

unsafe extern "C" fn done<W, T>(job: Ptr, code: c_int) {
    end_request(|| {
        let Job { work, slot, outcome } = *Box::from_raw(job.cast::<Job<W, T>>());
        if let Some(outcome) = outcome(work, code) {
            slot.end(outcome);
        }
    });
}
