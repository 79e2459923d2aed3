//! Borrows the sockets of another process, through `pidfd_getfd(2)`.

use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::socket::{getsockopt, sockopt};

use crate::Error;

/// Ends at most `max_count` network connections of a process, beginning with the highest
/// descriptor. Listeners and Unix sockets stay, since a supervisor may share them.
///
/// # Errors
///
/// Fails if the caller may not trace the process.
pub fn shut_down_connections(pid: i32, mut max_count: usize) -> Result<(), Error> {
    for_each_socket(pid, |socket| {
        if max_count > 0
            && let Ok(stream) = socket.try_clone().map(TcpStream::from)
            && stream.peer_addr().is_ok()
        {
            let _ = stream.shutdown(Shutdown::Both); // the peer may have closed it
            max_count -= 1;
        }
        Ok(())
    })
}

/// Returns true if a client could connect to the process, through a socket of any family.
///
/// # Errors
///
/// Fails if the caller may not trace the process.
pub fn has_listener(pid: i32) -> Result<bool, Error> {
    let mut is_listening = false;
    for_each_socket(pid, |socket| {
        is_listening |= getsockopt(socket, sockopt::AcceptConn)?;
        Ok(())
    })?;
    Ok(is_listening)
}

/// Passes a duplicate of each socket to `visit`, the highest descriptor first. A process that exits
/// or a socket that closes during the scan is not an error.
pub(crate) fn for_each_socket(
    pid: i32,
    mut visit: impl FnMut(&OwnedFd) -> nix::Result<()>,
) -> Result<(), Error> {
    let directory = PathBuf::from(format!("/proc/{pid}/fd"));
    let mut visit_all = || -> io::Result<()> {
        let process = pidfd_open(pid)?;
        for entry in fs::read_dir(&directory)?.collect::<Vec<_>>().into_iter().rev() {
            let Some(target_fd) = socket_fd_from_link(&entry?.path()) else { continue };
            match pidfd_getfd(&process, target_fd).and_then(|socket| visit(&socket)) {
                Err(Errno::EBADF | Errno::ENOTSOCK) => {}
                result => result?,
            }
        }
        Ok(())
    };
    match visit_all() {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ESRCH | libc::ENOENT)) => Ok(()),
        result => result.map_err(Error::with_path(&directory)),
    }
}

/// Uses `readlink` instead of `stat`, which could block on a file whose disk hangs.
fn socket_fd_from_link(link: &Path) -> Option<RawFd> {
    fs::read_link(link).ok()?.to_str()?.strip_prefix("socket:")?;
    link.file_name()?.to_str()?.parse().ok()
}

fn pidfd_open(pid: i32) -> nix::Result<OwnedFd> {
    // SAFETY: the call takes no pointer, and returns a new descriptor.
    unsafe {
        let fd = Errno::result(libc::syscall(libc::SYS_pidfd_open, pid, 0))?;
        Ok(OwnedFd::from_raw_fd(fd as RawFd))
    }
}

fn pidfd_getfd(process: &OwnedFd, target_fd: RawFd) -> nix::Result<OwnedFd> {
    // SAFETY: the call takes no pointer, and returns a new descriptor.
    unsafe {
        let fd = libc::syscall(libc::SYS_pidfd_getfd, process.as_raw_fd(), target_fd, 0);
        Ok(OwnedFd::from_raw_fd(Errno::result(fd)? as RawFd))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;
    use std::process::Command;
    use std::time::Duration;

    use super::*;

    #[test]
    fn client_is_released_while_the_process_keeps_its_socket() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let accepted = OwnedFd::from(listener.accept().unwrap().0);
        let mut server = Command::new("sleep").arg("60").stdin(accepted).spawn().unwrap();
        let result =
            shut_down_connections(server.id().cast_signed(), 1).map(|()| client.read(&mut [0]));
        let pids = [server.id(), std::process::id()];
        let listeners = pids.map(|pid| has_listener(pid.cast_signed()).ok());
        server.kill().unwrap();
        server.wait().unwrap();
        assert_eq!(result.unwrap().unwrap(), 0);
        assert_eq!(listeners, [Some(false), Some(true)]);
    }
}
