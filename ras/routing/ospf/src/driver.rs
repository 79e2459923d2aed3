//! The I/O task of a speaker. It owns the raw socket and the clock; all protocol logic is in
//! `Speaker`.
//!
//! This process sends the hellos. If it dies for any reason, the routers drop its routes after the
//! dead interval. A route with a newer term from another site wins even before that interval has
//! passed.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::Instant;

use ipnet::Ipv4Net;
use tierce_sys::clock::unix_time;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep_until;

use crate::OspfAuthKey;
use crate::anomaly::{Anomaly, TopologyState};
use crate::config::OspfConfig;
use crate::error::OspfError;
use crate::limits::{MAX_QUEUED_COMMANDS, SOCKET_REOPEN_INTERVAL};
use crate::link::{self, OspfSocket};
use crate::metric::{Metric, OspfTerm};
use crate::speaker::{
    AnnouncementStatus, Effect, Input, InterfaceState, LinkInfo, LossReason, NeighbourStatus,
    Speaker,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpeakerStatus {
    pub interface_state: InterfaceState,
    /// The time of the last change of `interface_state`.
    pub state_since: Instant,
    /// Set while the link is down. The socket is reopened automatically.
    pub link_error: Option<OspfError>,
    /// Keyed by router id.
    pub neighbours: BTreeMap<Ipv4Addr, NeighbourStatus>,
    pub topology: TopologyState,
    pub announcements: BTreeMap<Ipv4Net, AnnouncementStatus>,
    pub last_lost_neighbour: Option<LostNeighbour>,
    /// A mismatch is removed from this list once it is corrected.
    pub anomalies: Vec<Anomaly>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostNeighbour {
    pub router_id: Ipv4Addr,
    pub reason: LossReason,
}

/// A running speaker. Dropping the handle shuts it down cleanly.
#[derive(Debug)]
pub struct SpeakerHandle {
    config: OspfConfig,
    command_tx: mpsc::Sender<Command>,
    status_rx: watch::Receiver<SpeakerStatus>,
    task: JoinHandle<()>,
}

#[derive(Debug)]
enum Command {
    Announce { prefix: Ipv4Net, term: OspfTerm, metric: Metric },
    Withdraw { prefix: Ipv4Net },
    SetAuthKeys(Vec<OspfAuthKey>),
    Shutdown,
}

impl Speaker {
    /// Starts a speaker on the current runtime, in the network namespace of the calling thread. The
    /// runtime's threads must be in the same namespace. If the interface is down, the speaker waits
    /// for it.
    ///
    /// # Errors
    ///
    /// Fails if `config` is invalid, if the interface or its IPv4 address does not exist, or if the
    /// process lacks `CAP_NET_RAW`.
    pub fn spawn(config: OspfConfig) -> Result<SpeakerHandle, OspfError> {
        let now = Instant::now();
        let epoch = unix_time().as_secs();
        let speaker = Self::new(config.clone(), now, epoch as u32)?;
        link::find_interface_address(&config)?;
        let opened = OspfSocket::open(&config);
        if let Err(error @ OspfError::NotPermitted) = opened {
            return Err(error);
        }
        let (commands, command_rx) = mpsc::channel(MAX_QUEUED_COMMANDS);
        let (status_tx, status) = watch::channel(SpeakerStatus {
            interface_state: InterfaceState::Down,
            state_since: now,
            link_error: None,
            neighbours: BTreeMap::new(),
            topology: TopologyState::Consistent,
            announcements: BTreeMap::new(),
            last_lost_neighbour: None,
            anomalies: Vec::new(),
        });
        let driver = SpeakerTask {
            config: config.clone(),
            speaker,
            command_rx,
            status_tx,
            socket: None,
            link_error: None,
            reopen_at: now,
            is_shutting_down: false,
        };
        let task = tokio::spawn(driver.run(opened));
        Ok(SpeakerHandle { config, command_tx: commands, status_rx: status, task })
    }
}

impl SpeakerHandle {
    /// Announces a prefix now, or as soon as there is a neighbour. A term older than the previous
    /// one is not sent, and is reported as an anomaly.
    ///
    /// # Errors
    ///
    /// Fails if the prefix is invalid, the term is out of range, the command queue is full, or the
    /// speaker has stopped.
    pub fn announce(&self, prefix: Ipv4Net, term: OspfTerm) -> Result<(), OspfError> {
        let metric = self.config.metric_for_term(prefix, term)?;
        self.send_command(Command::Announce { prefix, term, metric })
    }

    /// Queues the withdrawal of `prefix` and returns at once. A late withdrawal is safe, because
    /// routers prefer the next holder's route, which has a newer term.
    ///
    /// # Errors
    ///
    /// Fails if the command queue is full or the speaker has stopped.
    pub fn withdraw(&self, prefix: Ipv4Net) -> Result<(), OspfError> {
        self.send_command(Command::Withdraw { prefix })
    }

    /// Replaces the keys, unless a neighbour still accepts the old ones. Returns true if it has.
    ///
    /// # Errors
    ///
    /// Fails if the command queue is full or the speaker has stopped.
    pub fn replace_auth_keys(&mut self, keys: &[OspfAuthKey]) -> Result<bool, OspfError> {
        if self.config.auth_keys == keys || !self.status_rx.borrow().neighbours.is_empty() {
            return Ok(false);
        }
        self.send_command(Command::SetAuthKeys(keys.to_vec()))?;
        self.config.auth_keys = keys.to_vec();
        Ok(true)
    }

    pub fn watch_status(&self) -> watch::Receiver<SpeakerStatus> {
        self.status_rx.clone()
    }

    /// Withdraws everything, tells the neighbours, and ends the task. Takes at most 3.5 s.
    pub async fn shutdown(mut self) {
        if self.send_command(Command::Shutdown).is_ok() {
            let _ = (&mut self.task).await;
        }
    }

    /// Ends the task at once, as if the process had died. Nothing is withdrawn.
    pub fn kill(&self) {
        self.task.abort();
    }

    fn send_command(&self, command: Command) -> Result<(), OspfError> {
        self.command_tx.try_send(command).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => OspfError::QueueFull,
            mpsc::error::TrySendError::Closed(_) => OspfError::Stopped,
        })
    }
}

struct SpeakerTask {
    config: OspfConfig,
    speaker: Speaker,
    command_rx: mpsc::Receiver<Command>,
    status_tx: watch::Sender<SpeakerStatus>,
    socket: Option<OspfSocket>,
    link_error: Option<OspfError>,
    reopen_at: Instant,
    is_shutting_down: bool,
}

enum Wakeup {
    Command(Option<Command>),
    Packet(std::io::Result<(Ipv4Addr, Range<usize>)>),
    ReopenSocket,
    Timeout,
}

impl SpeakerTask {
    async fn run(mut self, opened: Result<OspfSocket, OspfError>) {
        self.handle_open_result(opened);
        loop {
            self.apply_effects();
            if self.speaker.has_stopped() {
                return;
            }
            let wake = self.next_wakeup().await;
            let now = Instant::now();
            match wake {
                Wakeup::Command(Some(Command::Announce { prefix, term, metric })) => {
                    self.speaker.step(now, Input::Announce { prefix, term, metric });
                }
                Wakeup::Command(Some(Command::Withdraw { prefix })) => {
                    self.speaker.step(now, Input::Withdraw { prefix });
                }
                Wakeup::Command(Some(Command::SetAuthKeys(keys))) => {
                    self.speaker.set_auth_keys(keys);
                }
                Wakeup::Command(Some(Command::Shutdown) | None) => {
                    self.is_shutting_down = true;
                    self.speaker.step(now, Input::Shutdown);
                }
                Wakeup::Packet(Ok((from, packet))) => {
                    if let Some(link) = &self.socket {
                        self.speaker.step(
                            now,
                            Input::Received { from, octets: link.received_bytes(packet) },
                        );
                    }
                }
                Wakeup::Packet(Err(error)) => self.handle_link_error(&error),
                Wakeup::ReopenSocket => self.handle_open_result(OspfSocket::open(&self.config)),
                Wakeup::Timeout => {
                    let input = self.refresh_link_info().map_or(Input::Tick, Input::LinkUp);
                    self.speaker.step(now, input);
                }
            }
        }
    }

    /// Returns the link's parameters if they have changed.
    fn refresh_link_info(&mut self) -> Option<LinkInfo> {
        let socket = self.socket.as_mut()?;
        let previous = socket.link_info();
        socket.refresh_mtu(&self.config.interface);
        // A healthy speaker does not list the addresses, because that can wait for the kernel's
        // RTNL lock and so delay hellos and BFD.
        let is_mismatch = |anomaly: &Anomaly| matches!(anomaly, Anomaly::SubnetMismatch { .. });
        if self.speaker.interface_state() != InterfaceState::Attached
            || self.speaker.anomalies().iter().any(is_mismatch)
        {
            socket.refresh_address(&self.config);
        }
        let current = socket.link_info();
        (current != previous).then_some(current)
    }

    async fn next_wakeup(&mut self) -> Wakeup {
        let (deadline, reopen_at) = (self.speaker.poll_deadline(), self.reopen_at);
        let link = &mut self.socket;
        let packet = async {
            if let Some(link) = link {
                return Wakeup::Packet(link.receive().await);
            }
            sleep_until(reopen_at.into()).await;
            Wakeup::ReopenSocket
        };
        let timer = async {
            match deadline {
                Some(at) => sleep_until(at.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            command = self.command_rx.recv(), if !self.is_shutting_down => Wakeup::Command(command),
            wake = packet => wake,
            () = timer => Wakeup::Timeout,
        }
    }

    fn handle_open_result(&mut self, opened: Result<OspfSocket, OspfError>) {
        self.reopen_at = Instant::now() + SOCKET_REOPEN_INTERVAL;
        match opened {
            Ok(link) => {
                self.speaker.step(Instant::now(), Input::LinkUp(link.link_info()));
                (self.socket, self.link_error) = (Some(link), None);
            }
            Err(error) => self.link_error = Some(error),
        }
    }

    fn handle_link_error(&mut self, error: &std::io::Error) {
        let (name, reason) = (self.config.interface.clone(), error.to_string());
        (self.socket, self.link_error) = (None, Some(OspfError::Interface { name, reason }));
        self.reopen_at = Instant::now() + SOCKET_REOPEN_INTERVAL;
        self.speaker.step(Instant::now(), Input::LinkDown);
    }

    /// Sends the speaker's pending packets, logs its events, and then publishes its status.
    fn apply_effects(&mut self) {
        let interface = self.config.interface.clone();
        let mut last_lost = None;
        while let Some(effect) = self.speaker.poll_effect() {
            match effect {
                Effect::Send { to, octets } => {
                    let sent = self.socket.as_ref().map_or(Ok(()), |link| link.send(to, &octets));
                    if let Err(error) = sent {
                        self.handle_link_error(&error);
                    }
                }
                Effect::NeighbourLost { neighbour, reason } => {
                    tracing::info!(interface, %neighbour, %reason, "ospf neighbour lost");
                    last_lost = Some(LostNeighbour { router_id: neighbour, reason });
                }
                Effect::Anomaly(anomaly) => {
                    tracing::warn!(interface, finding = %anomaly, "ospf finding");
                }
            }
        }
        self.publish_status(last_lost);
    }

    fn publish_status(&self, last_lost: Option<LostNeighbour>) {
        let interface = self.speaker.interface_state();
        self.status_tx.send_if_modified(|status| {
            let new = SpeakerStatus {
                interface_state: interface,
                state_since: if status.interface_state == interface {
                    status.state_since
                } else {
                    Instant::now()
                },
                link_error: self.link_error.clone(),
                neighbours: self.speaker.neighbours(),
                topology: self.speaker.topology(),
                announcements: self.speaker.announcements(),
                last_lost_neighbour: last_lost.or(status.last_lost_neighbour),
                anomalies: self.speaker.anomalies().to_vec(),
            };
            if status.interface_state != interface {
                tracing::info!(
                    name = self.config.interface,
                    state = interface.as_str(),
                    "ospf interface state changed"
                );
            }
            let changed = *status != new;
            *status = new;
            changed
        });
    }
}
