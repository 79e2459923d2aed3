//! The task that performs a speaker's I/O and runs its timers. All decisions are made by `Speaker`.
//!
//! If this process dies for any reason, the kernel closes the connection and the router drops the
//! route at once. BFD, if configured, runs in the same process. It lets the router detect the
//! failures that leave the connection open, such as a frozen process or a dead host.
//!
//! A router accepts one session per address, so handles with different settings share one speaker.
//! The newest handle's settings apply, but wait while the session carries a holder's route.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use ipnet::IpNet;
use tierce_bfd::conflict::HoldDown;
use tierce_bfd::{BfdConfig, DiagnosticCode, SessionState};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::sleep_until;

use crate::anomaly::Anomaly;
use crate::config::SpeakerConfig;
use crate::conflict::is_session_in_use;
use crate::connection::{BgpConnection, ConnectionEvent};
use crate::error::BgpError;
use crate::limits::{BFD_DOWN_GRACE, COMMAND_QUEUE_CAPACITY, MAX_RECORDED_ANOMALIES};
use crate::med::{BgpTerm, Med};
use crate::offer::{RouteOffer, RouteRole};
use crate::session::{DownReason, NegotiatedParams};
use crate::speaker::{Speaker, SpeakerEffect, SpeakerInput, SpeakerState};
use crate::tcp_security;
use crate::wire::PathAttributeTemplate;

#[derive(Debug, Clone)]
pub struct SpeakerStatus {
    pub state: SpeakerState,
    pub state_since: Instant,
    /// The local address of the current or the last connection.
    pub local_ip: Option<IpAddr>,
    /// `None` unless the session is established.
    pub negotiated_params: Option<NegotiatedParams>,
    /// The routes sent to the peer in the current session.
    pub advertised_routes: BTreeMap<IpNet, RouteOffer>,
    /// Why the last session or connection attempt ended. The value is kept after the next session
    /// comes up.
    pub last_down_reason: Option<DownReason>,
    /// Deduplicated, and kept across reconnections.
    pub anomalies: Vec<Anomaly>,
    /// `None` if BFD is not configured or has not started.
    pub bfd: Option<tierce_bfd::SessionStatus>,
    /// New settings wait until the session ends, or carries no holder's route.
    pub has_pending_settings: bool,
}

impl SpeakerStatus {
    /// Returns `Anomaly::BfdDown` once BGP has been up without BFD for [`BFD_DOWN_GRACE`]. BFD that
    /// this site has taken down on purpose does not count.
    pub fn bfd_down_anomaly(&self, now: Instant) -> Option<Anomaly> {
        let bfd = self.bfd.as_ref()?;
        let is_overdue = self.state == SpeakerState::Established
            && bfd.state != SessionState::Up
            && bfd.diagnostic != DiagnosticCode::PATH_DOWN
            && now >= self.state_since.max(bfd.state_since) + BFD_DOWN_GRACE;
        is_overdue.then(|| Anomaly::BfdDown { anomalies: bfd.anomalies.clone() })
    }
}

/// A running speaker. Dropping its last handle shuts it down cleanly.
#[derive(Debug)]
pub struct SpeakerHandle {
    config: Arc<SpeakerConfig>,
    /// The `config` of each handle of this speaker, oldest first.
    handle_configs: watch::Sender<Vec<Arc<SpeakerConfig>>>,
    commands: mpsc::Sender<SpeakerCommand>,
    status: watch::Receiver<SpeakerStatus>,
    task: AbortHandle,
}

impl Drop for SpeakerHandle {
    fn drop(&mut self) {
        self.handle_configs.send_modify(|all| all.retain(|c| !Arc::ptr_eq(c, &self.config)));
    }
}

#[derive(Debug)]
enum SpeakerCommand {
    Announce { prefix: IpNet, term: BgpTerm, med: Med, attributes: PathAttributeTemplate },
    Withdraw { prefix: IpNet },
    Drain { prefix: IpNet },
    AnnounceStandby { prefix: IpNet, attributes: PathAttributeTemplate },
    PathDown,
    ApplySettings,
    Shutdown { text: String },
}

/// A step of a connection attempt: first the check for a conflict, then the connection.
type ConnectFuture = Pin<Box<dyn Future<Output = DriverEvent> + Send>>;

impl Speaker {
    /// Starts a speaker on the current runtime. It connects at once, and keeps retrying.
    ///
    /// # Errors
    ///
    /// Fails if `config` is invalid, or if the kernel rejects the configured TCP authentication.
    pub fn spawn(config: SpeakerConfig) -> Result<SpeakerHandle, BgpError> {
        let speaker = Self::new(config.clone())?;
        tcp_security::check_kernel_supports_tcp_auth(config.peer.ip(), config.tcp_auth.as_ref())?;
        let (commands, commands_rx) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let (status_tx, status) = watch::channel(SpeakerStatus {
            state: SpeakerState::Idle,
            state_since: Instant::now(),
            local_ip: None,
            negotiated_params: None,
            advertised_routes: BTreeMap::new(),
            last_down_reason: None,
            anomalies: Vec::new(),
            bfd: None,
            has_pending_settings: false,
        });
        let config = Arc::new(config);
        let (handle_configs, handle_configs_rx) = watch::channel(vec![Arc::clone(&config)]);
        let driver = SpeakerDriver {
            config: Arc::clone(&config),
            handle_configs: handle_configs_rx,
            speaker,
            commands: commands_rx,
            status_tx,
            connection: None,
            pending_connect: None,
            hold_down: HoldDown::default(),
            bfd: None,
        };
        let task = tokio::spawn(driver.run()).abort_handle();
        Ok(SpeakerHandle { config, handle_configs, commands, status, task })
    }
}

impl SpeakerHandle {
    /// Announces `prefix` now, or as soon as the session is up. A term older than an earlier one is
    /// not sent, and is reported as an anomaly.
    ///
    /// # Errors
    ///
    /// Fails if `SpeakerConfig::checked_med_for_prefix` rejects the prefix or term, the command
    /// queue is full, or the task has ended.
    pub fn announce(&self, prefix: IpNet, term: BgpTerm) -> Result<(), BgpError> {
        let med = self.config.checked_med_for_prefix(prefix, term)?;
        let attributes = self.config.path_attribute_template();
        self.send_command(SpeakerCommand::Announce { prefix, term, med, attributes })
    }

    /// Withdraws `prefix`. Safety does not depend on withdrawals, because routers prefer a newer
    /// term.
    ///
    /// # Errors
    ///
    /// Fails if the command queue is full or the task has ended.
    pub fn withdraw(&self, prefix: IpNet) -> Result<(), BgpError> {
        self.send_command(SpeakerCommand::Withdraw { prefix })
    }

    /// Announces a holder's prefix again with GRACEFUL_SHUTDOWN (RFC 8326), before a planned move.
    /// Routers that honour it keep using this site until another site announces the prefix, and
    /// then switch at once.
    ///
    /// # Errors
    ///
    /// Fails if the command queue is full or the task has ended.
    pub fn drain(&self, prefix: IpNet) -> Result<(), BgpError> {
        self.send_command(SpeakerCommand::Drain { prefix })
    }

    /// Announces a prefix that this site does not serve yet, with attributes that rank below any
    /// holder's route ([`crate::offer`]). Routers then know the route in advance, and a takeover
    /// needs only a better metric and an open gate. The caller must keep the gate shut, because
    /// routers use this route if there is no other.
    ///
    /// # Errors
    ///
    /// Fails if `prefix` is invalid or has no next hop, the command queue is full, or the task has
    /// ended.
    pub fn announce_standby(&self, prefix: IpNet) -> Result<(), BgpError> {
        self.config.checked_med_for_prefix(prefix, self.config.med_base.0)?;
        let attributes = self.config.path_attribute_template();
        self.send_command(SpeakerCommand::AnnounceStandby { prefix, attributes })
    }

    /// Removes all routes of this session at once, through BFD and by ending the session. Use it
    /// when a ticket is lost unexpectedly. The speaker reconnects without routes, and BFD stays
    /// down until the next announcement. A router may wait before it accepts the new session: BIRD
    /// waits for `error wait time`, 60 s by default.
    ///
    /// # Errors
    ///
    /// Fails if the command queue is full or the task has ended.
    pub fn set_path_down(&self) -> Result<(), BgpError> {
        self.send_command(SpeakerCommand::PathDown)
    }

    pub(crate) fn newest_config(&self) -> Arc<SpeakerConfig> {
        Arc::clone(self.handle_configs.borrow().last().unwrap_or(&self.config))
    }

    pub(crate) fn connects_endpoints_of(&self, config: &SpeakerConfig) -> bool {
        !self.commands.is_closed() && self.newest_config().has_same_endpoints(config)
    }

    /// Returns another handle of this session, whose routes get the attributes of `config`.
    pub(crate) fn share_session(&self, config: SpeakerConfig) -> Result<Self, BgpError> {
        tcp_security::check_kernel_supports_tcp_auth(config.peer.ip(), config.tcp_auth.as_ref())?;
        let config = Arc::new(config);
        self.handle_configs.send_modify(|all| all.push(Arc::clone(&config)));
        Ok(Self {
            config,
            handle_configs: self.handle_configs.clone(),
            commands: self.commands.clone(),
            status: self.status.clone(),
            task: self.task.clone(),
        })
    }

    /// Applies pending settings even though the router loses a holder's route for a moment.
    pub(crate) fn apply_settings_now(&self) -> Result<(), BgpError> {
        self.send_command(SpeakerCommand::ApplySettings)
    }

    /// Returns the prefixes for which the peer has a holder's route.
    pub(crate) fn served_prefixes(&self) -> Vec<IpNet> {
        served_prefixes(&self.status.borrow().advertised_routes)
    }

    pub(crate) fn shares_session_with(&self, other: &Self) -> bool {
        self.commands.same_channel(&other.commands)
    }

    /// Sets the key for the next connection. Returns false if the key is unchanged.
    pub(crate) fn replace_tcp_auth(&mut self, config: &SpeakerConfig) -> Result<bool, BgpError> {
        if self.config.tcp_auth == config.tcp_auth {
            return Ok(false);
        }
        if self.commands.is_closed() {
            return Err(BgpError::SpeakerStopped);
        }
        let new = SpeakerConfig { tcp_auth: config.tcp_auth.clone(), ..self.config().clone() };
        let old = std::mem::replace(&mut self.config, Arc::new(new));
        self.handle_configs.send_modify(|all| {
            if let Some(own) = all.iter_mut().find(|c| Arc::ptr_eq(c, &old)) {
                *own = Arc::clone(&self.config);
            }
        });
        Ok(true)
    }

    pub fn config(&self) -> &SpeakerConfig {
        &self.config
    }

    pub fn watch_status(&self) -> watch::Receiver<SpeakerStatus> {
        self.status.clone()
    }

    /// Sends `text` as the shutdown communication (RFC 9003), and waits for the task to end.
    pub async fn shutdown(self, text: &str) {
        let sent = self.send_command(SpeakerCommand::Shutdown { text: text.into() });
        if sent.is_ok() {
            self.commands.closed().await;
        }
    }

    /// Ends the task at once, as if the process had died. The socket closes without a message.
    pub fn kill(&self) {
        self.task.abort();
    }

    fn send_command(&self, command: SpeakerCommand) -> Result<(), BgpError> {
        self.commands.try_send(command).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => BgpError::CommandQueueFull,
            mpsc::error::TrySendError::Closed(_) => BgpError::SpeakerStopped,
        })
    }
}

fn served_prefixes(routes: &BTreeMap<IpNet, RouteOffer>) -> Vec<IpNet> {
    let served = routes.iter().filter(|(_, offer)| offer.role != RouteRole::Standby);
    served.map(|(prefix, _)| *prefix).collect()
}

struct SpeakerDriver {
    config: Arc<SpeakerConfig>,
    handle_configs: watch::Receiver<Vec<Arc<SpeakerConfig>>>,
    speaker: Speaker,
    commands: mpsc::Receiver<SpeakerCommand>,
    status_tx: watch::Sender<SpeakerStatus>,
    connection: Option<BgpConnection>,
    pending_connect: Option<ConnectFuture>,
    hold_down: HoldDown,
    bfd: Option<BfdMonitor>,
}

/// Dropping the monitor kills the BFD session without a last packet, as a process crash would.
struct BfdMonitor {
    session: tierce_bfd::BfdSessionHandle,
    status: watch::Receiver<tierce_bfd::SessionStatus>,
    last_loss_count: u64,
    is_held_down: bool,
}

impl Drop for BfdMonitor {
    fn drop(&mut self) {
        self.session.kill();
    }
}

impl BfdMonitor {
    /// Waits for a change, and returns true if the path was lost. It is cancel safe.
    async fn wait_for_change(&mut self) -> bool {
        if self.status.changed().await.is_err() {
            return std::future::pending().await;
        }
        let losses = self.status.borrow_and_update().path_loss_count;
        std::mem::replace(&mut self.last_loss_count, losses) < losses
    }
}

enum DriverEvent {
    Command(Option<SpeakerCommand>),
    ConflictChecked { is_in_use: bool },
    ConnectFinished(std::io::Result<BgpConnection>),
    Connection(ConnectionEvent),
    BfdChanged { is_path_lost: bool },
    HandlesChanged,
    TimerDue,
}

impl SpeakerDriver {
    async fn run(mut self) {
        self.speaker.handle_input(Instant::now(), SpeakerInput::Start);
        let mut may_interrupt = false;
        loop {
            self.apply_newest_settings(may_interrupt).await;
            self.apply_effects().await;
            let event = self.next_event().await;
            may_interrupt =
                matches!(event, DriverEvent::Command(Some(SpeakerCommand::ApplySettings)));
            let now = Instant::now();
            match event {
                DriverEvent::Command(Some(SpeakerCommand::Shutdown { text })) => {
                    return self.shutdown(&text).await;
                }
                DriverEvent::Command(None) => return self.shutdown("").await,
                DriverEvent::Command(Some(command)) => self.handle_command(now, &command),
                DriverEvent::ConflictChecked { is_in_use } => self.connect_if_free(now, is_in_use),
                DriverEvent::ConnectFinished(outcome) => {
                    self.pending_connect = None;
                    let outcome = outcome.and_then(|connection| {
                        let ip = connection.local_ip()?;
                        self.speaker.handle_input(now, SpeakerInput::LocalAddress(ip));
                        self.status_tx.send_modify(|status| status.local_ip = Some(ip));
                        Ok(connection)
                    });
                    let input = match &outcome {
                        Ok(_) => SpeakerInput::Connected,
                        Err(error) => SpeakerInput::ConnectFailed(error.kind()),
                    };
                    self.speaker.handle_input(now, input);
                    self.connection = outcome.ok();
                }
                DriverEvent::Connection(ConnectionEvent::Received(length)) => {
                    if let Some(connection) = &self.connection {
                        self.speaker.handle_input(
                            now,
                            SpeakerInput::Received(connection.received_bytes(length)),
                        );
                    }
                }
                DriverEvent::Connection(ConnectionEvent::Closed) => {
                    self.speaker.handle_input(now, SpeakerInput::ConnectionClosed);
                }
                DriverEvent::Connection(ConnectionEvent::SendStalled) => {
                    self.speaker.handle_input(now, SpeakerInput::SendStalled);
                }
                DriverEvent::BfdChanged { is_path_lost: true } => {
                    self.speaker.handle_input(now, SpeakerInput::BfdDown);
                }
                // The next iteration applies the settings, and publishes the status.
                DriverEvent::BfdChanged { is_path_lost: false } | DriverEvent::HandlesChanged => {}
                DriverEvent::TimerDue => self.speaker.handle_input(now, SpeakerInput::Tick),
            }
        }
    }

    fn connect_if_free(&mut self, now: Instant, is_in_use: bool) {
        if self.hold_down.observe(now, is_in_use) {
            self.pending_connect = None;
            self.bfd = None;
            self.speaker.handle_input(now, SpeakerInput::SessionInUse);
            return;
        }
        // BFD starts first, because a router in strict mode accepts BGP only when BFD is up.
        let anomaly = self.ensure_bfd_started(None);
        self.publish_status(None, None, anomaly.into_iter().collect());
        let connect = BgpConnection::connect(SpeakerConfig::clone(&self.config));
        self.pending_connect =
            Some(Box::pin(async move { DriverEvent::ConnectFinished(connect.await) }));
    }

    async fn apply_newest_settings(&mut self, may_interrupt: bool) {
        let newest = self.handle_configs.borrow().last().cloned();
        let Some(newest) = newest else { return };
        let needs_restart = !self.config.has_same_session(&newest);
        let must_wait = needs_restart
            && !may_interrupt
            && !served_prefixes(&self.speaker.advertised_routes()).is_empty();
        if !must_wait {
            if needs_restart {
                self.shutdown("tierce: new settings").await;
                self.bfd = None;
                self.pending_connect = None;
                self.speaker.restart(Instant::now(), SpeakerConfig::clone(&newest));
            }
            self.config = newest;
        }
        self.status_tx.send_if_modified(|status| {
            std::mem::replace(&mut status.has_pending_settings, must_wait) != must_wait
        });
    }

    fn handle_command(&mut self, now: Instant, command: &SpeakerCommand) {
        if let Some(bfd) = &mut self.bfd {
            match command {
                SpeakerCommand::Announce { .. } | SpeakerCommand::AnnounceStandby { .. } => {
                    bfd.is_held_down = false;
                    bfd.session.set_path_up();
                }
                SpeakerCommand::PathDown => {
                    bfd.is_held_down = true;
                    bfd.session.set_path_down();
                }
                _ => {}
            }
        }
        if let SpeakerCommand::Announce { prefix, ref attributes, .. }
        | SpeakerCommand::AnnounceStandby { prefix, ref attributes } = *command
        {
            self.speaker.handle_input(now, SpeakerInput::SetAttributes { prefix, attributes });
        }
        let input = match *command {
            SpeakerCommand::Announce { prefix, term, med, .. } => {
                SpeakerInput::Announce { prefix, term, med }
            }
            SpeakerCommand::Withdraw { prefix } => SpeakerInput::Withdraw { prefix },
            SpeakerCommand::Drain { prefix } => SpeakerInput::Drain { prefix },
            SpeakerCommand::AnnounceStandby { prefix, .. } => {
                SpeakerInput::AnnounceStandby { prefix }
            }
            SpeakerCommand::PathDown => SpeakerInput::PathDown,
            SpeakerCommand::ApplySettings => return,
            SpeakerCommand::Shutdown { ref text } => SpeakerInput::Shutdown { text },
        };
        self.speaker.handle_input(now, input);
    }

    /// Ends the BGP session before BFD. In the other order, the router would log a path failure.
    async fn shutdown(&mut self, text: &str) {
        self.speaker.handle_input(Instant::now(), SpeakerInput::Shutdown { text });
        self.apply_effects().await;
        if let Some(bfd) = &self.bfd {
            bfd.session.shutdown().await;
        }
    }

    async fn next_event(&mut self) -> DriverEvent {
        let deadline = self.speaker.poll_deadline();
        let (connection, connecting, bfd) =
            (&mut self.connection, &mut self.pending_connect, &mut self.bfd);
        let connection_event = async {
            match connection {
                Some(connection) => connection.next_event().await,
                None => std::future::pending().await,
            }
        };
        let connected = async {
            match connecting {
                Some(connecting) => connecting.await,
                None => std::future::pending().await,
            }
        };
        let bfd_change = async {
            match bfd {
                Some(bfd) => bfd.wait_for_change().await,
                None => std::future::pending().await,
            }
        };
        let timer = async {
            match deadline {
                Some(due) => sleep_until(due.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            command = self.commands.recv() => DriverEvent::Command(command),
            event = connected => event,
            connection_event = connection_event => DriverEvent::Connection(connection_event),
            is_path_lost = bfd_change => DriverEvent::BfdChanged { is_path_lost },
            Ok(()) = self.handle_configs.changed() => DriverEvent::HandlesChanged,
            () = timer => DriverEvent::TimerDue,
        }
    }

    /// Starts BFD if it is configured and not running yet. This is called on every connection
    /// attempt, because at boot the local address may not exist at first.
    ///
    /// The router expects BFD from `session_ip`, the source of the BGP session. BFD from another
    /// address is replaced silently, and its path losses no longer count.
    fn ensure_bfd_started(&mut self, session_ip: Option<IpAddr>) -> Option<Anomaly> {
        let config = self.config.bfd.as_ref()?;
        let local_addr = config.local_addr.or(self.config.local_addr).or(session_ip);
        if let Some(bfd) = &self.bfd
            && local_addr.is_none_or(|ip| ip == bfd.session.local_ip())
        {
            return None;
        }
        let is_held_down = self.bfd.take().is_some_and(|bfd| bfd.is_held_down);
        match tierce_bfd::BfdSession::spawn(BfdConfig { local_addr, ..*config }) {
            Ok(session) => {
                if is_held_down {
                    session.set_path_down();
                }
                self.bfd = Some(BfdMonitor {
                    status: session.watch_status(),
                    session,
                    last_loss_count: 0,
                    is_held_down,
                });
                None
            }
            Err(error) => Some(Anomaly::BfdStartFailed(error)),
        }
    }

    async fn apply_effects(&mut self) {
        let (mut established, mut down_reason, mut anomalies) = (None, None, Vec::new());
        while let Some(effect) = self.speaker.poll_effect() {
            match effect {
                SpeakerEffect::Connect => {
                    let check = is_session_in_use(Arc::clone(&self.config));
                    self.pending_connect = Some(Box::pin(async move {
                        DriverEvent::ConflictChecked { is_in_use: check.await }
                    }));
                }
                SpeakerEffect::Send(octets) => {
                    let is_queued = self
                        .connection
                        .as_mut()
                        .is_none_or(|connection| connection.queue_send(&octets));
                    if !is_queued {
                        self.speaker.handle_input(Instant::now(), SpeakerInput::SendStalled);
                    }
                }
                SpeakerEffect::Close => {
                    if let Some(connection) = self.connection.take() {
                        connection.close().await;
                    }
                }
                SpeakerEffect::Up(peer) => {
                    let session_ip = self.status_tx.borrow().local_ip;
                    // After a reload, the replaced speaker may have held the BFD session until now.
                    anomalies.extend(self.ensure_bfd_started(session_ip));
                    established = Some(peer);
                }
                SpeakerEffect::Down(reason) => down_reason = Some(reason),
                SpeakerEffect::Anomaly(anomaly) => anomalies.push(anomaly),
            }
        }
        self.publish_status(established, down_reason, anomalies);
    }

    fn publish_status(
        &self,
        established: Option<NegotiatedParams>,
        down_reason: Option<DownReason>,
        anomalies: Vec<Anomaly>,
    ) {
        let (state, advertised) = (self.speaker.state(), self.speaker.advertised_routes());
        let bfd = self.bfd.as_ref().map(|bfd| bfd.status.borrow().clone());
        let peer = self.config.peer_address();
        if let Some(negotiated) = &established {
            tracing::info!(
                %peer,
                asn = %negotiated.peer_as,
                hold_time_s = negotiated.hold_time.as_secs(),
                "bgp session up"
            );
        }
        if let Some(reason) = &down_reason {
            tracing::info!(%peer, %reason, "bgp session down");
        }
        for anomaly in &anomalies {
            tracing::warn!(%peer, finding = %anomaly, "bgp finding");
        }
        self.status_tx.send_if_modified(|status| {
            let state_changed = status.state != state;
            let has_changed = state_changed
                || status.advertised_routes != advertised
                || status.bfd != bfd
                || established.is_some()
                || down_reason.is_some();
            status.bfd = bfd;
            let has_open =
                |state| matches!(state, SpeakerState::OpenConfirm | SpeakerState::Established);
            let has_new_open = has_open(state) && !has_open(status.state);
            let has_new_routes = status.advertised_routes != advertised;
            status.anomalies.retain(|anomaly| match anomaly {
                Anomaly::BfdStartFailed(_) => status.bfd.is_none(),
                Anomaly::StaleTerm { .. } | Anomaly::NothingToDrain { .. } => !has_new_routes,
                // A speaker never forgets a prefix.
                Anomaly::TooManyPrefixes => true,
                // The others describe the peer's previous OPEN.
                _ => !has_new_open,
            });
            if state_changed {
                status.state = state;
                status.state_since = Instant::now();
            }
            status.advertised_routes = advertised;
            if let Some(reason) = down_reason {
                // A router that has shut a neighbour closes its next connections without a word.
                let is_still_shut = reason == DownReason::ConnectionLost
                    && established.is_none()
                    && status.negotiated_params.is_none()
                    && status.last_down_reason.as_ref().is_some_and(DownReason::is_shut_by_peer);
                if !is_still_shut {
                    status.last_down_reason = Some(reason);
                }
                status.negotiated_params = None;
            }
            if state == SpeakerState::Established && established.is_some() {
                status.negotiated_params = established;
            }
            let previous_len = status.anomalies.len();
            for anomaly in anomalies {
                if status.anomalies.len() < MAX_RECORDED_ANOMALIES
                    && !status.anomalies.contains(&anomaly)
                {
                    status.anomalies.push(anomaly);
                }
            }
            has_changed || status.anomalies.len() != previous_len
        });
    }
}
