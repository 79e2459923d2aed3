//! Serves diagnostic reports, invitations and joins while the agent is on standby and runs no
//! member.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::thread::JoinHandle;
use std::time::Duration;

use tierce_config::Config;
use tierce_link::Link;
use tokio::sync::oneshot;

use super::certificate;
use crate::keys::KeyManager;
use crate::report;

const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(2);
const ADDRESS_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Listens on the address that the member will use once this agent is active. The listener has its
/// own thread and runtime, so dropping it ends all its tasks and frees the address.
pub(super) struct StandbyListener {
    shutdown_tx: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl StandbyListener {
    /// Fails only for lack of a thread or a runtime. A failure to listen is retried, so that the
    /// agent can still go on standby.
    pub(super) fn spawn(config: &Config) -> std::io::Result<Self> {
        let config = config.clone();
        let (shutdown_tx, mut shutdown_rx) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let serve = move || {
            let link = runtime.block_on(async {
                let link = tokio::select! {
                    _ = &mut shutdown_rx => return None,
                    link = bind_with_retries(&config) => link,
                };
                crate::authority::serve_invitations_and_joins(&link, &config);
                tokio::select! {
                    _ = shutdown_rx => {}
                    () = certificate::fetch_revocations_on_standby(&link, &config) => {}
                    () = KeyManager::run_on_standby(&link, &config) => {}
                }
                Some(link)
            });
            // End the link's tasks before dropping the link. Otherwise they would send packets in
            // reaction to the drop of its last handle.
            runtime.shutdown_background();
            drop(link);
        };
        let thread = std::thread::Builder::new().name("standby".to_owned()).spawn(serve)?;
        Ok(Self { shutdown_tx: Some(shutdown_tx), thread: Some(thread) })
    }
}

async fn bind_with_retries(config: &Config) -> Link {
    let mut has_warned = false;
    loop {
        let report_config = config.clone();
        let report_provider =
            std::sync::Arc::new(move |_: &_| report::collect_packed_diagnostics(&report_config));
        match Link::bind_for_standby_node(
            config.listen_address(),
            &config.pki_dir(),
            report_provider,
        ) {
            Ok(link) => return link,
            Err(_) if has_warned => {}
            Err(error) => tracing::warn!("cannot serve report requests during standby: {error}"),
        }
        has_warned = true;
        tokio::time::sleep(BIND_RETRY_INTERVAL).await;
    }
}

/// A blocking task or a child process may keep the socket of a dropped listener open for a moment.
pub(super) async fn wait_until_address_is_free(address: SocketAddr) {
    let wait = async {
        while UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            tokio::time::sleep(ADDRESS_POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(ADDRESS_RELEASE_TIMEOUT, wait).await;
}

impl Drop for StandbyListener {
    fn drop(&mut self) {
        drop(self.shutdown_tx.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use tierce_link::pki::MemberCredentials;
    use tierce_link::{Ca, Name, Role, Tenant};
    use tierce_tests::wait::Wait;

    use super::*;

    #[test]
    fn standby_agent_serves_its_authority_once_its_port_is_free() {
        let dir = tempfile::tempdir().unwrap();
        let (ca, data) = (dir.path().join("ca"), dir.path().join("data"));
        let text = format!(
            "tenant = \"acme\"\nsite = \"paris\"\ndata = \"{}\"\nlisten = \"127.0.0.1:9930\"\n\
             ca = \"{}\"\n\
             [[member]]\nname = \"paris\"\nrole = \"site\"\naddresses = [\"127.0.0.1:9930\"]\n\
             [[member]]\nname = \"rome\"\nrole = \"site\"\naddresses = [\"127.0.0.1:9931\"]\n\
             [[member]]\nname = \"third\"\nrole = \"arbitrator\"\n\
             addresses = [\"127.0.0.1:9932\"]\n",
            data.display(),
            ca.display()
        );
        let mut config = Config::parse(&text, &dir.path().join("agent.toml")).unwrap();
        let port_blocker = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        config.listen = port_blocker.local_addr().ok();
        let ca = Ca::init(&ca, &Tenant::new("acme").unwrap()).unwrap();
        let rome = dir.path().join("rome");
        for (site, dir) in [("paris", &config.pki_dir()), ("rome", &rome)] {
            ca.issue_to_dir(Role::Site, &Name::new(site).unwrap(), dir).unwrap();
        }
        let key = || MemberCredentials::load(&rome).unwrap().cert_info.key;
        let (old_key, addresses) = (key(), [config.listen_address().to_string()]);

        let reports = StandbyListener::spawn(&config).unwrap();
        std::thread::sleep(BIND_RETRY_INTERVAL / 4);
        drop(port_blocker);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Wait::new("the renewal", Duration::from_secs(20))
            .with_interval(Duration::from_millis(50))
            .until(|| runtime.block_on(tierce_link::join::replace_key(&rome, &addresses)).is_ok());
        assert_ne!(key(), old_key);
        drop(reports);
    }
}
