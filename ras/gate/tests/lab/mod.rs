//! Two network namespaces per test, joined by a veth pair: a holder with the service addresses, and
//! a client. Both are removed even if the test fails.
#![allow(clippy::unwrap_used, unreachable_pub)] // Test helpers may panic and export nothing.

use nix::sched::{CloneFlags, setns};
use std::fs::File;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tierce_gate::Deadline;

pub const SERVICE_V4: &str = "10.99.0.100";
pub const SERVICE_V6: &str = "fd99::100";
pub const UNGUARDED_V4: &str = "10.99.0.1";

pub fn parse_ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

pub fn boottime_ns() -> u64 {
    Deadline::after(Duration::ZERO).0
}

pub fn run_shell(script: &str) -> String {
    let output = Command::new("sh").args(["-e", "-c", script]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

pub struct NamespacePair {
    pub holder_ns: String,
    pub client_ns: String,
}

impl NamespacePair {
    pub fn new() -> Self {
        static NEXT_PAIR_NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_PAIR_NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("tgate-{}-{number}", std::process::id());
        let lab = Self { holder_ns: format!("{name}-h"), client_ns: format!("{name}-c") };
        let (h, c) = (&lab.holder_ns, &lab.client_ns);
        run_shell(&format!(
            "ip netns add {h} && ip netns add {c}
             ip -n {h} link add veth0 type veth peer name veth0 netns {c}
             ip -n {h} link set lo up && ip -n {h} link set veth0 up
             ip -n {c} link set lo up && ip -n {c} link set veth0 up
             ip -n {h} addr add {UNGUARDED_V4}/24 dev veth0 && ip -n {h} addr add {SERVICE_V4}/24 \
             dev veth0
             ip -n {h} addr add {SERVICE_V6}/64 dev veth0 nodad
             ip -n {c} addr add 10.99.0.2/24 dev veth0 && ip -n {c} addr add fd99::2/64 dev veth0 \
             nodad"
        ));
        lab
    }

    pub fn run_in_holder<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        run_in_namespace(&self.holder_ns, work)
    }

    pub fn run_nft(&self, command: &str) -> String {
        run_shell(&format!("ip netns exec {} nft '{command}'", self.holder_ns))
    }
}

impl Drop for NamespacePair {
    fn drop(&mut self) {
        for name in [&self.holder_ns, &self.client_ns] {
            let _ = Command::new("ip").args(["netns", "del", name]).status();
        }
    }
}

pub fn enter_namespace(namespace: &str) {
    let file = File::open(format!("/run/netns/{namespace}")).unwrap();
    setns(file, CloneFlags::CLONE_NEWNET).unwrap();
}

pub fn run_in_namespace<T: Send>(namespace: &str, work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            enter_namespace(namespace);
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Times are nanoseconds of `CLOCK_BOOTTIME`.
#[derive(Debug, Clone, Copy)]
pub struct UdpProbe {
    pub sent_at: u64,
    pub replied_at: Option<u64>,
}

/// Sends a UDP probe every millisecond to an echo service in the holder's namespace.
pub struct UdpProber {
    client_should_stop: Arc<AtomicBool>,
    echo_should_stop: Arc<AtomicBool>,
    echo_thread: JoinHandle<()>,
    client_thread: JoinHandle<Vec<UdpProbe>>,
}

impl UdpProber {
    pub fn start(lab: &NamespacePair, address: &str) -> Self {
        Self::start_between(&lab.holder_ns, &lab.client_ns, address)
    }

    pub fn start_between(holder: &str, client: &str, address: &str) -> Self {
        let stop_client = Arc::new(AtomicBool::new(false));
        let target = SocketAddr::new(parse_ip(address), 4000);
        let stop_echo = Arc::new(AtomicBool::new(false));
        let (holder, should_stop) = (holder.to_owned(), stop_echo.clone());
        let echo = std::thread::spawn(move || {
            enter_namespace(&holder);
            let socket = UdpSocket::bind(target).unwrap();
            socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
            let mut bytes = [0u8; 4];
            while !should_stop.load(Ordering::Relaxed) {
                if let Ok((len, from)) = socket.recv_from(&mut bytes) {
                    let _ = socket.send_to(&bytes[..len], from); // fails while the gate is shut
                }
            }
        });
        let (client, should_stop) = (client.to_owned(), stop_client.clone());
        let client = std::thread::spawn(move || {
            enter_namespace(&client);
            send_probes(target, &should_stop)
        });
        Self {
            client_should_stop: stop_client,
            echo_should_stop: stop_echo,
            echo_thread: echo,
            client_thread: client,
        }
    }

    pub fn stop(self) -> Vec<UdpProbe> {
        self.client_should_stop.store(true, Ordering::Relaxed);
        // Stop the echo service last, because on a busy machine it may still have probes queued.
        let probes = self.client_thread.join().unwrap();
        self.echo_should_stop.store(true, Ordering::Relaxed);
        self.echo_thread.join().unwrap();
        probes
    }
}

fn send_probes(target: SocketAddr, should_stop: &AtomicBool) -> Vec<UdpProbe> {
    let local: SocketAddr = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }.parse().unwrap();
    let socket = UdpSocket::bind(local).unwrap();
    socket.set_nonblocking(true).unwrap();
    let mut probes: Vec<UdpProbe> = vec![];
    let mut bytes = [0u8; 4];
    let mut next_send = Instant::now();
    let mut stopped_at: Option<Instant> = None;
    loop {
        while let Ok((4, _)) = socket.recv_from(&mut bytes) {
            probes[u32::from_ne_bytes(bytes) as usize].replied_at = Some(boottime_ns());
        }
        // After the stop request, wait 100 ms for outstanding replies.
        match (should_stop.load(Ordering::Relaxed), stopped_at) {
            (true, None) => stopped_at = Some(Instant::now()),
            (true, Some(since)) if since.elapsed() > Duration::from_millis(100) => return probes,
            _ => {}
        }
        if stopped_at.is_none() && Instant::now() >= next_send {
            next_send += Duration::from_millis(1);
            let number = probes.len() as u32;
            let sent_at = boottime_ns();
            if socket.send_to(&number.to_ne_bytes(), target).is_ok() {
                probes.push(UdpProbe { sent_at, replied_at: None });
            }
        }
        std::thread::sleep(Duration::from_micros(100));
    }
}

pub fn last_reply_time(probes: &[UdpProbe]) -> u64 {
    probes
        .iter()
        .filter_map(|probe| probe.replied_at)
        .max()
        .expect("at least one probe got a reply")
}

/// Sleeps long enough for the sockets to be bound and the neighbours to be resolved.
pub fn let_probes_run() {
    std::thread::sleep(Duration::from_millis(150));
}
