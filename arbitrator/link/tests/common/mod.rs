//! Fixtures for tests over real QUIC: authorities, members, and a UDP proxy that can drop all
//! traffic.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tierce_link::{
    Ca, Identity, Link, LinkEvent, Name, PeerToDial, QuicLinkSettings, Refusal, RefusedBy, Role,
    Tenant, TenantQuota,
};
use tokio::net::UdpSocket;
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;

/// Generous, for loaded machines: the awaited events normally take milliseconds.
pub const EVENT_TIMEOUT: Duration = Duration::from_secs(10);

pub fn member_name(text: &str) -> Name {
    Name::new(text).unwrap()
}

pub fn ephemeral_loopback_addr() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

/// The authority and all member directories live in one temporary directory.
pub struct TenantFixture {
    pub temp_dir: TempDir,
    pub ca: Ca,
    pub tenant: Tenant,
}

impl TenantFixture {
    pub fn new(tenant: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let tenant = Tenant::new(tenant).unwrap();
        let ca = Ca::init(&dir.path().join("ca"), &tenant).unwrap();
        Self { temp_dir: dir, ca, tenant }
    }

    pub fn ca_dir(&self) -> PathBuf {
        self.temp_dir.path().join("ca")
    }

    pub fn member_dir(&self, member: &str) -> PathBuf {
        self.temp_dir.path().join(member)
    }

    pub fn identity(&self, role: Role, member: &str) -> Identity {
        Identity { tenant: self.tenant.clone(), role, name: member_name(member) }
    }

    /// Returns the directory that holds the new credentials.
    pub fn issue_credentials(&self, role: Role, member: &str) -> PathBuf {
        let path = self.member_dir(member);
        self.ca.issue_to_dir(role, &member_name(member), &path).unwrap();
        path
    }

    pub fn start_site(&self, member: &str) -> TestMember {
        TestMember::start(&self.issue_credentials(Role::Site, member), test_link_settings())
    }

    pub fn start_arbitrator(&self, member: &str) -> TestMember {
        TestMember::start(&self.issue_credentials(Role::Arbitrator, member), test_link_settings())
    }
}

/// Tolerates six lost renewals, because test machines may be heavily loaded.
pub fn test_link_settings() -> QuicLinkSettings {
    QuicLinkSettings::for_renewal_period(Duration::from_millis(200), 6)
}

pub struct TestMember {
    pub link: Link,
    pub events: Receiver<LinkEvent>,
    pub identity: Identity,
}

impl TestMember {
    pub fn start(dir: &Path, settings: QuicLinkSettings) -> Self {
        Self::start_at(dir, settings, ephemeral_loopback_addr())
    }

    pub fn start_at(dir: &Path, settings: QuicLinkSettings, addr: SocketAddr) -> Self {
        let (link, events) = Link::bind(addr, settings).unwrap();
        let info = link.add_tenant(dir, TenantQuota::default()).unwrap();
        Self { link, events, identity: info.identity }
    }

    pub fn addr(&self) -> SocketAddr {
        self.link.local_addr().unwrap()
    }

    pub fn dial(&self, peer: &Identity, addresses: &[SocketAddr]) {
        let addresses = addresses.iter().map(ToString::to_string).collect();
        self.link.add_peer(PeerToDial { identity: peer.clone(), addresses }).unwrap();
    }

    /// Discards events until `select` returns a value. Panics after `EVENT_TIMEOUT`.
    pub async fn wait_for_event<T>(
        &mut self,
        description: &str,
        mut select: impl FnMut(LinkEvent) -> Option<T>,
    ) -> T {
        let wait = async {
            loop {
                let event = self.events.recv().await.expect("the link is running");
                if let Some(found) = select(event) {
                    return found;
                }
            }
        };
        timeout(EVENT_TIMEOUT, wait)
            .await
            .unwrap_or_else(|_| panic!("{}: no {description} in time", self.identity))
    }

    pub async fn wait_for_peer_up(&mut self, peer: &Identity) {
        self.wait_for_event("Up", |e| match e {
            LinkEvent::Up { peer: p, .. } if p == *peer => Some(()),
            _ => None,
        })
        .await;
    }

    pub async fn wait_for_refusal(&mut self, reason: Refusal, by: RefusedBy) {
        self.wait_for_event(&format!("refusal {reason:?} by {by:?}"), |e| match e {
            LinkEvent::Refused { reason: r, refused_by: b, .. } if r == reason && b == by => {
                Some(())
            }
            LinkEvent::Up { peer, .. } => panic!("{peer} came up"),
            _ => None,
        })
        .await;
    }

    pub fn drain_events(&mut self) -> Vec<LinkEvent> {
        std::iter::from_fn(|| self.events.try_recv().ok()).collect()
    }
}

/// Bypasses `Link`, so that a test can use any server name, protocol and client certificate.
pub async fn connect_raw_client(
    server: SocketAddr,
    sni: &str,
    ca_dir: &Path,
    client_cert_dir: Option<&Path>,
    alpn: &[u8],
) -> (quinn::Endpoint, Result<quinn::Connection, quinn::ConnectionError>) {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca_dir.join("ca.pem")).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots);
    let mut tls = match client_cert_dir {
        None => builder.with_no_client_auth(),
        Some(dir) => {
            let cert = CertificateDer::from_pem_file(dir.join("cert.pem")).unwrap();
            let key = PrivateKeyDer::from_pem_file(dir.join("key.pem")).unwrap();
            builder.with_client_auth_cert(vec![cert], key).unwrap()
        }
    };
    tls.alpn_protocols = vec![alpn.to_vec()];
    let endpoint = quinn::Endpoint::client(ephemeral_loopback_addr()).unwrap();
    let crypto = Arc::new(QuicClientConfig::try_from(tls).unwrap());
    let mut config = quinn::ClientConfig::new(crypto);
    // With keep-alives, a slow test cannot cause an idle timeout that looks like a refusal.
    let mut transport = quinn::TransportConfig::default();
    transport.keep_alive_interval(Some(Duration::from_millis(100)));
    config.transport_config(Arc::new(transport));
    let conn = endpoint.connect_with(config, server, sni).unwrap().await;
    (endpoint, conn)
}

/// Runs on its own thread and runtime, so that it can be killed like a process, without sending a
/// close.
pub struct KillableMember {
    pub link: Link,
    pub identity: Identity,
    kill_tx: tokio::sync::oneshot::Sender<()>,
    thread: std::thread::JoinHandle<()>,
}

impl KillableMember {
    pub fn start(dir: &Path, addr: SocketAddr) -> Self {
        let (started_tx, started_rx) = std::sync::mpsc::channel();
        let (kill, killed) = tokio::sync::oneshot::channel();
        let dir = dir.to_path_buf();
        let thread = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let node =
                runtime.block_on(async { TestMember::start_at(&dir, test_link_settings(), addr) });
            started_tx.send((node.link.clone(), node.identity.clone())).unwrap();
            let _ = runtime.block_on(killed);
            // Drop the runtime first, so that no task can send the link's close frames.
            drop(runtime);
            drop(node);
        });
        let (link, id) = started_rx.recv().unwrap();
        Self { link, identity: id, kill_tx: kill, thread }
    }

    pub fn addr(&self) -> SocketAddr {
        self.link.local_addr().unwrap()
    }

    pub fn dial(&self, peer: &Identity, address: SocketAddr) {
        let addresses = vec![address.to_string()];
        self.link.add_peer(PeerToDial { identity: peer.clone(), addresses }).unwrap();
    }

    /// Returns when the port is free again.
    pub fn kill(self) {
        drop(self.link);
        self.kill_tx.send(()).unwrap();
        self.thread.join().unwrap();
    }
}

/// Forwards packets for one client. Blocking it simulates a network partition, of which neither end
/// is notified.
pub struct UdpProxy {
    pub addr: SocketAddr,
    /// Larger packets are dropped.
    max_payload: Arc<AtomicUsize>,
    /// Makes the client appear under a new port, as a NAT does.
    pub rebind: Arc<tokio::sync::Notify>,
}

impl UdpProxy {
    pub async fn spawn(target: SocketAddr) -> Self {
        let front = Arc::new(UdpSocket::bind(ephemeral_loopback_addr()).await.unwrap());
        let addr = front.local_addr().unwrap();
        let max_payload = Arc::new(AtomicUsize::new(usize::MAX));
        let rebind = Arc::new(tokio::sync::Notify::new());
        let task_rebind = rebind.clone();
        let limit = max_payload.clone();
        tokio::spawn(async move {
            let mut back = UdpSocket::bind(ephemeral_loopback_addr()).await.unwrap();
            let mut client: Option<SocketAddr> = None;
            let (mut client_buf, mut server_buf) = ([0u8; 2048], [0u8; 2048]);
            loop {
                tokio::select! {
                    biased;
                    () = task_rebind.notified() => {
                        back = UdpSocket::bind(ephemeral_loopback_addr()).await.unwrap();
                    }
                    Ok((n, from)) = front.recv_from(&mut client_buf) => {
                        client = Some(from);
                        if n <= limit.load(Ordering::Relaxed) {
                            let _ = back.send_to(&client_buf[..n], target).await;
                        }
                    }
                    Ok((n, _)) = back.recv_from(&mut server_buf) => {
                        if let (Some(to), true) = (client, n <= limit.load(Ordering::Relaxed)) {
                            let _ = front.send_to(&server_buf[..n], to).await;
                        }
                    }
                }
            }
        });
        Self { addr, max_payload, rebind }
    }

    pub fn limit_payload(&self, bytes: usize) {
        self.max_payload.store(bytes, Ordering::Relaxed);
    }

    pub fn block_traffic(&self) {
        self.limit_payload(0);
    }

    pub fn restore_traffic(&self) {
        self.limit_payload(usize::MAX);
    }
}
