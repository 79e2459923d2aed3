//! The control socket of an agent that does not act: it passes requests on to the one that does.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::signal::{Signal, raise};
use tierce_api::control::{Ask, Done, MAX_LINE_BYTES, Reply, Request};
use tierce_config::Config;
use tierce_link::relay::{Relay, RelayError};
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_rpc::{Connection, Frame, FrameError, FrameReader, Server};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::answer::{self, code, error};
use super::ask::data::rejoin;
use super::receive;
use crate::authority::withdraw_invitations;
use crate::backend::{ReloadError, SiteBackend};
use crate::limits::{RELAY_AGAIN, RELAY_PATIENCE, TURN_RETRY};

struct Site {
    backend: Arc<dyn SiteBackend>,
    config: Config,
    /// The command that shows the site's nodes.
    inspect: String,
    /// The file that a reload reads, if this agent takes reloads.
    file: Option<PathBuf>,
    /// The address at which an agent last acted.
    acting: watch::Sender<Option<String>>,
}

/// Serves clients until it is dropped. Requests under way go on.
pub(crate) async fn serve(
    server: Server,
    backend: Arc<dyn SiteBackend>,
    config: Config,
    inspect: String,
    file: Option<PathBuf>,
) {
    let site = Arc::new(Site { backend, config, inspect, file, acting: watch::Sender::new(None) });
    server.serve(|connection| client(connection, site.clone())).await;
}

/// Reads the file again on a node whose agent stands by. `Err` says why nothing has changed.
pub(crate) async fn reload_standby(
    backend: &dyn SiteBackend,
    old: &Config,
    path: &Path,
) -> Result<Config, ReloadError> {
    let new = Config::load(path).map_err(Box::new)?;
    let refused = old.refused_changes(&new);
    if !refused.is_empty() {
        return Err(ReloadError::Refused(refused));
    }
    backend.reload(old, &new, &[]).await?;
    withdraw_invitations(&new);
    Ok(new)
}

async fn client(mut connection: Connection, site: Arc<Site>) -> std::io::Result<()> {
    let Some(ask) = receive(&mut connection).await else { return Ok(()) };
    let (backend, config) = (&*site.backend, &site.config);
    match (&ask, &site.file) {
        (Ask::Reload, Some(file)) => connection.send(site.reload(file).await).await,
        // Each node manages its own copy.
        (Ask::Rejoin { name, how }, Some(_)) => {
            let handler = |progress| async move {
                answer::reply(
                    rejoin(backend, config, None, name, *how, &progress).await.map(Reply::Done),
                )
            };
            connection.respond_with_progress(handler).await
        }
        _ => match site.pass_on(&ask, &mut connection).await {
            Some(refusal) => connection.send(refusal).await,
            None => Ok(()),
        },
    }
}

impl Site {
    /// Reloads the node here, and then the rest of this agent by its own signal.
    async fn reload(&self, file: &Path) -> Reply {
        let begun = Instant::now();
        if let Err(why) = reload_standby(&*self.backend, &self.config, file).await {
            let (effect, next) =
                ("the old settings stay", remedy!("correct the file, and reload again"));
            return Reply::Error(error(
                code::CONFIG,
                why.to_string(),
                effect,
                Tierce::ConfigCheck,
                next,
            ));
        }
        let _ = raise(Signal::SIGHUP);
        let text = "this node has read its file again; its agent stands by, so tickets change only \
                    when you reload the node that acts";
        let took_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        Reply::Done(Done { text: text.to_owned(), term: None, index: None, took_ms })
    }

    /// Tries the node that acted last, and then all. Each node that stands by logs a refusal.
    async fn open(&self, addresses: &[String]) -> Result<Relay, RelayError> {
        let (pki, last) = (self.config.pki_dir(), self.acting.borrow().clone());
        if let Some(last) = last
            && let Ok(Ok(relay)) = timeout(RELAY_AGAIN, Relay::open(&pki, &[last])).await
        {
            return Ok(relay);
        }
        let relay = Relay::open(&pki, addresses).await;
        self.acting.send_replace(relay.as_ref().ok().map(|relay| relay.address().to_owned()));
        relay
    }

    /// Returns the reply for a client that the acting agent has not answered.
    async fn pass_on(&self, ask: &Ask, client: &mut Connection) -> Option<Reply> {
        let site = &self.config.site;
        let refuse = |what: String, effect: &str, next: Remedy| {
            Some(Reply::Error(error(
                code::UNAVAILABLE,
                what,
                effect,
                remedy!("{}", self.inspect),
                next,
            )))
        };
        // These mean the process and the file of this machine.
        if matches!(ask, Ask::Reload | Ask::Stop { .. }) {
            return refuse(
                format!("the agent of this node stands by: another node acts for {site}"),
                "nothing has changed",
                remedy!("type it on the node that acts; restart or stop this agent with systemctl"),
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
            let why = match client.while_open(self.open(&addresses)).await? {
                Err(why) => why.to_string(),
                Ok(relay) => match copy(relay, ask, client).await {
                    Ok(()) => return None,
                    Err(e) if reads => e.to_string(),
                    // A command is never sent twice.
                    Err(e) => {
                        return refuse(
                            format!("the agent that acts for {site} stopped answering: {e}"),
                            "the command may have been carried out",
                            remedy!("look at {} before you repeat it", Tierce::Status),
                        );
                    }
                },
            };
            if Instant::now() >= until {
                return refuse(
                    format!("this node reaches no agent that acts for {site} ({why})"),
                    "nothing has changed",
                    remedy!("start the nodes and agents that are missing, or ask at another site"),
                );
            }
            sleep(TURN_RETRY).await;
        }
    }
}

/// Copies whole lines up to the final reply. They go unchanged, for they may be of a newer release.
async fn copy(mut relay: Relay, ask: &Ask, client: &mut Connection) -> Result<(), FrameError> {
    let request = Frame::encode(&Request::from(ask.clone()))?;
    let mut replies = FrameReader::new(relay.ask(request.as_bytes()).await?);
    loop {
        let reply = client.while_open(replies.read(MAX_LINE_BYTES)).await;
        let Some(reply) = reply.transpose()? else { return Ok(()) };
        client.forward(&reply).await?;
        if !matches!(reply.decode(), Ok(Reply::Progress { .. })) {
            return Ok(());
        }
    }
}
