//! The control socket of an agent that does not act: it passes requests on to the one that does.

use std::path::PathBuf;
use std::sync::Arc;

use nix::sys::signal::{Signal, raise};
use tierce_link::relay::Relay;
use tierce_wire::control::{Ask, Reply};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixListener;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{Instant, sleep, timeout};

use super::answer::{code, error};
use super::{accept, request, send};
use crate::config::Config;
use crate::limits::{ANSWER_WAIT, RELAY_PATIENCE, TURN_RETRY};
use crate::node_process::reload_standby;

struct Site {
    config: Config,
    /// The command that shows the site's nodes.
    inspect: String,
    /// The file that a reload reads, if this agent takes reloads.
    file: Option<PathBuf>,
}

/// Serves clients until it is dropped. Requests under way go on.
pub(crate) async fn serve(
    listener: UnixListener,
    config: Config,
    inspect: String,
    file: Option<PathBuf>,
) {
    let site = Arc::new(Site { config, inspect, file });
    accept(listener, |reader, writer| client(reader, writer, site.clone())).await;
}

async fn client(mut reader: OwnedReadHalf, mut writer: OwnedWriteHalf, site: Arc<Site>) {
    let Some((ask, line)) = request(&mut reader, &mut writer).await else { return };
    let hung_up = async { while reader.read_u8().await.is_ok() {} };
    let refusal = tokio::select! {
        refusal = site.pass_on(&ask, &line, &mut writer) => refusal,
        () = hung_up => None,
    };
    if let Some(refusal) = refusal {
        let _ = send(&mut writer, &refusal).await;
    }
}

impl Site {
    /// Reloads the node here, and then the rest of this agent by its own signal.
    async fn reload(&self, file: &std::path::Path) -> Reply {
        let begun = Instant::now();
        if let Err(why) = reload_standby(&self.config, file).await {
            let (effect, next) = ("the old settings stay", "correct the file, and reload again");
            return Reply::Error(error(code::CONFIG, why, effect, "tierce config check", next));
        }
        let _ = raise(Signal::SIGHUP);
        let text = "this node has read its file again; its agent stands by, so tickets change only \
                    when you reload the node that acts";
        let took_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        Reply::Done { text: text.to_owned(), term: None, index: None, took_ms }
    }

    /// Returns the reply for a client that the acting agent has not answered.
    async fn pass_on(&self, ask: &Ask, line: &[u8], writer: &mut OwnedWriteHalf) -> Option<Reply> {
        let site = &self.config.site;
        let refuse = |what: String, effect: &str, next: &str| {
            Some(Reply::Error(error(code::UNAVAILABLE, what, effect, self.inspect.clone(), next)))
        };
        if let (Ask::Reload, Some(file)) = (ask, &self.file) {
            return Some(self.reload(file).await);
        }
        // These mean the process and the file of this machine.
        if matches!(ask, Ask::Reload | Ask::Stop { .. }) {
            return refuse(
                format!("the agent of this node stands by: another node acts for {site}"),
                "nothing has changed",
                "type it on the node that acts; restart or stop this agent with systemctl",
            );
        }
        let reads = matches!(
            ask,
            Ask::Status { .. } | Ask::Ticket { .. } | Ask::Plan { .. } | Ask::History { .. }
        );
        let own = self.config.members.iter().filter(|member| member.name == *site);
        let addresses: Vec<String> = own.flat_map(|member| member.addresses.clone()).collect();
        let until = Instant::now() + RELAY_PATIENCE;
        loop {
            let why = match Relay::open(&self.config.pki_dir(), &addresses).await {
                Err(why) => why.to_string(),
                Ok(relay) => match copy(relay, line, writer).await {
                    Ok(()) => return None,
                    Err(e) if reads => e.to_string(),
                    // A command is never sent twice.
                    Err(e) => {
                        return refuse(
                            format!("the agent that acts for {site} stopped answering: {e}"),
                            "the command may have been carried out",
                            "look at tierce status before you repeat it",
                        );
                    }
                },
            };
            if Instant::now() >= until {
                return refuse(
                    format!("this node reaches no agent that acts for {site} ({why})"),
                    "nothing has changed",
                    "start the nodes and agents that are missing, or ask at another site",
                );
            }
            sleep(TURN_RETRY).await;
        }
    }
}

/// Copies whole lines up to the final reply. They go unchanged, for they may be of a newer release.
async fn copy(mut relay: Relay, line: &[u8], writer: &mut OwnedWriteHalf) -> std::io::Result<()> {
    let mut replies = BufReader::new(relay.ask(line).await?);
    loop {
        let mut reply = Vec::new();
        replies.read_until(b'\n', &mut reply).await?;
        if !reply.ends_with(b"\n") {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        timeout(ANSWER_WAIT, writer.write_all(&reply)).await??;
        if !matches!(serde_json::from_slice(&reply), Ok(Reply::Progress { .. })) {
            return Ok(());
        }
    }
}
