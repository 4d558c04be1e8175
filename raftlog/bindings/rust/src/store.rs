// SPDX-License-Identifier: Apache-2.0

//! A large state or a database, and the callbacks of engine.h that are made from it.
//!
//! ```text
//! the replica's thread   Store: apply, commit, digest, view     &mut self, behind a mutex
//! a worker               Store: save, digest_snapshot           no self, but a view or a snapshot
//! the callers' threads   Reader: query                          &self of another value
//! ```
//!
//! So no thread gets a reference into the store while another changes it. What a view or a reader
//! shares with its store, it shares by means that the compiler has checked, such as an `Arc`.

use crate::snapshot::Form;
use crate::{callback::*, error::*, sys::*};
use std::os::raw::{c_char, c_int, c_void};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, RwLock};
use std::{ffi::CString, fs, io, marker::PhantomData, mem, ptr};

/// A state machine whose snapshots are saved on a worker thread, and which may live on a disk
/// (docs/guide/disk-engines.md). It must not call its service. A panic restarts the process.
///
/// The kinds of error `InvalidData` and `UnexpectedEof` report corruption, and `Unsupported` a newer
/// format. An error of the operating system keeps its number. engine.h has the effects.
pub trait Store: Sized + Send + 'static {
    type Reply: Send;
    type Reader: Reader<Reply = Self::Reply>;
    /// This is a pinned version of the state, such as a read transaction or a cloned `Arc`.
    type View: Send;
    /// This is [`Stream`](crate::Stream) or [`Files`](crate::Files).
    type Snapshot: Form;

    /// Set this if the state outlives the process. Otherwise each start loads a snapshot.
    const ON_DISK: bool;

    /// Set this to let the reader run on the callers' threads, beside `apply`. It must then see a
    /// write once `commit` has returned, and never before `commit` is called. It must not wait for the
    /// open transaction.
    const CONCURRENT_QUERIES: bool = false;

    /// Snapshots link the files that match these patterns, such as "*.sst *.blob", and copy the others.
    const IMMUTABLE_FILES: &'static str = "";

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

    /// Opens the state, and tells what it has. With `ON_DISK`, `dir` is a directory of its own in that
    /// of the node. If the database is corrupt, open an empty one.
    fn open(dir: &Path) -> io::Result<(Self, Position)>;

    /// Tells whether [`Position::ExistingData`] may be this store's own, such as half a load. Return false
    /// if another program has written it. It is then never replaced, and can only found a cluster.
    fn is_ours(&self) -> bool {
        true
    }

    /// Gets the time of an entry, in ms since 1970, in the transaction in which `apply` then gets its
    /// command. An idle leader also sends times without commands, and `commit` follows. A time can
    /// step back or come twice, so keep the highest in the state.
    fn on_leader_time(&mut self, _ms: u64) -> io::Result<()> {
        Ok(())
    }

    /// Applies a command, and leaves its transaction open. It must be deterministic. An error restarts
    /// the process, so reply to a bad command.
    fn apply(&mut self, command: &[u8]) -> io::Result<Self::Reply>;

    /// Ends the open transaction, if there is one. With `ON_DISK` it stores `mark` atomically with the
    /// writes, and need not sync.
    fn commit(&mut self, mark: Mark) -> io::Result<()>;

    /// Returns a digest of the content, with the open transaction. It is called after each command.
    fn digest(&self) -> u64;

    /// Makes the reader for all queries. It is dropped before each load, and made again afterwards.
    fn reader(&self) -> Self::Reader;

    /// Pins the state as of the last commit. It holds up the replica, so it must be quick.
    fn view(&mut self) -> io::Result<Self::View>;

    /// Writes a view into a snapshot, on a worker thread. Only the empty state may give no bytes.
    fn save(view: &mut Self::View, to: &mut Self::Snapshot) -> io::Result<()>;

    /// Replaces the whole state with a snapshot, or with the empty state.
    fn load(&mut self, from: Option<&mut Self::Snapshot>) -> io::Result<()>;

    /// Verifies a new snapshot on a worker thread, and computes what `digest` gave for its state.
    fn digest_snapshot(from: &mut Self::Snapshot) -> io::Result<u64>;
}

/// A reader answers the queries of a [`Store`], and has no reference to it.
pub trait Reader: Send + Sync + 'static {
    type Reply;

    /// Answers a question, and may run twice for one. A panic goes on in the thread that has asked.
    fn query(&self, question: &[u8]) -> io::Result<Self::Reply>;
}

/// This is the applied position of a state on disk. A store keeps its bytes, and need not read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark(pub [u8; 32]);

/// [`Store::open`] tells by this what it has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The state has no position, so a first start compares it with the empty one. A store without `ON_DISK` always says this.
    None,
    /// The database has neither content nor a position, so a first start need not save and compare it.
    Empty,
    /// The state is that of the commit which got this mark.
    At(Mark),
    /// The database has content that no commit has written. The first start of a node refuses it.
    ExistingData,
}

/// This names a [`Store`] where an engine is expected, as in `Service<Stored<MyDatabase>>`.
pub struct Stored<S>(PhantomData<S>);

/// The fields are dropped in this order, so a reader never outlives its store.
pub struct State<S: Store> {
    reader: RwLock<Option<S::Reader>>,
    last: LastReply<S::Reply>,
    store: Mutex<Option<S>>,
    dir: Mutex<PathBuf>,
    immutable_files: CString,
}

impl<S: Store> Default for State<S> {
    fn default() -> Self {
        Self {
            reader: RwLock::new(None),
            last: Mutex::new(None),
            store: Mutex::new(None),
            dir: Mutex::default(),
            immutable_files: CString::new(S::IMMUTABLE_FILES).expect("IMMUTABLE_FILES has no NUL"),
        }
    }
}

impl<S: Store> State<S> {
    fn open(&self) -> io::Result<Position> {
        let dir = lock(&self.dir);
        if S::ON_DISK {
            // The store chooses the modes of its files, so only the folder keeps others out.
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&*dir)?;
            if fs::metadata(&*dir)?.permissions().mode() & 0o077 != 0 {
                // An earlier release has made it. A volume of another owner stays as it is.
                let _ = fs::set_permissions(&*dir, fs::Permissions::from_mode(0o700));
            }
        }
        let (store, position) = S::open(&dir)?;
        self.set_reader(Some(store.reader()));
        *lock(&self.store) = Some(store);
        Ok(position)
    }

    fn set_reader(&self, reader: Option<S::Reader>) {
        *self.reader.write().unwrap_or_else(PoisonError::into_inner) = reader;
    }

    fn with_store<T>(&self, body: impl FnOnce(&mut S) -> io::Result<T>) -> io::Result<T> {
        body(lock(&self.store).as_mut().ok_or_else(|| io_error(RGUARD_ESTATE))?)
    }
}

impl<S: Store> Replicated for Stored<S> {
    type Reply = S::Reply;
    type Reader = S::Reader;
    type State = State<S>;

    fn callbacks(state: &State<S>) -> rguard_engine {
        let has_files = S::Snapshot::HAS_FILES;
        rguard_engine {
            apply: Some(apply::<S>),
            digest: Some(digest::<S>),
            view_open: Some(view_open::<S>),
            view_write: if has_files { None } else { Some(view_write::<S>) },
            view_files: if has_files { Some(view_files::<S>) } else { None },
            view_close: Some(view_close::<S>),
            load: Some(load::<S>),
            commit: Some(commit::<S>),
            durable: if S::ON_DISK { Some(durable::<S>) } else { None },
            version: S::ENGINE_VERSION,
            digest_snapshot: Some(digest_snapshot::<S>),
            flags: flag_if(S::CONCURRENT_QUERIES, RGUARD_ENGINE_CONCURRENT_QUERIES)
                | flag_if(S::HAS_LEADER_TIME, RGUARD_ENGINE_TIME),
            stamp_bytes: S::STAMP_BYTES,
            stamp_version: S::STAMP_VERSION,
            after_restore: S::AFTER_RESTORE.map_or(ptr::null(), |command| command.as_ptr().cast()),
            after_restore_len: S::AFTER_RESTORE.map_or(0, <[u8]>::len),
            immutable_files: match S::IMMUTABLE_FILES {
                "" => ptr::null(),
                _ => state.immutable_files.as_ptr(),
            },
            ..no_callbacks()
        }
    }

    /// A store on disk is opened by `durable`, because a new replica needs an empty directory.
    fn prepare(state: &State<S>, dir: &Path) -> io::Result<()> {
        *lock(&state.dir) = dir.join("store");
        if S::ON_DISK || state.open()? == Position::None {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "a store that has a position needs ON_DISK",
        ))
    }

    fn read<T>(state: &State<S>, body: impl FnOnce(&S::Reader) -> T) -> Option<T> {
        state.reader.read().unwrap_or_else(PoisonError::into_inner).as_ref().map(body)
    }

    fn answer(reader: &S::Reader, question: &[u8]) -> io::Result<S::Reply> {
        reader.query(question)
    }

    fn close(state: &State<S>) {
        state.set_reader(None);
        *lock(&state.store) = None;
    }

    fn is_reentered() -> bool {
        is_in_callback()
    }
}

// ---- what C calls ---------------------------------------------------------------------------------

unsafe fn state<'a, S: Store>(user: Ptr) -> &'a State<S> {
    &*user.cast()
}

unsafe extern "C" fn durable<S: Store>(user: Ptr, mark: *mut rguard_mark) -> c_int {
    status("open", || match state::<S>(user).open()? {
        Position::None => Ok(()),
        Position::Empty => Err(io_error(RGUARD_EEMPTY)),
        Position::ExistingData => {
            let is_ours = state::<S>(user).with_store(|store| Ok(store.is_ours()))?;
            Err(io_error(if is_ours { negated(ENOTEMPTY) } else { RGUARD_ENOTOURS }))
        }
        Position::At(Mark(bytes)) => {
            *mark = mem::transmute::<[u8; 32], rguard_mark>(bytes);
            Ok(())
        }
    })
}

unsafe extern "C" fn apply<S: Store>(
    user: Ptr,
    _index: u64,
    command: *const c_void,
    len: usize,
    result: *mut Ptr,
) -> c_int {
    let state = state::<S>(user);
    status("apply", || {
        if let Some(ms) = entry_time() {
            state.with_store(|store| store.on_leader_time(ms))?;
        }
        // An entry that only advances the time has no command.
        if !command.is_null() {
            let reply = state.with_store(|store| store.apply(bytes(command, len)))?;
            *result = leave_reply(&state.last, reply);
        }
        Ok(())
    })
}

unsafe extern "C" fn commit<S: Store>(user: Ptr, mark: *const rguard_mark) -> c_int {
    let mark = Mark(mem::transmute::<rguard_mark, [u8; 32]>(*mark));
    status("commit", || state::<S>(user).with_store(|store| store.commit(mark)))
}

unsafe extern "C" fn digest<S: Store>(user: Ptr) -> u64 {
    or_abort(|| lock(&state::<S>(user).store).as_ref().map_or(0, S::digest))
}

unsafe extern "C" fn view_open<S: Store>(user: Ptr, _index: u64, view: *mut Ptr) -> c_int {
    status("view", || {
        *view = Box::into_raw(Box::new(state::<S>(user).with_store(S::view)?)).cast();
        Ok(())
    })
}

unsafe extern "C" fn view_write<S: Store>(_: Ptr, view: Ptr, stream: *mut rguard_stream) -> c_int {
    save::<S>(view, &rguard_load { stream, ..mem::zeroed() })
}

unsafe extern "C" fn view_files<S: Store>(_: Ptr, view: Ptr, dir: *const c_char) -> c_int {
    save::<S>(view, &rguard_load { dir, ..mem::zeroed() })
}

/// The worker has the view to itself, since `view_close` follows only when it has returned.
unsafe fn save<S: Store>(view: Ptr, to: &rguard_load) -> c_int {
    status("save", || S::save(&mut *view.cast(), &mut snapshot::<S>(to, true)?))
}

unsafe extern "C" fn view_close<S: Store>(_: Ptr, view: Ptr) {
    or_abort(|| drop(Box::from_raw(view.cast::<S::View>())));
}

unsafe extern "C" fn load<S: Store>(user: Ptr, what: *const rguard_load) -> c_int {
    let (state, what) = (state::<S>(user), &*what);
    let is_empty = what.dir.is_null() && what.bytes == 0;
    status("load", || {
        let mut from = if is_empty { None } else { Some(snapshot::<S>(what, false)?) };
        state.set_reader(None);
        state.with_store(|store| {
            store.load(from.as_mut())?;
            state.set_reader(Some(store.reader()));
            Ok(())
        })
    })
}

unsafe extern "C" fn digest_snapshot<S: Store>(
    _: Ptr,
    what: *const rguard_load,
    digest: *mut u64,
) -> c_int {
    status("digest_snapshot", || {
        *digest = S::digest_snapshot(&mut snapshot::<S>(&*what, false)?)?;
        Ok(())
    })
}

unsafe fn snapshot<S: Store>(what: &rguard_load, writes: bool) -> io::Result<S::Snapshot> {
    let why = "the snapshot is a stream and the store takes files, or the reverse";
    S::Snapshot::of(what, writes).ok_or_else(|| io::Error::new(io::ErrorKind::Unsupported, why))
}
