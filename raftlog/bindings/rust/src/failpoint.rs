// SPDX-License-Identifier: Apache-2.0

//! The sites of failpoint.h, as macros. The rest of this module is public only for their sake.
//!
//! A site is static data with a constructor that registers it, so it can be armed before its first hit.
//! Without the feature `test-node` there are no sites.

use crate::sys::*;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::{cell::UnsafeCell, io, os::raw::c_char, ptr};

/// Marks a place where a test can sleep, pause, kill and the like (docs/testing/failpoints.md). Both
/// arguments are literals: a name such as "sum/add", and the moment at which the place is passed.
#[macro_export]
macro_rules! failpoint {
    ($name:literal, $moment:literal $(,)?) => {{
        $crate::failpoint_site!($name, $moment, 0);
    }};
}

/// Works as [`failpoint!`], and is true when it fires with `return` and a value other than 0.
#[macro_export]
macro_rules! failpoint_if {
    ($name:literal, $moment:literal $(,)?) => {
        $crate::failpoint_site!($name, $moment, $crate::failpoint::CAN_RETURN) != 0
    };
}

/// Works as [`failpoint!`], and is an `io::Result<()>` that has the error of `errno(E)` when that fires.
#[macro_export]
macro_rules! failpoint_io {
    ($name:literal, $moment:literal $(,)?) => {
        $crate::failpoint::result_of($crate::failpoint_site!(
            $name,
            $moment,
            $crate::failpoint::CAN_ERRNO
        ))
    };
}

/// Passes a site, and is the value of the `return` or `errno` that has fired, or 0.
#[cfg(feature = "test-node")]
#[doc(hidden)]
#[macro_export]
macro_rules! failpoint_site {
    ($name:literal, $moment:literal, $caps:expr) => {{
        use ::std::sync::atomic::AtomicU8;
        use $crate::failpoint::Site;
        static HOT: AtomicU8 = AtomicU8::new(0);
        static SITE: Site = Site::new(
            [
                concat!($name, "\0"),
                concat!($moment, "\0"),
                concat!(file!(), "\0"),
                concat!(module_path!(), "\0"),
            ],
            line!(),
            $caps,
            &HOT,
        );
        static SITES: [&Site; 1] = [&SITE];
        extern "C" fn register() {
            Site::register(&SITES);
        }
        #[used]
        #[link_section = ".init_array"]
        static REGISTER: extern "C" fn() = register;
        SITE.hit()
    }};
}

#[cfg(not(feature = "test-node"))]
#[doc(hidden)]
#[macro_export]
macro_rules! failpoint_site {
    ($name:literal, $moment:literal, $caps:expr) => {
        $crate::failpoint::no_site()
    };
}

pub const CAN_RETURN: u32 = RGUARD_FP_CAN_RETURN;
pub const CAN_ERRNO: u32 = RGUARD_FP_CAN_ERRNO;

/// C takes the address of this for that of its first field.
#[repr(C)]
pub struct Site {
    site: UnsafeCell<rguard_fp_site>,
    /// The library sets this while the site is armed.
    hot: &'static AtomicU8,
}

// SAFETY: Only the library uses the cell, and its functions may be called from any thread.
unsafe impl Sync for Site {}

impl Site {
    pub const fn new(
        texts: [&'static str; 4],
        line: u32,
        caps: u32,
        hot: &'static AtomicU8,
    ) -> Self {
        let site = rguard_fp_site {
            name: c_text(texts[0]),
            desc: c_text(texts[1]),
            file: c_text(texts[2]),
            function: c_text(texts[3]),
            line,
            caps,
            hot: hot as *const AtomicU8 as *mut u8,
            program: ptr::null_mut(),
        };
        Self { site: UnsafeCell::new(site), hot }
    }

    #[inline]
    pub fn register(sites: &'static [&'static Site]) {
        let sites = sites.as_ptr_range();
        // SAFETY: The list and its sites are never freed.
        unsafe { rguard_fp_register(sites.start.cast(), sites.end.cast()) }
    }

    #[inline]
    pub fn hit(&'static self) -> i64 {
        if self.hot.load(Relaxed) == 0 {
            return 0;
        }
        // SAFETY: The site is never freed.
        let hit = unsafe { rguard_fp_eval(self.site.get()) };
        match hit.action.into() {
            RGUARD_FP_RETURN | RGUARD_FP_ERRNO => hit.value,
            _ => 0,
        }
    }
}

#[inline]
pub fn no_site() -> i64 {
    0
}

#[inline]
pub fn result_of(errno: i64) -> io::Result<()> {
    match errno {
        0 => Ok(()),
        _ => Err(io::Error::from_raw_os_error(errno as i32)),
    }
}

const fn c_text(text: &'static str) -> *const c_char {
    assert!(matches!(text.as_bytes(), [.., 0]));
    text.as_ptr().cast()
}
