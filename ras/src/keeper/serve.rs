//! The keeper process itself: its sessions, its control socket, and the ways in which it ends.

use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use nix::sys::stat::{Mode, umask};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Ask, Neighbour, Present, Role, Told};
use crate::call::{Call, Failure, Result};
use crate::files;
use crate::limits::{MAX_LEASE, MAX_WORDS, ONE_QUESTION};
use crate::process::own_session;

/// Routing sessions of one kind, and the prefixes that they announce. Errors are strings, because
/// they are sent back over the socket.
pub(crate) trait Sessions {
    /// Tells every neighbour what this site is now.
    async fn announce(&mut self, present: Present) -> Result<(), String>;
    /// Every neighbour, and whether it knows.
    async fn neighbours(&mut self, present: Present) -> Vec<Neighbour>;
    /// Closes all sessions, with a message for the routers' operators.
    async fn end(self, word: &str);
}

struct Keeping<S> {
    sessions: S,
    present: Present,
    ends: Option<Instant>,
}

/// Keeps the sessions until it is told to end. It prints on standard output that it is ready, or
/// why it is not. `start` waits for that line.
pub(crate) async fn keep<S: Sessions>(
    call: &Call,
    open: impl Future<Output = Result<S>>,
) -> Result<()> {
    own_session();
    let ready = async { Ok::<_, Failure>((open_control_socket(call).await?, open.await?)) }.await;
    let word = ready.as_ref().map_or_else(ToString::to_string, |_| "ready".to_owned());
    // The process that started us may be gone, so ignore errors.
    let _ = writeln!(std::io::stdout(), "{}", word.replace('\n', " "));
    let ((_lock, listener), sessions) = ready?;
    let mut keeping = Keeping { sessions, present: Present::default(), ends: None };
    let word = keeping.answer_all(&listener).await?;
    keeping.sessions.end(word).await;
    let _ = std::fs::remove_file(call.file("sock")); // nobody answers there any more
    Ok(())
}

type ControlSocket = (nix::fcntl::Flock<std::fs::File>, UnixListener);

/// Takes the lock that shows that we are alive, and opens the socket.
async fn open_control_socket(call: &Call) -> Result<ControlSocket> {
    umask(Mode::from_bits_truncate(0o077));
    let path = call.file("pid");
    // Another process may hold it for a moment, just to check it.
    let lock = files::lock(&path, call.within(ONE_QUESTION)).await?;
    let lock =
        lock.ok_or_else(|| Failure::error("another keeper of this resource runs already"))?;
    let cannot = |error| files::cannot(&path, &error);
    let pid = format!("{}\n", std::process::id());
    lock.set_len(0).and_then(|()| lock.write_all_at(pid.as_bytes(), 0)).map_err(cannot)?;
    let path = call.file("sock");
    let _ = std::fs::remove_file(&path); // of one that was killed; we hold its lock
    let listener = UnixListener::bind(&path).map_err(|error| files::cannot(&path, &error))?;
    Ok((lock, listener))
}

impl<S: Sessions> Keeping<S> {
    /// Answers requests one at a time. Returns the message with which to close the sessions.
    async fn answer_all(&mut self, listener: &UnixListener) -> Result<&'static str> {
        let mut term = signal(SignalKind::terminate())?;
        loop {
            let over = async {
                match self.ends {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            let stream = tokio::select! {
                accepted = listener.accept() => accepted?.0,
                _ = term.recv() => return Ok("the speaker was told to end"),
                () = over => return Ok("the lease has ended"),
            };
            let answered = timeout(ONE_QUESTION, self.answer(stream)).await;
            if let Ok(Ok(Ask::End)) = answered {
                return Ok("the service is stopped here");
            }
        }
    }

    async fn answer(&mut self, mut stream: UnixStream) -> std::io::Result<Ask> {
        let (reader, mut writer) = stream.split();
        let mut line = String::new();
        BufReader::new(reader.take(MAX_WORDS)).read_line(&mut line).await?;
        let ask = serde_json::from_str(&line)?;
        let refused = self.carry_out(ask).await.err();
        let neighbours = self.sessions.neighbours(self.present).await;
        let Present { role, draining, .. } = self.present;
        let told = Told { role, draining, neighbours, refused };
        let mut words = serde_json::to_vec(&told)?;
        words.push(b'\n');
        writer.write_all(&words).await?;
        Ok(ask)
    }

    async fn carry_out(&mut self, ask: Ask) -> Result<(), String> {
        let now = self.present;
        let next = match ask {
            Ask::Look | Ask::End => return Ok(()),
            Ask::Lease(ms) => {
                self.ends = ms.map(|ms| Instant::now() + Duration::from_millis(ms).min(MAX_LEASE));
                return Ok(());
            }
            Ask::Serve { term, promoted } => {
                let role = if promoted { Role::Promoted } else { Role::Serving };
                Present { role, term, draining: false }
            }
            Ask::StandBy => Present { role: Role::Standby, draining: false, ..now },
            Ask::Drain(draining) if matches!(now.role, Role::Serving | Role::Promoted) => {
                Present { draining, ..now }
            }
            Ask::Drain(_) => return Err("this site does not serve; nothing is to drain".to_owned()),
        };
        self.sessions.announce(next).await?;
        self.present = next;
        Ok(())
    }
}
