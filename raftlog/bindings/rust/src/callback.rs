// SPDX-License-Identifier: Apache-2.0

//! What all functions that C calls have in common.
//!
//! Invariant: C gets only shared references, and whatever it may change lies behind a lock. The
//! library calls an engine one callback at a time, so these locks never wait. But no `&mut` depends
//! on that, nor on the thread that a callback runs on.

use crate::{error::code_of, sys::*};
use std::os::raw::{c_int, c_void};
use std::panic::{self, catch_unwind, AssertUnwindSafe};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::{cell::Cell, io, mem, path::Path, process, ptr, slice, thread};

pub type Ptr = *mut c_void;

/// Every `Engine` has this trait, and so has `Stored`. Other crates cannot name or implement it.
pub trait Replicated: 'static {
    type Reply: Send;
    /// Queries see this part of the state.
    type Reader;
    /// The pointer `user` of every callback points to this.
    type State: Default + Send + Sync;

    /// Returns the callbacks and flags, without `user`.
    fn callbacks(state: &Self::State) -> rguard_engine;

    /// Runs before the replica is opened on the directory `dir`.
    fn prepare(state: &Self::State, dir: &Path) -> io::Result<()>;

    /// Runs `body`, or returns `None` while there is no state to read.
    fn read<T>(state: &Self::State, body: impl FnOnce(&Self::Reader) -> T) -> Option<T>;

    fn answer(reader: &Self::Reader, question: &[u8]) -> io::Result<Self::Reply>;

    /// Runs when the replica of a `Program` is closed.
    fn close(_state: &Self::State) {}

    /// Tells whether a request of this thread would come from inside a callback that C cannot detect.
    fn is_reentered() -> bool {
        false
    }
}

/// `apply` leaves its reply here, and gives the address to C as its result.
pub type LastReply<R> = Mutex<Option<R>>;

pub fn leave_reply<R>(last: &LastReply<R>, reply: R) -> Ptr {
    *lock(last) = Some(reply);
    last as *const LastReply<R> as Ptr
}

pub unsafe extern "C" fn take_reply<R>(reply: Ptr, last: Ptr) {
    reply.cast::<Option<R>>().write(lock(&*last.cast::<LastReply<R>>()).take());
}

pub fn no_callbacks() -> rguard_engine {
    // SAFETY: Zero is a value of every field.
    rguard_engine { size: mem::size_of::<rguard_engine>(), ..unsafe { mem::zeroed() } }
}

pub fn flag_if(is_set: bool, flag: rguard_engine_flag) -> u64 {
    u64::from(if is_set { flag } else { 0 })
}

/// Returns the time of the entry that is being applied, if it has one. Call it only from `apply`.
pub unsafe fn entry_time() -> Option<u64> {
    u64::try_from(rguard_command_time_ms()).ok().filter(|&ms| ms != 0)
}

/// Only a query's panic leaves the process running, and a query changes nothing. So poison is ignored.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

thread_local!(static IN_CALLBACK: Cell<bool> = const { Cell::new(false) });

pub fn is_in_callback() -> bool {
    IN_CALLBACK.with(Cell::get)
}

thread_local!(static CALLED_BY_C: Cell<bool> = const { Cell::new(false) });

/// Runs `body`, of which the library is the caller, and catches its panic.
fn called_by_c<T>(body: impl FnOnce() -> T) -> thread::Result<T> {
    let outer = CALLED_BY_C.with(|flag| flag.replace(true));
    let result = catch_unwind(AssertUnwindSafe(body));
    CALLED_BY_C.with(|flag| flag.set(outer));
    result
}

/// Writes `text` to standard error as one line.
fn log(text: &str) {
    let line = text.replace('\0', "\\x00") + "\0";
    // SAFETY: The line ends with its only NUL.
    unsafe { rguard_log_stderr(ptr::null_mut(), RGUARD_LOG_ERROR as c_int, line.as_ptr().cast()) }
}

/// The usual hook prints a panic's message with its line breaks, by which a client could forge a line.
/// So such a panic of a callback is logged here instead. All others go to the hook that was there.
pub fn escape_panics() {
    static HOOKED: Once = Once::new();
    // No hook can be set during a panic.
    if thread::panicking() {
        return;
    }
    HOOKED.call_once(|| {
        let earlier = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let payload = info.payload();
            let literal = payload.downcast_ref::<&str>().copied();
            let message = literal.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
            let breaks = |c: char| c.is_control() || c == '\u{2028}' || c == '\u{2029}';
            match (message, info.location()) {
                (Some(text), Some(at)) if CALLED_BY_C.with(Cell::get) && text.contains(breaks) => {
                    log(&format!("raftguard: a callback panicked at {at}: {text}"))
                }
                _ => earlier(info),
            }
        }));
    });
}

/// Runs code of the engine, so that no panic reaches C.
pub fn caught<T>(body: impl FnOnce() -> T) -> thread::Result<T> {
    let outer = IN_CALLBACK.with(|flag| flag.replace(true));
    let result = called_by_c(body);
    IN_CALLBACK.with(|flag| flag.set(outer));
    result
}

/// Turns a panic into an abort, which the replica treats as a fault of the engine.
pub fn or_abort<T>(body: impl FnOnce() -> T) -> T {
    caught(body).unwrap_or_else(|_| process::abort())
}

/// C may pass null for no bytes, which a slice must not have.
pub unsafe fn bytes<'a>(data: *const c_void, len: usize) -> &'a [u8] {
    match len {
        0 => &[],
        _ => slice::from_raw_parts(data.cast(), len),
    }
}

/// Turns a panic into an abort too, for code that is no part of the engine and may make requests.
pub fn no_unwind<T>(body: impl FnOnce() -> T) -> T {
    called_by_c(body).unwrap_or_else(|_panic| process::abort())
}

thread_local!(static ENDS_REQUEST: Cell<bool> = const { Cell::new(false) });

/// Runs `body`, which ends a request on a replica's thread. It calls wakers and destructors, which may
/// be any code. They may begin requests, but must not wait for that thread.
pub fn end_request(body: impl FnOnce()) {
    let outer = ENDS_REQUEST.with(|flag| flag.replace(true));
    no_unwind(body);
    ENDS_REQUEST.with(|flag| flag.set(outer));
}

/// Tells whether a replica waits for this thread, which therefore cannot wait for a replica.
pub fn holds_up_replica() -> bool {
    is_in_callback() || ENDS_REQUEST.with(Cell::get)
}

/// Runs `body` as [`or_abort`] does, and returns its status.
pub fn status(callback: &str, body: impl FnOnce() -> io::Result<()>) -> c_int {
    or_abort(|| status_of(callback, body()))
}

/// A status has no room for the text of an error, so that is printed.
pub fn status_of(callback: &str, result: io::Result<()>) -> c_int {
    let report = |error: io::Error| {
        if error.raw_os_error().is_none() {
            log(&format!("raftguard: {callback}: {error}"));
        }
        code_of(&error)
    };
    result.map_or_else(report, |()| 0)
}
