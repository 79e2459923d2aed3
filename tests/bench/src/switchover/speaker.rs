//! Runs Tierce's route speaker and gate in a separate process that can be killed or frozen.
//!
//! Commands arrive as datagrams on a Unix socket. As in the real agent, a switchover therefore
//! costs one local message and spawns no process.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixDatagram as BlockingDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use tierce_bfd::BfdConfig;
use tierce_bgp::{Asn, BgpTerm, IpNet, Speaker, SpeakerConfig};
use tierce_gate::{Deadline, Gate, RenewalMethod};
use tokio::net::UnixDatagram;
use tokio::time::{MissedTickBehavior, interval};

const RENEWALS_PER_LEASE: u32 = 3;
const MAX_COMMAND_BYTES: usize = 64;

/// Routers discard changes of an LSA that arrive less than a second apart.
const MIN_LSA_INTERVAL: Duration = Duration::from_millis(1_100);

/// Settings of the speaker process.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SpeakerArgs {
    /// Unix datagram socket on which to receive commands.
    #[arg(long)]
    pub(super) socket: PathBuf,
    /// Address and port of the BGP router.
    #[arg(long)]
    pub(super) peer: SocketAddr,
    #[arg(long)]
    pub(super) peer_as: u32,
    #[arg(long)]
    pub(super) local_as: u32,
    /// Local address, used as the router ID and as the next hop.
    #[arg(long)]
    pub(super) address: Ipv4Addr,
    /// Service address to announce.
    #[arg(long)]
    pub(super) service: Ipv4Addr,
    /// BGP hold time in seconds.
    #[arg(long)]
    pub(super) hold: u64,
    /// Use OSPF on this interface instead of BGP.
    #[arg(long)]
    pub(super) ospf: Option<String>,
    /// Enable BFD with this packet interval in milliseconds.
    #[arg(long)]
    pub(super) bfd: Option<u64>,
    /// Enable the gate with this lease time in milliseconds.
    #[arg(long)]
    pub(super) lease: Option<u64>,
}

impl SpeakerArgs {
    /// Returns the arguments with which `tierce-bench` runs this speaker, starting with the
    /// subcommand name.
    pub(super) fn to_args(&self) -> Vec<String> {
        let mut args = vec!["speaker".to_owned()];
        let mut add = |name: &str, value: String| args.extend([format!("--{name}"), value]);
        add("socket", self.socket.display().to_string());
        add("peer", self.peer.to_string());
        add("peer-as", self.peer_as.to_string());
        add("local-as", self.local_as.to_string());
        add("address", self.address.to_string());
        add("service", self.service.to_string());
        add("hold", self.hold.to_string());
        let number = |n: Option<u64>| n.map(|n| n.to_string());
        let optional =
            [("ospf", self.ospf.clone()), ("bfd", number(self.bfd)), ("lease", number(self.lease))];
        for (name, value) in optional {
            if let Some(value) = value {
                add(name, value);
            }
        }
        args
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum RouteCommand {
    /// Carries the term, which determines the route's preference.
    Announce(u64),
    Withdraw,
}

impl RouteCommand {
    pub(super) fn send_to(self, socket: &Path) -> anyhow::Result<()> {
        let sent = BlockingDatagram::unbound()?.send_to(&serde_json::to_vec(&self)?, socket);
        sent.map(drop).with_context(|| format!("no speaker at {}", socket.display()))
    }
}

enum RouteAnnouncer {
    Bgp(tierce_bgp::SpeakerHandle),
    Ospf(tierce_ospf::SpeakerHandle),
}

impl RouteAnnouncer {
    fn new(args: &SpeakerArgs) -> anyhow::Result<Self> {
        if let Some(interface) = &args.ospf {
            let mut config = tierce_ospf::OspfConfig::new(interface, args.address);
            // These intervals must match those of the lab's routers.
            config.hello_interval = Duration::from_secs(1);
            config.dead_interval = Duration::from_secs(4);
            config.min_ls_interval = MIN_LSA_INTERVAL;
            return Ok(Self::Ospf(tierce_ospf::Speaker::spawn(config)?));
        }
        let (peer_as, local_as) = (Asn(args.peer_as), Asn(args.local_as));
        let mut config = SpeakerConfig::new(args.peer, peer_as, local_as, args.address);
        config.next_hop_v4 = Some(args.address);
        config.hold_time = Duration::from_secs(args.hold);
        config.bfd = args.bfd.map(|ms| {
            let interval = Duration::from_millis(ms);
            BfdConfig {
                packet_interval: interval,
                detect_multiplier: 3,
                ..BfdConfig::new(args.peer.ip())
            }
        });
        Ok(Self::Bgp(Speaker::spawn(config)?))
    }

    fn announce_or_withdraw(&self, command: RouteCommand, service: Ipv4Addr) -> anyhow::Result<()> {
        let prefix = format!("{service}/32");
        match (self, command) {
            (Self::Bgp(s), RouteCommand::Announce(term)) => {
                s.announce(prefix.parse()?, BgpTerm(term))?;
            }
            (Self::Bgp(s), RouteCommand::Withdraw) => s.withdraw(prefix.parse::<IpNet>()?)?,
            (Self::Ospf(s), RouteCommand::Announce(term)) => {
                s.announce(prefix.parse()?, tierce_ospf::OspfTerm(term))?;
            }
            (Self::Ospf(s), RouteCommand::Withdraw) => s.withdraw(prefix.parse()?)?,
        }
        Ok(())
    }
}

/// Runs until the benchmark kills the process, so it returns only on an error.
pub(crate) fn run_speaker(args: &SpeakerArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let announcer = RouteAnnouncer::new(args)?;
        let socket = UnixDatagram::bind(&args.socket)?;
        let serve_commands = async {
            let mut bytes = [0; MAX_COMMAND_BYTES];
            loop {
                let len = socket.recv(&mut bytes).await?;
                announcer
                    .announce_or_withdraw(serde_json::from_slice(&bytes[..len])?, args.service)?;
            }
        };
        match args.lease.map(Duration::from_millis) {
            Some(lease) => tokio::select! {
                result = serve_commands => result,
                result = keep_gate_open(args.service, lease) => result,
            },
            None => serve_commands.await,
        }
    })
}

/// Renews three times per lease, so the gate closes only if this process stops running.
async fn keep_gate_open(service: Ipv4Addr, lease: Duration) -> anyhow::Result<()> {
    let service = IpAddr::from(service);
    let mut gate = Gate::install(RenewalMethod::Auto)?;
    gate.guard_address(service)?;
    let mut ticker = interval(lease / RENEWALS_PER_LEASE);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticker.tick().await;
        gate.renew(service, Deadline::after(lease))?;
    }
}
