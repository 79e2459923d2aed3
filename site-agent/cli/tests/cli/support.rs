//! A scripted daemon on the control socket, and helpers that run the real programs.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use tierce_api::control::{ControlOp, Reply, Request};

/// One step of the scripted response to a request.
pub(crate) enum ScriptAction {
    SendReply(Box<Reply>),
    SendRaw(&'static str),
    Pause(Duration),
}

pub(crate) fn reply_with(reply: Reply) -> ScriptAction {
    ScriptAction::SendReply(Box::new(reply))
}

/// Handles each request with the next entry of its script. Once the script is exhausted, it closes
/// connections without responding.
pub(crate) struct ScriptedDaemon {
    pub(crate) socket: PathBuf,
    received_requests: Receiver<ControlOp>,
}

impl ScriptedDaemon {
    pub(crate) fn new(dir: &Path, script: Vec<Vec<ScriptAction>>) -> Self {
        let socket = dir.join("control.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let (request_tx, requests) = channel();
        // The thread is never joined; it ends with the test process.
        std::thread::spawn(move || serve_script(&listener, script, &request_tx));
        Self { socket, received_requests: requests }
    }

    /// Panics if no request arrives within 10 seconds.
    pub(crate) fn next_request(&self) -> ControlOp {
        self.received_requests.recv_timeout(Duration::from_secs(10)).expect("no request came")
    }
}

fn serve_script(
    listener: &UnixListener,
    script: Vec<Vec<ScriptAction>>,
    request_tx: &Sender<ControlOp>,
) {
    let mut script = script.into_iter();
    for stream in listener.incoming() {
        let Ok(stream) = stream else { return };
        let actions = script.next().unwrap_or_default();
        // An unreadable request shows up in the test as a timeout in `next_request`.
        let _ = respond_to_one_request(stream, actions, request_tx);
    }
}

fn respond_to_one_request(
    mut stream: UnixStream,
    actions: Vec<ScriptAction>,
    request_tx: &Sender<ControlOp>,
) -> std::io::Result<()> {
    let mut line = String::new();
    BufReader::new(stream.try_clone()?).read_line(&mut line)?;
    let request: Request = serde_json::from_str(&line).map_err(std::io::Error::other)?;
    assert_eq!(request.api_version, "tierce/v1");
    let _ = request_tx.send(request.operation);
    for action in actions {
        match action {
            ScriptAction::SendReply(reply) => {
                let mut line = serde_json::to_string(&reply)?;
                line.push('\n');
                stream.write_all(line.as_bytes())?;
            }
            ScriptAction::SendRaw(text) => stream.write_all(text.as_bytes())?,
            ScriptAction::Pause(duration) => std::thread::sleep(duration),
        }
    }
    Ok(())
}

/// Runs `tierce` without a terminal, so that it cannot prompt, and without the caller's
/// `TIERCE_SOCKET` variable.
pub(crate) fn run_tierce(args: &[&str]) -> CommandOutput {
    let output = Command::new(env!("CARGO_BIN_EXE_tierce"))
        .args(args)
        .env_remove("TIERCE_SOCKET")
        .stdin(Stdio::null())
        .output()
        .expect("the command runs");
    CommandOutput::from_output(&output, args)
}

/// Assumes that the program was built into the same directory as `tierce`.
pub(crate) fn workspace_program_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_tierce")).with_file_name(name)
}

/// Runs another program of the workspace without a terminal.
pub(crate) fn run_program(name: &str, args: &[&str]) -> CommandOutput {
    CommandOutput::from_output(
        &Command::new(workspace_program_path(name))
            .args(args)
            .stdin(Stdio::null())
            .output()
            .unwrap(),
        args,
    )
}

/// Limits the address space to `mib` MiB with `ulimit -v`.
pub(crate) fn run_tierce_with_memory_limit(mib: u32, args: &[&str]) -> CommandOutput {
    let output = Command::new("sh")
        .args(["-c", &format!("ulimit -v {} && exec \"$0\" \"$@\"", mib * 1024)])
        .arg(env!("CARGO_BIN_EXE_tierce"))
        .args(args)
        .stdin(Stdio::null())
        .output()
        .expect("the command runs");
    CommandOutput::from_output(&output, args)
}

pub(crate) fn run_tierce_at(socket: &Path, args: &[&str]) -> CommandOutput {
    let mut full_args = vec!["--socket", socket.to_str().unwrap()];
    full_args.extend(args);
    run_tierce(&full_args)
}

#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) command_line: String,
    pub(crate) exit_code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl CommandOutput {
    pub(crate) fn from_output(output: &Output, args: &[&str]) -> Self {
        Self {
            command_line: args.join(" "),
            exit_code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8(output.stdout.clone()).unwrap(),
            stderr: String::from_utf8(output.stderr.clone()).unwrap(),
        }
    }

    pub(crate) fn assert_success(self) -> Self {
        assert_eq!(self.exit_code, 0, "tierce {}: {self:#?}", self.command_line);
        self
    }

    /// Checks the exit code, and that stderr has all four parts of an error message.
    pub(crate) fn assert_failure(self, code: i32) -> Self {
        assert_eq!(self.exit_code, code, "{self:#?}");
        for part in ["error: ", "effect: ", "inspect: ", "safer: "] {
            let is_present =
                self.stderr.lines().any(|l| l.starts_with(part) && l.len() > part.len());
            assert!(is_present, "{part} is missing: {self:#?}");
        }
        self
    }

    pub(crate) fn parse_json(&self) -> serde_json::Value {
        let value: serde_json::Value = serde_json::from_str(&self.stdout)
            .unwrap_or_else(|e| panic!("{e}: tierce {}: {self:#?}", self.command_line));
        assert_eq!(value["apiVersion"], "tierce/v1", "{self:#?}");
        value
    }
}
