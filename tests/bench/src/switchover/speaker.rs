//! A site of the benchmark: our speaker (and gate), as the agent has them, in a process of its own
//! that can be killed and frozen.
//!
//! It is told what to do by datagrams on a socket of its own. That costs what an agent's decision
//! costs to reach its runner, and no process is started at a switch.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixDatagram as Outside;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use tierce_bfd::BfdConfig;
use tierce_bgp::{Asn, BgpTerm, IpNet, Speaker, SpeakerConfig};
use tierce_gate::{Deadline, Gate, Options};
use tokio::net::UnixDatagram;
use tokio::time::{MissedTickBehavior, interval};

/// Renewals in a lease.
const RENEWALS: u32 = 3;
/// Longest order.
const MAX_ORDER: usize = 64;

/// Between two changes of an LSA; less is lost, as the speaker knows.
const LSA_CHANGES: Duration = Duration::from_millis(1_100);

/// What it works with.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SpeakerArgs {
    /// Where it hears orders.
    #[arg(long)]
    pub(super) socket: PathBuf,
    #[arg(long)]
    pub(super) peer: SocketAddr,
    #[arg(long)]
    pub(super) peer_as: u32,
    #[arg(long)]
    pub(super) local_as: u32,
    #[arg(long)]
    pub(super) address: Ipv4Addr,
    #[arg(long)]
    pub(super) service: Ipv4Addr,
    /// Hold time, seconds.
    #[arg(long)]
    pub(super) hold: u64,
    /// Speak OSPF on this interface, and no BGP.
    #[arg(long)]
    pub(super) ospf: Option<String>,
    /// BFD with the router, a packet each so many milliseconds.
    #[arg(long)]
    pub(super) bfd: Option<u64>,
    /// Lease of the gate, milliseconds; without one there is no gate.
    #[arg(long)]
    pub(super) lease: Option<u64>,
}

impl SpeakerArgs {
    /// As a command line.
    pub(super) fn words(&self) -> Vec<String> {
        let mut words = vec!["speaker".to_owned()];
        let mut add = |name: &str, value: String| words.extend([format!("--{name}"), value]);
        add("socket", self.socket.display().to_string());
        add("peer", self.peer.to_string());
        add("peer-as", self.peer_as.to_string());
        add("local-as", self.local_as.to_string());
        add("address", self.address.to_string());
        add("service", self.service.to_string());
        add("hold", self.hold.to_string());
        let number = |n: Option<u64>| n.map(|n| n.to_string());
        let more =
            [("ospf", self.ospf.clone()), ("bfd", number(self.bfd)), ("lease", number(self.lease))];
        for (name, value) in more {
            if let Some(value) = value {
                add(name, value);
            }
        }
        words
    }
}

/// What it is told.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// The route, with this term.
    Announce(u64),
    /// No route.
    Withdraw,
}

impl Order {
    /// Tells it to the speaker at a socket.
    pub(super) fn tell(self, socket: &Path) -> anyhow::Result<()> {
        let sent = Outside::unbound()?.send_to(&serde_json::to_vec(&self)?, socket);
        sent.map(drop).with_context(|| format!("no speaker at {}", socket.display()))
    }
}

/// What speaks.
enum Announcer {
    Bgp(tierce_bgp::SpeakerHandle),
    Ospf(tierce_ospf::SpeakerHandle),
}

impl Announcer {
    fn new(args: &SpeakerArgs) -> anyhow::Result<Self> {
        if let Some(interface) = &args.ospf {
            let mut config = tierce_ospf::OspfConfig::new(interface, args.address);
            // As the lab's routers have them.
            config.hello_interval = Duration::from_secs(1);
            config.dead_interval = Duration::from_secs(4);
            config.change_interval = LSA_CHANGES;
            return Ok(Self::Ospf(tierce_ospf::Speaker::spawn(config)?));
        }
        let (peer_as, own_as) = (Asn(args.peer_as), Asn(args.local_as));
        let mut config = SpeakerConfig::new(args.peer, peer_as, own_as, args.address);
        config.next_hop_v4 = Some(args.address);
        config.hold_time = Duration::from_secs(args.hold);
        config.bfd = args.bfd.map(|ms| {
            let interval = Duration::from_millis(ms);
            BfdConfig { interval, multiplier: 3, ..BfdConfig::new(args.peer.ip()) }
        });
        Ok(Self::Bgp(Speaker::spawn(config)?))
    }

    fn obey(&self, order: Order, service: Ipv4Addr) -> anyhow::Result<()> {
        let prefix = format!("{service}/32");
        match (self, order) {
            (Self::Bgp(s), Order::Announce(term)) => s.announce(prefix.parse()?, BgpTerm(term))?,
            (Self::Bgp(s), Order::Withdraw) => s.withdraw(prefix.parse::<IpNet>()?)?,
            (Self::Ospf(s), Order::Announce(term)) => {
                s.announce(prefix.parse()?, tierce_ospf::OspfTerm(term))?;
            }
            (Self::Ospf(s), Order::Withdraw) => s.withdraw(prefix.parse()?)?,
        }
        Ok(())
    }
}

/// Speaks until it is ended from outside.
pub(crate) fn speak(args: &SpeakerArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let announcer = Announcer::new(args)?;
        let orders = UnixDatagram::bind(&args.socket)?;
        let obey = async {
            let mut bytes = [0; MAX_ORDER];
            loop {
                let len = orders.recv(&mut bytes).await?;
                announcer.obey(serde_json::from_slice(&bytes[..len])?, args.service)?;
            }
        };
        match args.lease.map(Duration::from_millis) {
            Some(lease) => tokio::select! {
                ended = obey => ended,
                ended = renew(args.service, lease) => ended,
            },
            None => obey.await,
        }
    })
}

/// Keeps the gate open by renewing its lease, as long as this process runs.
async fn renew(service: Ipv4Addr, lease: Duration) -> anyhow::Result<()> {
    let service = IpAddr::from(service);
    let mut gate = Gate::open(Options::default())?;
    gate.protect(service)?;
    let mut turns = interval(lease / RENEWALS);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        turns.tick().await;
        gate.renew(service, Deadline::after(lease))?;
    }
}
