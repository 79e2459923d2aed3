//! Supports fencing without loss of crash dumps. It equips this node's crash kernel with a key for
//! signing its crash announcements, and listens for the announcements of other nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tierce_fencing::KdumpParameters;
use tierce_kdump::PublicKey;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UdpSocket;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::NodeTask;
use crate::limits::CRASH_DUMP_HELPER_RESTART_DELAY;

/// The public key with which the crash kernel's announcements can be verified, or why it has no
/// key. `None` until `tierce-dump` has first reported or failed.
type CrashKernelStatus = Option<Result<PublicKey, CrashKernelError>>;

#[derive(Clone, Debug, thiserror::Error)]
enum CrashKernelError {
    #[error("tierce-dump has exited")]
    HelperExited,
    #[error("cannot run tierce-dump: {0}")]
    Io(Arc<std::io::Error>),
    #[error("{0}")]
    ReportedByHelper(String),
}

/// A supervised `tierce-dump watch` process.
struct DumpHelper {
    args: Vec<String>,
    crash_kernel_status: watch::Receiver<CrashKernelStatus>,
    _supervisor: JoinSet<()>,
}

/// The `tierce-dump` helper and the listeners for crash announcements. Each runs in its own
/// `JoinSet`, so that removing it from here aborts its task.
#[derive(Default)]
pub(super) struct CrashDumpState {
    helper: Option<DumpHelper>,
    announcement_listeners: BTreeMap<SocketAddr, JoinSet<()>>,
}

impl NodeTask {
    /// Prepares this node's crash kernel to announce a crash, if the settings enable that, and
    /// listens for the announcements of peers that have done the same. Returns an error message if
    /// either step fails.
    pub(super) async fn set_up_crash_announcements(&mut self) -> Option<String> {
        let listen_error = self.listen_for_crash_announcements().await;
        let status = self.update_dump_helper_and_read_status();
        let key = status.clone().and_then(Result::ok);
        let millis = |ms: u32| Duration::from_millis(ms.into());
        self.local_boot_info.kdump =
            key.zip(self.settings.dump.as_ref()).map(|(key, settings)| KdumpParameters {
                public_key: key,
                announcement_grace_period: millis(settings.grace_ms),
                write_drain_time: millis(settings.drain_ms),
                stall_timeout: millis(settings.timeout_ms),
                send_nmi: settings.nmi,
            });
        status.and_then(Result::err).map(|e| e.to_string()).or(listen_error)
    }

    fn update_dump_helper_and_read_status(&mut self) -> CrashKernelStatus {
        let wanted = self.settings.dump.as_ref().map(|settings| {
            let others = self.settings.nodes.iter().filter(|node| node.name != self.settings.node);
            let peers = others.flat_map(|node| &node.addresses);
            let mut args = vec!["watch".to_owned(), self.settings.node.clone()];
            args.extend(
                peers.map(|ring| tierce_kdump::announcement_listen_address(*ring).to_string()),
            );
            args.push("--".to_owned());
            args.extend(settings.reload_command.iter().cloned());
            args
        });
        self.crash_dumps.helper.take_if(|helper| Some(&helper.args) != wanted.as_ref());
        let args = wanted?;
        let helper = self.crash_dumps.helper.get_or_insert_with(|| {
            let ((status_tx, status), mut task) = (watch::channel(None), JoinSet::new());
            task.spawn(supervise_dump_helper(args.clone(), status_tx));
            DumpHelper { args, crash_kernel_status: status, _supervisor: task }
        });
        helper.crash_kernel_status.borrow().clone()
    }

    /// Binds a UDP port on each of this node's ring addresses, but only once another node has
    /// published a crash-kernel key. Returns an error message if binding fails.
    async fn listen_for_crash_announcements(&mut self) -> Option<String> {
        let (local, others): (Vec<_>, Vec<_>) =
            self.settings.nodes.iter().partition(|node| node.name == self.settings.node);
        let local = local
            .iter()
            .flat_map(|node| &node.addresses)
            .copied()
            .map(tierce_kdump::announcement_listen_address);
        let mut missing: Vec<SocketAddr> = local.collect();
        self.crash_dumps.announcement_listeners.retain(|address, _| missing.contains(address));
        missing.retain(|address| !self.crash_dumps.announcement_listeners.contains_key(address));
        others
            .iter()
            .find_map(|node| self.fencer_node_states.get(&node.name).kdump_parameters())?;
        let mut failure = None;
        for address in missing {
            match UdpSocket::bind(address).await {
                Ok(socket) => {
                    let listener =
                        self.crash_dumps.announcement_listeners.entry(address).or_default();
                    listener
                        .spawn(self.fencer_node_states.clone().receive_crash_announcements(socket));
                }
                Err(e) => failure = Some(format!("cannot listen on port {}: {e}", address.port())),
            }
        }
        failure
    }
}

async fn supervise_dump_helper(args: Vec<String>, status_tx: watch::Sender<CrashKernelStatus>) {
    loop {
        let error = match run_dump_helper(&args, &status_tx).await {
            Ok(()) => CrashKernelError::HelperExited,
            Err(e) => CrashKernelError::Io(Arc::new(e)),
        };
        tracing::warn!(
            reason = %error,
            "cannot prepare the crash kernel to report a crash of this node"
        );
        status_tx.send_replace(Some(Err(error)));
        sleep(CRASH_DUMP_HELPER_RESTART_DELAY).await;
    }
}

/// Runs `tierce-dump watch`, and sends each key or error that it prints to `status_tx`. The helper
/// exits when its stdin is closed.
#[expect(clippy::disallowed_methods, reason = "follows the output line by line")]
async fn run_dump_helper(
    args: &[String],
    status_tx: &watch::Sender<CrashKernelStatus>,
) -> std::io::Result<()> {
    let mut command = Command::new(std::env::current_exe()?.with_file_name("tierce-dump"));
    let mut child = command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let Some(output) = child.stdout.take() else { return Ok(()) };
    let mut lines = BufReader::new(output).lines();
    while let Some(line) = lines.next_line().await? {
        tracing::info!(report = line, "crash kernel checked");
        let key = line.strip_prefix("key=").and_then(|key| key.parse().ok());
        status_tx.send_replace(Some(key.ok_or_else(|| {
            CrashKernelError::ReportedByHelper(line.trim_start_matches("error=").to_owned())
        })));
    }
    Ok(())
}
