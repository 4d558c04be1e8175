// SPDX-License-Identifier: Apache-2.0

//! A replicated value that any thread can use, on any member: implement [`Engine`], and open a
//! [`Service`]. No caller needs `unsafe`.
//!
//! Rust's default allocator and all C libraries use the guarded heap. A memory fault in `unsafe`
//! code or in C restarts the process in place, so nothing ever jumps over a destructor.

// Clippy 1.63 takes the constant inside `thread_local!` for a mistake.
#![allow(clippy::declare_interior_mutable_const)]

mod sys;

use std::ffi::{CStr, CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use std::{cell::Cell, fmt, mem, path::PathBuf, process, ptr, slice, thread, time::Duration};
use sys::*;

/// A state machine, whose default value is the empty state. It must not call its service.
pub trait Engine: Default + Send + 'static {
    type Reply: Send;

    /// Raise this when `apply` learns new commands: see [`Service::submit_versioned`].
    const ENGINE_VERSION: u64 = 0;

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
    /// With [`DEFAULTS_0_8`], `None` is final until the member is started anew. For a fault that may
    /// pass, panic: the process then restarts, and tries again.
    fn restore(snapshot: &[u8]) -> Option<Self>;
}

#[derive(Debug, PartialEq, Eq)]
pub enum Error {
    /// The command may have been applied, or may still be.
    Unknown,
    /// Nothing was done, and nothing will be. `code` is an error of error.h or a negative errno.
    Failed { code: i32, why: String },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Error::Unknown => f.write_str("it is not known whether the command was applied"),
            Error::Failed { why, .. } => f.write_str(why),
        }
    }
}

impl std::error::Error for Error {}

/// These are as in `struct rguard_replica_options`. Those after `peers` may keep their defaults.
/// A program may write out all fields, so no release adds one: a new option gets a call of its own.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub dir: PathBuf,
    pub id: u64,
    pub address: String,
    pub peers: Vec<(u64, String)>,
    pub bind: Option<String>,
    pub join: Option<String>,
    pub key_file: Option<PathBuf>,
    pub election_ms: u32,
    pub heartbeat_ms: u32,
    pub snapshot_threshold: u32,
    pub watch: bool,
    /// A new program sets this to [`DEFAULTS_0_8`]. With 0 it gets the defaults of release 0.4.
    pub defaults: u64,
    pub priority: i64,
}

/// This value of [`Options::defaults`] asks for the defaults that release 0.5 recommends.
pub const DEFAULTS_0_5: u64 = RGUARD_DEFAULTS_0_5;

/// This value of [`Options::defaults`] asks for the defaults that release 0.6 recommends.
pub const DEFAULTS_0_6: u64 = RGUARD_DEFAULTS_0_6;

/// This value of [`Options::defaults`] asks for the defaults that release 0.7 recommends.
pub const DEFAULTS_0_7: u64 = RGUARD_DEFAULTS_0_7;

/// This value of [`Options::defaults`] asks for the defaults that release 0.8 recommends.
pub const DEFAULTS_0_8: u64 = RGUARD_DEFAULTS_0_8;

/// This code of [`Error::Failed`] says that a member is too old for the command.
pub const EOLDMEMBER: i32 = RGUARD_EOLDMEMBER;

/// One member of a cluster, with its engine and a thread that runs both. It logs to standard error.
/// Dropping it hands leadership over, and waits until the replica is closed.
pub struct Service<E: Engine> {
    handle: Ptr,
    state: *mut State<E>,
    /// The replica keeps pointers to these two.
    strings: Vec<CString>,
    peers: Vec<rguard_peer>,
}

// SAFETY: service.h may be called from any thread, and runs the callbacks that use the state one at
// a time.
unsafe impl<E: Engine> Send for Service<E> {}
unsafe impl<E: Engine> Sync for Service<E> {}

struct State<E: Engine> {
    engine: E,
    last: Option<E::Reply>,
}

struct Query<E: Engine> {
    state: *const State<E>,
    reply: Option<thread::Result<E::Reply>>,
}

impl<E: Engine> Service<E> {
    /// Opens the directory, which must exist, and starts the member.
    pub fn open(options: &Options) -> Result<Self, Error> {
        let state = Box::into_raw(Box::new(State { engine: E::default(), last: None }));
        let mut this = Self { handle: ptr::null_mut(), state, strings: vec![], peers: vec![] };
        for (id, address) in &options.peers {
            let address = this.keep(Some(address))?;
            this.peers.push(rguard_peer { id: *id, address });
        }
        let engine = rguard_engine {
            size: mem::size_of::<rguard_engine>(),
            user: state.cast(),
            apply: apply::<E>,
            snapshot: snapshot::<E>,
            restore: restore::<E>,
            digest: digest::<E>,
            arenas: Default::default(),
            version: E::ENGINE_VERSION,
            digest_snapshot: digest_snapshot::<E>,
        };
        let options = rguard_replica_options {
            size: mem::size_of::<rguard_replica_options>(),
            dir: this.keep(Some(&options.dir))?,
            id: options.id,
            address: this.keep(Some(&options.address))?,
            peers: this.peers.first().map_or(ptr::null(), |_| this.peers.as_ptr()),
            n_peers: this.peers.len(),
            engine: &engine,
            bind: this.keep(options.bind.as_ref())?,
            join: this.keep(options.join.as_ref())?,
            key_file: this.keep(options.key_file.as_ref())?,
            election_ms: options.election_ms,
            heartbeat_ms: options.heartbeat_ms,
            snapshot_threshold: options.snapshot_threshold,
            watch: options.watch,
            defaults: options.defaults,
            priority: options.priority,
            policy: RGUARD_POLICY_RESTART,
            log: Some(rguard_log_stderr),
            // SAFETY: Zero is a value of every field.
            ..unsafe { mem::zeroed() }
        };
        let mut why = [0; 512];
        // SAFETY: Both structs are copied, and what they point to lives until the service is closed.
        unsafe {
            match rguard_service_open(&options, &mut this.handle, why.as_mut_ptr(), why.len()) {
                0 => Ok(this),
                code => Err(Error::Failed { code, why: text(why.as_ptr()) }),
            }
        }
    }

    /// Has the cluster apply `command`, never more than once, and waits for the reply.
    pub fn submit(&self, command: &[u8], timeout: Duration) -> Result<E::Reply, Error> {
        self.submit_versioned(0, command, timeout)
    }

    /// Works as [`Service::submit`], for a command that needs at least this `version` of the engine.
    /// It fails with the code [`EOLDMEMBER`] until every member has that.
    pub fn submit_versioned(
        &self,
        version: u64,
        command: &[u8],
        timeout: Duration,
    ) -> Result<E::Reply, Error> {
        let mut reply: Option<E::Reply> = None;
        let (bytes, len) = (command.as_ptr(), command.len());
        let (ms, user) = (millis(timeout), ptr::addr_of_mut!(reply).cast());
        // SAFETY: No callback runs after the call has returned.
        check(unsafe {
            rguard_submit_versioned(self.handle, version, bytes, len, ms, take::<E>, user)
        })?;
        Ok(reply.expect("a command that was applied has a reply"))
    }

    /// Asks the engine, once it has every command that any member has acknowledged.
    pub fn query(&self, question: &[u8], timeout: Duration) -> Result<E::Reply, Error> {
        let mut query = Query { state: self.state, reply: None };
        let (ms, user) = (millis(timeout), ptr::addr_of_mut!(query).cast());
        // SAFETY: No callback runs after the call has returned.
        check(unsafe {
            rguard_query(self.handle, question.as_ptr(), question.len(), ms, ask::<E>, user)
        })?;
        query.reply.expect("a query that has run has a reply").map_err(|panic| resume_unwind(panic))
    }

    /// Answers every call that waits, and makes later ones fail.
    pub fn stop(&self) {
        // SAFETY: The handle is open until the service is dropped.
        unsafe { rguard_service_stop(self.handle) }
    }

    /// Returns a C string that lives as long as the service, or null for `None`.
    fn keep(&mut self, string: Option<impl AsRef<OsStr>>) -> Result<*const c_char, Error> {
        match string.map(|string| CString::new(string.as_ref().as_bytes())) {
            None => Ok(ptr::null()),
            Some(Err(_)) => Err(Error::Failed { code: -EINVAL, why: "an option has a NUL".into() }),
            Some(Ok(string)) => {
                self.strings.push(string);
                Ok(self.strings[self.strings.len() - 1].as_ptr())
            }
        }
    }
}

impl<E: Engine> Drop for Service<E> {
    fn drop(&mut self) {
        if IN_CALLBACK.with(Cell::get) {
            eprintln!("raftguard: an engine must not drop a service");
            process::abort();
        }
        // SAFETY: Outside a callback, closing waits until the last one has run.
        unsafe {
            rguard_service_close(self.handle);
            drop(Box::from_raw(self.state));
        }
    }
}

/// The result is never 0, which would mean no deadline.
fn millis(timeout: Duration) -> u32 {
    timeout.as_millis().clamp(1, u32::MAX.into()) as u32
}

fn check(code: c_int) -> Result<(), Error> {
    match code {
        0 => Ok(()),
        RGUARD_ELOST => Err(Error::Unknown),
        // SAFETY: Every code has a text.
        _ => Err(Error::Failed { code, why: unsafe { text(rguard_strerror(code)) } }),
    }
}

unsafe fn text(string: *const c_char) -> String {
    CStr::from_ptr(string).to_string_lossy().into_owned()
}

// ---- what C calls ---------------------------------------------------------------------------------

thread_local!(static IN_CALLBACK: Cell<bool> = const { Cell::new(false) });

/// Runs code of the engine, so that no panic reaches C.
fn caught<T>(body: impl FnOnce() -> T) -> thread::Result<T> {
    let outer = IN_CALLBACK.with(|flag| flag.replace(true));
    let result = catch_unwind(AssertUnwindSafe(body));
    IN_CALLBACK.with(|flag| flag.set(outer));
    result
}

/// Turns a panic into an abort, which the replica treats as a fault of the engine.
fn or_abort<T>(body: impl FnOnce() -> T) -> T {
    caught(body).unwrap_or_else(|_| process::abort())
}

/// C may pass null for no bytes, which a slice must not have.
unsafe fn bytes<'a>(data: *const u8, len: usize) -> &'a [u8] {
    match len {
        0 => &[],
        _ => slice::from_raw_parts(data, len),
    }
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
    command: *const u8,
    len: usize,
    result: *mut Ptr,
) -> c_int {
    let state = &mut *user.cast::<State<E>>();
    or_abort(|| state.last = Some(state.engine.apply(bytes(command, len))));
    *result = user;
    0
}

unsafe extern "C" fn take<E: Engine>(reply: Ptr, state: Ptr) {
    reply.cast::<Option<E::Reply>>().write((*state.cast::<State<E>>()).last.take());
}

unsafe extern "C" fn ask<E: Engine>(user: Ptr, question: *const u8, len: usize) -> c_int {
    let Query { state, reply } = &mut *user.cast::<Query<E>>();
    let engine = &(**state).engine;
    or_abort(|| *reply = Some(caught(|| engine.query(bytes(question, len)))));
    0
}

unsafe extern "C" fn digest<E: Engine>(user: Ptr) -> u64 {
    or_abort(|| (*user.cast::<State<E>>()).engine.digest())
}

unsafe extern "C" fn snapshot<E: Engine>(user: Ptr, data: *mut Ptr, len: *mut usize) -> c_int {
    let made = or_abort(|| (*user.cast::<State<E>>()).engine.snapshot());
    let copy = malloc(made.len() + 1); // The replica frees this.
    if copy.is_null() {
        return -ENOMEM;
    }
    ptr::copy_nonoverlapping(made.as_ptr(), copy.cast(), made.len());
    (*data, *len) = (copy, made.len());
    0
}

unsafe extern "C" fn restore<E: Engine>(user: Ptr, data: *const u8, len: usize) -> c_int {
    with_restored(bytes(data, len), |engine| (*user.cast::<State<E>>()).engine = engine)
}

unsafe extern "C" fn digest_snapshot<E: Engine>(
    _user: Ptr,
    what: *const rguard_load,
    digest: *mut u64,
) -> c_int {
    let mut made = vec![0; (*what).bytes as usize];
    match rguard_stream_read((*what).stream, made.as_mut_ptr(), made.len()) {
        0 => with_restored(&made, |engine: E| *digest = engine.digest()),
        error => error,
    }
}
