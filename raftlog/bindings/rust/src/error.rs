// SPDX-License-Identifier: Apache-2.0

//! The errors of requests, and the translation between Rust's errors and those of error.h.

use crate::sys::*;
use std::ffi::CStr;
use std::io::{self, ErrorKind};
use std::{fmt, os::raw::c_char, os::raw::c_int};

/// A request ends with this error if it has no reply.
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

/// This code of [`Error::Failed`] says that a member is too old for the command.
pub const EOLDMEMBER: i32 = RGUARD_EOLDMEMBER;

/// This code of [`Error::Failed`] says that the node is shutting down. Ask another member.
pub const EDRAINING: i32 = RGUARD_EDRAINING;

/// This code of [`Error::Failed`] says that the queue of requests is full. Try again later.
pub const EBUSY: i32 = RGUARD_EBUSY;

/// This code of [`Error::Failed`] says that this member does not lead in the term of a proposal.
pub const ENOTLEADER: i32 = RGUARD_ENOTLEADER;

/// This code of [`Error::Failed`] says that the command kept failing in the engine. Do not repeat it.
pub const EREJECTED: i32 = RGUARD_EREJECTED;

/// This code of [`Error::Failed`] says that the same bytes have crashed nodes before. Do not repeat them.
pub const EREFUSED: i32 = RGUARD_EREFUSED;

/// This code of [`Error::Failed`] says that the request has too many bytes. Do not repeat it.
pub const ETOOBIG: i32 = RGUARD_ETOOBIG;

/// Returns the error by which a [`crate::Store`] says that it is busy, and has changed nothing of the
/// command. It gets the same command again later.
pub fn not_now() -> io::Error {
    io_error(RGUARD_ENOTNOW)
}

pub fn failed(error: io::Error) -> Error {
    let code = code_of(&error);
    let why = error.raw_os_error().map_or_else(|| error.to_string(), |_| describe(code));
    Error::Failed { code, why }
}

pub const fn negated(errno: u32) -> c_int {
    -(errno as c_int)
}

pub fn check(code: c_int) -> Result<(), Error> {
    match code {
        0 => Ok(()),
        RGUARD_ELOST => Err(Error::Unknown),
        _ => Err(Error::Failed { code, why: describe(code) }),
    }
}

/// Makes an error that [`code_of`] turns back into `code`.
pub fn io_error(code: c_int) -> io::Error {
    io::Error::from_raw_os_error(-code)
}

/// The result is always negative.
pub fn code_of(error: &io::Error) -> c_int {
    match (error.raw_os_error(), error.kind()) {
        (Some(errno), _) if errno > 0 => -errno,
        (_, ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => RGUARD_ECORRUPT,
        (_, ErrorKind::Unsupported) => RGUARD_EUNSUPPORTED,
        (_, ErrorKind::OutOfMemory) => negated(ENOMEM),
        (_, ErrorKind::InvalidInput) => negated(EINVAL),
        _ => negated(EIO),
    }
}

fn describe(code: c_int) -> String {
    // SAFETY: Every code has a text.
    unsafe { text(rguard_strerror(code)) }
}

pub unsafe fn text(string: *const c_char) -> String {
    CStr::from_ptr(string).to_string_lossy().into_owned()
}
