// SPDX-License-Identifier: Apache-2.0

//! Commands and queries, on a service that is either opened here or borrowed from `rguard_main()`.

use crate::{callback::*, error::*, sys::*};
use std::ffi::{CString, OsStr};
use std::os::raw::{c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::{io, mem, panic::resume_unwind, path::PathBuf, process, ptr, thread, time::Duration};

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
    /// A new program sets this to `DEFAULTS_0_9`. With 0 it gets the defaults of release 0.4.
    pub defaults: u64,
    pub priority: i64,
}

/// One member of a cluster, with its engine and a thread that runs both. It logs to standard error.
/// `E` is an [`Engine`](crate::Engine), or [`Stored`](crate::Stored) of a store.
///
/// Dropping it hands leadership over, and waits until the replica is closed.
pub struct Service<E: Replicated> {
    handle: *mut rguard_service,
    state: *const E::State,
    /// The replica keeps pointers to these two.
    strings: Vec<CString>,
    peers: Vec<rguard_peer>,
}

// SAFETY: service.h may be called from any thread, and the state is Send and Sync.
unsafe impl<E: Replicated> Send for Service<E> {}
unsafe impl<E: Replicated> Sync for Service<E> {}

struct Query<'a, E: Replicated> {
    state: &'a E::State,
    reply: Option<thread::Result<io::Result<E::Reply>>>,
}

impl<E: Replicated> Service<E> {
    /// Opens the directory, which must exist, and starts the member.
    pub fn open(options: &Options) -> Result<Self, Error> {
        Self::may_call()?;
        escape_panics();
        let state = Box::into_raw(Box::new(E::State::default()));
        let mut this = Self { handle: ptr::null_mut(), state, strings: vec![], peers: vec![] };
        for (id, address) in &options.peers {
            let address = this.keep(Some(address))?;
            this.peers.push(rguard_peer { id: *id, address });
        }
        E::prepare(this.state(), &options.dir).map_err(failed)?;
        let engine = rguard_engine { user: state.cast(), ..E::callbacks(this.state()) };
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
            policy: RGUARD_POLICY_RESTART as c_int,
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

    /// Wraps the service of `rguard_main()`, which is never freed. `handle` must be that, and its
    /// callbacks must get `state`.
    pub(crate) unsafe fn borrow(
        handle: *mut rguard_service,
        state: &'static E::State,
    ) -> &'static Self {
        Box::leak(Box::new(Self { handle, state, strings: vec![], peers: vec![] }))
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
        Self::may_call()?;
        let mut reply: Option<E::Reply> = None;
        let (bytes, len) = (command.as_ptr().cast(), command.len());
        let (ms, user) = (millis(timeout), ptr::addr_of_mut!(reply).cast());
        let (handle, take) = (self.handle, take_reply::<E::Reply>);
        // SAFETY: No callback runs after the call has returned.
        check(unsafe {
            rguard_submit_versioned(handle, version, bytes, len, ms, Some(take), user)
        })?;
        Ok(reply.expect("a command that was applied has a reply"))
    }

    /// Asks the engine, once it has every command that any member has acknowledged.
    pub fn query(&self, question: &[u8], timeout: Duration) -> Result<E::Reply, Error> {
        Self::may_call()?;
        let mut query = Query::<E> { state: self.state(), reply: None };
        let (bytes, len) = (question.as_ptr().cast(), question.len());
        let (ms, user) = (millis(timeout), ptr::addr_of_mut!(query).cast());
        // SAFETY: No callback runs after the call has returned.
        let code = unsafe { rguard_query(self.handle, bytes, len, ms, Some(ask::<E>), user) };
        // An answer counts only if the call has returned the status that came with it.
        match query.reply {
            Some(Ok(Ok(reply))) if code == 0 => Ok(reply),
            Some(Ok(Err(error))) if code == code_of(&error) => Err(failed(error)),
            Some(Err(panic)) if code == 0 => resume_unwind(panic),
            _ => Err(check(code).expect_err("a query that has run has a reply")),
        }
    }

    /// Answers every call that waits, and makes later ones fail.
    pub fn stop(&self) {
        // SAFETY: The handle is open until the service is dropped.
        unsafe { rguard_service_stop(self.handle) }
    }

    fn state(&self) -> &E::State {
        // SAFETY: The state lives until the service is dropped.
        unsafe { &*self.state }
    }

    fn may_call() -> Result<(), Error> {
        check(if E::is_reentered() { negated(EDEADLK) } else { 0 })
    }

    /// Returns a C string that lives as long as the service, or null for `None`.
    fn keep(&mut self, string: Option<impl AsRef<OsStr>>) -> Result<*const c_char, Error> {
        match string.map(|string| CString::new(string.as_ref().as_bytes())) {
            None => Ok(ptr::null()),
            Some(Err(_)) => {
                Err(Error::Failed { code: negated(EINVAL), why: "an option has a NUL".into() })
            }
            Some(Ok(string)) => {
                self.strings.push(string);
                Ok(self.strings[self.strings.len() - 1].as_ptr())
            }
        }
    }
}

impl<E: Replicated> Drop for Service<E> {
    fn drop(&mut self) {
        if is_in_callback() {
            eprintln!("raftguard: an engine must not drop a service");
            process::abort();
        }
        // SAFETY: Outside a callback, closing waits until the last one has run.
        unsafe {
            rguard_service_close(self.handle);
            drop(Box::from_raw(self.state as *mut E::State));
        }
    }
}

/// The result is never 0, which would mean no deadline.
fn millis(timeout: Duration) -> u32 {
    timeout.as_millis().clamp(1, u32::MAX.into()) as u32
}

/// This may run twice for one query, and then replaces its first answer.
unsafe extern "C" fn ask<E: Replicated>(user: Ptr, question: *const c_void, len: usize) -> c_int {
    let Query { state, reply } = &mut *user.cast::<Query<E>>();
    let answer = caught(|| {
        E::read(state, |reader| E::answer(reader, bytes(question, len)))
            .unwrap_or_else(|| Err(io_error(RGUARD_ESTATE)))
    });
    let code = if let Ok(Err(error)) = &answer { code_of(error) } else { 0 };
    or_abort(|| *reply = Some(answer));
    code
}
