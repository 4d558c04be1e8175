// SPDX-License-Identifier: Apache-2.0

//! The two forms that the snapshot of a store may have.

use crate::{error::*, sys::*};
use std::ffi::{CStr, OsStr};
use std::io::{self, Read, Write};
use std::os::raw::{c_char, c_int};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Other crates cannot name this trait, so [`Stream`] and [`Files`] are the only forms.
pub trait Form: Sized {
    const HAS_FILES: bool;

    /// Returns the snapshot of `what`, or `None` if that has the other form.
    ///
    /// # Safety
    /// The pointers of `what` must be those of a callback, and the result must not outlive that.
    unsafe fn of(what: &rguard_load, writes: bool) -> Option<Self>;
}

/// A snapshot as one sequence of bytes. `save` writes it, and the other calls read it to its end.
/// It is buffered, so small pieces are cheap.
pub struct Stream {
    stream: *mut rguard_stream,
    /// So many bytes are left to read. A stream that is written has `None`.
    left: Option<u64>,
}

impl Form for Stream {
    const HAS_FILES: bool = false;

    unsafe fn of(what: &rguard_load, writes: bool) -> Option<Self> {
        let left = (!writes).then_some(what.bytes);
        what.dir.is_null().then_some(Self { stream: what.stream, left })
    }
}

fn moved(len: usize, code: c_int) -> io::Result<usize> {
    (code == 0).then_some(len).ok_or_else(|| io_error(code))
}

impl Read for Stream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let left = self.left.as_mut().ok_or_else(|| io_error(negated(EINVAL)))?;
        let len = (buf.len() as u64).min(*left) as usize;
        if len == 0 {
            return Ok(0);
        }
        // SAFETY: The stream is only lent to a callback, and cannot leave its thread.
        moved(len, unsafe { rguard_stream_read(self.stream, buf.as_mut_ptr().cast(), len) })?;
        *left -= len as u64;
        Ok(len)
    }
}

impl Write for Stream {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        if self.left.is_some() {
            return Err(io_error(negated(EINVAL)));
        }
        // SAFETY: The stream is only lent to a callback, and cannot leave its thread.
        moved(buf.len(), unsafe {
            rguard_stream_write(self.stream, buf.as_ptr().cast(), buf.len())
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A snapshot as a directory of plain files, for a database that makes its own checkpoints.
pub struct Files {
    dir: PathBuf,
    new_files: Vec<PathBuf>,
}

impl Files {
    /// `save` fills this empty directory, without subdirectories or symbolic links. `load` may
    /// rename its files away, and `digest_snapshot` must leave them as they are.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// `digest_snapshot` needs to verify only the files of these names, which no earlier snapshot links.
    pub fn new_files(&self) -> &[PathBuf] {
        &self.new_files
    }
}

impl Form for Files {
    const HAS_FILES: bool = true;

    unsafe fn of(what: &rguard_load, _: bool) -> Option<Self> {
        let mut new_files = vec![];
        while !what.new_files.is_null() && !(*what.new_files.add(new_files.len())).is_null() {
            new_files.push(path(*what.new_files.add(new_files.len())));
        }
        (!what.dir.is_null()).then(|| Self { dir: path(what.dir), new_files })
    }
}

pub unsafe fn path(string: *const c_char) -> PathBuf {
    OsStr::from_bytes(CStr::from_ptr(string).to_bytes()).into()
}
