//! Helper programs for the sandbox. This binary acts as a helper when it is invoked as `shell`,
//! `program` or `python`.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};

use crate::wire::{LOGIN_SHELL_PORT, TOOL_STUB_PORT};

/// Returns the exit code, or `None` if `name` is not a helper.
pub(crate) fn run_helper_named(name: &str) -> Option<io::Result<u8>> {
    match name.trim_start_matches('-') {
        "shell" => Some(run_login_shell()),
        "program" => Some(run_tool_stub()),
        "python" => Some(run_python_stub()),
        _ => None,
    }
}

/// The ssh server's login shell. It connects the terminal to the device.
fn run_login_shell() -> io::Result<u8> {
    let mut modes = tcgetattr(io::stdin())?;
    cfmakeraw(&mut modes);
    tcsetattr(io::stdin(), SetArg::TCSANOW, &modes)?;
    let mut device = TcpStream::connect(("127.0.0.1", LOGIN_SHELL_PORT))?;
    let mut device_input = device.try_clone()?;
    // `io::copy` is avoided because it would use splice(2), which can hold back part of a line.
    std::thread::spawn(move || copy_and_flush(&mut io::stdin(), &mut device_input));
    copy_and_flush(&mut device, &mut io::stdout()).map(|()| 0)
}

fn copy_and_flush(from: &mut impl io::Read, to: &mut impl io::Write) -> io::Result<()> {
    let mut buffer = [0; 4_096];
    while let length @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..length])?;
        to.flush()?;
    }
    Ok(())
}

/// Replaces a tool that an agent runs, and forwards the arguments to the simulated device.
fn run_tool_stub() -> io::Result<u8> {
    let mut device = TcpStream::connect(("127.0.0.1", TOOL_STUB_PORT))?;
    writeln!(device, "{}", std::env::args().skip(1).collect::<Vec<_>>().join(" "))?;
    let mut code = [0];
    device.read_exact(&mut code)?;
    copy_and_flush(&mut device, &mut io::stdout()).map(|()| code[0])
}

/// Stands in for the Python interpreter, to save its startup time. It sends its PID to
/// forkserver.py, which runs the agent with this process's arguments and open files and returns the
/// exit code.
fn run_python_stub() -> io::Result<u8> {
    let mut server = UnixStream::connect("/run/devices/forks")?;
    server.write_all(std::process::id().to_string().as_bytes())?;
    let mut code = [0];
    server.read_exact(&mut code)?;
    Ok(code[0])
}
