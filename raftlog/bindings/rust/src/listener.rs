// SPDX-License-Identifier: Apache-2.0

//! The socket on which a `Program` gets its clients.

use crate::sys::{rguard_client_fits, EINVAL};
use std::net::{TcpListener, TcpStream};
use std::os::unix::io::{AsRawFd, BorrowedFd, RawFd};
use std::{io, thread, time::Duration};

/// This iterator yields each client that connects to `--listen`, and ends with the node. It closes
/// clients that would take the descriptors which the node needs for itself.
pub struct Listener(Option<TcpListener>);

impl Listener {
    /// Copies `fd`, which must be open, or -1 for none.
    pub(crate) unsafe fn copy(fd: RawFd) -> io::Result<Self> {
        let copy = (fd >= 0).then(|| BorrowedFd::borrow_raw(fd).try_clone_to_owned());
        Ok(Self(copy.transpose()?.map(TcpListener::from)))
    }

    /// Returns the socket, for a program that accepts by itself. `accept` fails with EINVAL when the
    /// node ends. A program that has a flag "listen" of its own gets `None`.
    pub fn into_socket(self) -> Option<TcpListener> {
        self.0
    }
}

impl Iterator for Listener {
    type Item = TcpStream;

    // A program that never calls this then links without the library of rguard_main().
    #[inline]
    fn next(&mut self) -> Option<TcpStream> {
        loop {
            match self.0.as_ref()?.accept() {
                // SAFETY: The call takes any descriptor, on any thread.
                Ok((client, _)) if unsafe { rguard_client_fits(client.as_raw_fd()) } => {
                    let _ = client.set_nodelay(true);
                    return Some(client);
                }
                Err(error) if error.raw_os_error() == Some(EINVAL as i32) => return None,
                refused => drop(refused),
            }
            thread::sleep(Duration::from_millis(10)); // Descriptors or memory have run out for now.
        }
    }
}
