//! Merges signals and the other requests to stop, reload or restart the agent into one stream.

use std::time::Duration;

use nix::sys::signal::{
    SigHandler,
    Signal::{SIGHUP, SIGINT, SIGTERM},
};
use tierce_api::control::RestartMode;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::ExitAction;
use super::copies::spawn_shutdown_preparations;
use super::site_file::ApplyRequest;
use super::site_stop::SiteStop;
use crate::shared::SharedConfig;

pub(super) struct SignalListener {
    sigterm: Signal,
    sigint: Signal,
    sighup: Signal,
    accepted_restart: watch::Receiver<Option<RestartMode>>,
    /// Has a sender only on the nodes of a site.
    pub(super) site_files: mpsc::Receiver<Box<ApplyRequest>>,
    pub(super) site_stop: SiteStop,
    /// Until this is set, a termination waits for no preparation.
    pub(super) config: Option<SharedConfig>,
    /// Set by the first termination signal. The last task to end passes the signal on.
    preparations: Option<JoinSet<()>>,
}

/// How long a signal may take to get from tokio's signal handler to `SignalListener::recv`.
const SIGNAL_DELIVERY_TIMEOUT: Duration = Duration::from_millis(20);

pub(super) enum SignalAction {
    Terminate,
    Reload,
    ApplySiteFile(Box<ApplyRequest>),
    Restart(ExitAction),
}

impl SignalListener {
    pub(super) fn new() -> std::io::Result<Self> {
        Ok(Self {
            sigterm: signal(SignalKind::terminate())?,
            sigint: signal(SignalKind::interrupt())?,
            sighup: signal(SignalKind::hangup())?,
            accepted_restart: crate::control::restart::subscribe(),
            site_files: mpsc::channel(1).1,
            site_stop: SiteStop::disabled(),
            config: None,
            preparations: None,
        })
    }

    pub(super) async fn recv(&mut self) -> SignalAction {
        loop {
            match self.recv_undelayed().await {
                SignalAction::Terminate if self.start_handover_preparations() => {}
                SignalAction::Terminate if self.site_stop.announce_leave() => {}
                // The process would end without a handover.
                SignalAction::Restart(_) if self.is_preparing() => {}
                action => return action,
            }
        }
    }

    /// True while a termination signal waits for the preparation of a handover.
    pub(super) fn is_preparing(&self) -> bool {
        self.preparations.as_ref().is_some_and(|tasks| !tasks.is_empty())
    }

    /// Returns true if the termination must wait for them. A second signal ends that wait.
    fn start_handover_preparations(&mut self) -> bool {
        let is_due = self.preparations.is_none() && self.accepted_restart.borrow().is_none();
        let config = self.config.as_ref().filter(|_| is_due);
        let tasks = config.map(|config| spawn_shutdown_preparations(&config.get()));
        self.preparations = Some(tasks.unwrap_or_default());
        self.is_preparing()
    }

    async fn recv_undelayed(&mut self) -> SignalAction {
        let prepared = async {
            let tasks = self.preparations.as_mut().filter(|tasks| !tasks.is_empty())?;
            while tasks.join_next().await.is_some() {}
            Some(())
        };
        tokio::select! {
            Some(()) = prepared => SignalAction::Terminate,
            _ = self.sigterm.recv() => SignalAction::Terminate,
            _ = self.sigint.recv() => SignalAction::Terminate,
            Some(()) = self.site_stop.leave_permit.recv() => SignalAction::Terminate,
            _ = self.sighup.recv() => SignalAction::Reload,
            Some(request) = self.site_files.recv() => SignalAction::ApplySiteFile(request),
            _ = self.accepted_restart.changed() => match *self.accepted_restart.borrow() {
                Some(RestartMode::Exit) => SignalAction::Restart(ExitAction::ExitForRestart),
                _ => SignalAction::Restart(ExitAction::Restart),
            },
        }
    }

    /// Call this before the process restarts itself. Returns true if a termination signal is
    /// pending. Afterwards SIGTERM and SIGINT kill the process, and SIGHUP is ignored.
    pub(super) async fn uninstall_and_poll_termination(mut self) -> bool {
        for (signal, handler) in [
            (SIGTERM, SigHandler::SigDfl),
            (SIGINT, SigHandler::SigDfl),
            (SIGHUP, SigHandler::SigIgn),
        ] {
            // SAFETY: neither handler runs any code of this process.
            let _ = unsafe { nix::sys::signal::signal(signal, handler) };
        }
        while let Ok(action) = timeout(SIGNAL_DELIVERY_TIMEOUT, self.recv()).await {
            if let SignalAction::Terminate = action {
                return true;
            }
        }
        self.preparations.is_some()
    }
}
