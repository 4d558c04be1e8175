// SPDX-License-Identifier: Apache-2.0

//! A small state in memory, and the callbacks of engine.h that are made from it.

use crate::callback::*;
use crate::{error::negated, sys::*};
use std::os::raw::{c_int, c_void};
use std::{io, path::Path, ptr, sync::Mutex};

/// A state machine, whose default value is the empty state. It must not call its service.
pub trait Engine: Default + Send + 'static {
    type Reply: Send;

    /// Raise this when `apply` learns new commands: see [`crate::Service::submit_versioned`].
    const ENGINE_VERSION: u64 = 0;

    /// Set this to have the leader give each command a time, for [`Self::on_leader_time`].
    const HAS_LEADER_TIME: bool = false;

    /// Commands begin with a stamp of this many bytes, up to 256, such as a random number. It is left
    /// out when a command is compared with a poison pill.
    const STAMP_BYTES: u64 = 0;

    /// Only commands that need at least this version have a time or a stamp. A cluster that exists
    /// sets it to a new `ENGINE_VERSION`, and never changes these three constants afterwards.
    const STAMP_VERSION: u64 = 0;

    /// This command is the first that `apply` gets after a backup's restore or `rguard-recover`. Raise
    /// `ENGINE_VERSION` when you add it.
    const AFTER_RESTORE: Option<&'static [u8]> = None;

    /// Gets the time of an entry, in ms since 1970, before `apply` gets its command. An idle leader
    /// also sends times without commands. A time can step back, so keep the highest in the state.
    fn on_leader_time(&mut self, _ms: u64) {}

    /// Applies a command, and must be deterministic: beware the order of a `HashMap`. A panic
    /// restarts the process, because the state may be half changed, so reply to a bad command.
    fn apply(&mut self, command: &[u8]) -> Self::Reply;

    /// Answers a question. A panic goes on in the thread that has asked.
    fn query(&self, question: &[u8]) -> Self::Reply;

    /// Returns a digest of the content. It is called after each command, so keep a sum.
    fn digest(&self) -> u64;

    /// Serialises the state. Only the empty state may give no bytes.
    fn snapshot(&self) -> Vec<u8>;

    /// Reads a snapshot, or returns `None` for an unknown format, which then stays on the disk. It
    /// also runs on a worker thread, to check each new snapshot against the digest.
    ///
    /// `None` is final until the member is started anew. For a fault that may pass, panic: the
    /// process then restarts, and tries again.
    fn restore(snapshot: &[u8]) -> Option<Self>;
}

pub struct State<E: Engine> {
    /// The engine is made once the flags of a `Program` are known.
    engine: Mutex<Option<E>>,
    last: LastReply<E::Reply>,
}

impl<E: Engine> Default for State<E> {
    fn default() -> Self {
        Self { engine: Mutex::new(None), last: Mutex::new(None) }
    }
}

impl<E: Engine> Replicated for E {
    type Reply = <E as Engine>::Reply;
    type Reader = E;
    type State = State<E>;

    fn callbacks(_: &State<E>) -> rguard_engine {
        rguard_engine {
            apply: Some(apply::<E>),
            snapshot: Some(snapshot::<E>),
            restore: Some(restore::<E>),
            digest: Some(digest::<E>),
            version: E::ENGINE_VERSION,
            digest_snapshot: Some(digest_snapshot::<E>),
            flags: flag_if(E::HAS_LEADER_TIME, RGUARD_ENGINE_TIME),
            stamp_bytes: E::STAMP_BYTES,
            stamp_version: E::STAMP_VERSION,
            after_restore: E::AFTER_RESTORE.map_or(ptr::null(), |command| command.as_ptr().cast()),
            after_restore_len: E::AFTER_RESTORE.map_or(0, <[u8]>::len),
            ..no_callbacks()
        }
    }

    fn prepare(state: &State<E>, _: &Path) -> io::Result<()> {
        *lock(&state.engine) = Some(E::default());
        Ok(())
    }

    fn read<T>(state: &State<E>, body: impl FnOnce(&E) -> T) -> Option<T> {
        lock(&state.engine).as_ref().map(body)
    }

    fn answer(engine: &E, question: &[u8]) -> io::Result<Self::Reply> {
        Ok(engine.query(question))
    }
}

// ---- what C calls ---------------------------------------------------------------------------------

extern "C" {
    fn malloc(bytes: usize) -> Ptr;
}

unsafe fn with_engine<E: Engine, T>(user: Ptr, body: impl FnOnce(&mut E) -> T) -> T {
    let state = &*user.cast::<State<E>>();
    or_abort(|| body(lock(&state.engine).as_mut().expect("the engine is made before its replica")))
}

/// Gives the engine that `snapshot` holds to `then`, and returns a status.
fn with_restored<E: Engine>(snapshot: &[u8], then: impl FnOnce(E)) -> c_int {
    or_abort(|| {
        let engine = if snapshot.is_empty() { Some(E::default()) } else { E::restore(snapshot) };
        engine.map(then).map_or(RGUARD_EUNSUPPORTED, |()| 0)
    })
}

unsafe extern "C" fn apply<E: Engine>(
    user: Ptr,
    _index: u64,
    command: *const c_void,
    len: usize,
    result: *mut Ptr,
) -> c_int {
    let last = &(*user.cast::<State<E>>()).last;
    with_engine(user, |engine: &mut E| {
        if let Some(ms) = entry_time() {
            engine.on_leader_time(ms);
        }
        // An entry that only advances the time has no command.
        if !command.is_null() {
            *result = leave_reply(last, engine.apply(bytes(command, len)));
        }
    });
    0
}

unsafe extern "C" fn digest<E: Engine>(user: Ptr) -> u64 {
    with_engine(user, |engine: &mut E| engine.digest())
}

unsafe extern "C" fn snapshot<E: Engine>(user: Ptr, data: *mut Ptr, len: *mut usize) -> c_int {
    let made = with_engine(user, |engine: &mut E| engine.snapshot());
    let copy = malloc(made.len() + 1); // The replica frees this.
    if copy.is_null() {
        return negated(ENOMEM);
    }
    ptr::copy_nonoverlapping(made.as_ptr(), copy.cast(), made.len());
    (*data, *len) = (copy, made.len());
    0
}

unsafe extern "C" fn restore<E: Engine>(user: Ptr, data: *const c_void, len: usize) -> c_int {
    with_restored(bytes(data, len), |new| with_engine(user, |engine: &mut E| *engine = new))
}

unsafe extern "C" fn digest_snapshot<E: Engine>(
    _user: Ptr,
    what: *const rguard_load,
    digest: *mut u64,
) -> c_int {
    let mut made = vec![0u8; (*what).bytes as usize];
    match rguard_stream_read((*what).stream, made.as_mut_ptr().cast(), made.len()) {
        0 => with_restored(&made, |engine: E| *digest = engine.digest()),
        error => error,
    }
}
