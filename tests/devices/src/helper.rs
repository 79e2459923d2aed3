//! Small programs that this one becomes when a sandbox runs it under another name.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};

use crate::wire::{PROGRAM_PORT, SHELL_PORT};

/// The exit code, or `None` if the name is not that of a helper.
pub(crate) fn run(name: &str) -> Option<io::Result<u8>> {
    match name.trim_start_matches('-') {
        "shell" => Some(shell()),
        "program" => Some(program()),
        "python" => Some(python()),
        _ => None,
    }
}

/// The ssh server's login shell. It connects the terminal to the device.
fn shell() -> io::Result<u8> {
    let mut modes = tcgetattr(io::stdin())?;
    cfmakeraw(&mut modes);
    tcsetattr(io::stdin(), SetArg::TCSANOW, &modes)?;
    let mut device = TcpStream::connect(("127.0.0.1", SHELL_PORT))?;
    let mut keys = device.try_clone()?;
    // Not io::copy: it would splice, and hold back a part of a line.
    std::thread::spawn(move || relay(&mut io::stdin(), &mut keys));
    relay(&mut device, &mut io::stdout()).map(|()| 0)
}

fn relay(from: &mut impl io::Read, to: &mut impl io::Write) -> io::Result<()> {
    let mut octets = [0; 4_096];
    while let length @ 1.. = from.read(&mut octets)? {
        to.write_all(&octets[..length])?;
        to.flush()?;
    }
    Ok(())
}

/// Stands in for a tool that an agent runs.
fn program() -> io::Result<u8> {
    let mut device = TcpStream::connect(("127.0.0.1", PROGRAM_PORT))?;
    writeln!(device, "{}", std::env::args().skip(1).collect::<Vec<_>>().join(" "))?;
    let mut code = [0];
    device.read_exact(&mut code)?;
    relay(&mut device, &mut io::stdout()).map(|()| code[0])
}

/// Stands in for Python. forkserver.py does the work, with this process's arguments and files.
fn python() -> io::Result<u8> {
    let mut server = UnixStream::connect("/run/devices/forks")?;
    server.write_all(std::process::id().to_string().as_bytes())?;
    let mut code = [0];
    server.read_exact(&mut code)?;
    Ok(code[0])
}
