//! A standby with `ShutPolicy::Forward` routes between its container and the remote holder.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use tierce_gate::{RenewalMethod, ShutPolicy};
use tierce_tests::skip::has_root;

use crate::install_gate;
use crate::lab::{NamespacePair, parse_ip, run_in_namespace, run_shell};

fn bind_in(namespace: &str, address: &str, port: u16) -> UdpSocket {
    let socket = run_in_namespace(namespace, || UdpSocket::bind((address, port)).unwrap());
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    socket
}

/// Returns the source that `receiver` sees. Panics if another datagram arrives first.
fn deliver(sender: &UdpSocket, target: SocketAddr, receiver: &UdpSocket) -> SocketAddr {
    sender.send_to(b"pass", target).unwrap();
    let mut bytes = [0; 4];
    let (_, source) = receiver.recv_from(&mut bytes).unwrap();
    assert_eq!(&bytes, b"pass");
    source
}

/// Returns the standby with the remote site, and a pair whose client is the standby's container.
/// The remote site has the holder at host number 2, and a client at number 3.
fn build_routing_standby() -> (NamespacePair, NamespacePair) {
    let (lab, second) = (NamespacePair::new(), NamespacePair::new());
    let (standby, remote, container) = (&lab.holder_ns, &lab.client_ns, &second.client_ns);
    run_shell(&format!(
        "ip netns exec {standby} sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 \
           net.ipv6.conf.default.accept_dad=0
         ip -n {standby} link add inner up type veth peer name inner netns {container}
         ip -n {standby} addr add 10.98.0.1/24 dev inner
         ip -n {standby} addr add fd98::1/64 dev inner
         ip -n {standby} addr add fd99::1/64 dev veth0 nodad
         ip -n {standby} addr add fe80::1/64 dev veth0 nodad
         ip -n {container} link set inner up
         ip -n {container} addr add 10.98.0.2/24 dev inner
         ip -n {container} addr add fd98::2/64 dev inner nodad
         ip -n {container} link del veth0
         ip -n {container} route add default via 10.98.0.1
         ip -n {container} route add default via fd98::1
         ip -n {remote} addr add 10.99.0.3/24 dev veth0
         ip -n {remote} addr add fd99::3/64 dev veth0 nodad
         ip -n {remote} route add default via 10.99.0.1
         ip -n {remote} route add default via fd99::1"
    ));
    // The client shares the holder's namespace, where the service address is a local source.
    run_in_namespace(remote, || {
        std::fs::write("/proc/sys/net/ipv4/conf/all/accept_local", "1").unwrap();
    });
    (lab, second)
}

#[test]
fn forwarding_standby_drops_translated_sources_but_passes_the_holder() {
    if !has_root() {
        return;
    }
    let (lab, second) = build_routing_standby();
    let (standby, remote, container) = (&lab.holder_ns, &lab.client_ns, &second.client_ns);
    let (service, client_address, published) = ("10.99.0.2", "10.99.0.3", "192.0.2.77");
    lab.run_nft(&format!(
        "add table ip t; add chain ip t c {{ type nat hook postrouting priority 100; }}; \
         add rule ip t c udp sport 5000-5001 snat to {service}; \
         add rule ip t c ip saddr 10.98.0.2 masquerade; \
         add chain ip t d {{ type nat hook prerouting priority -100; }}; \
         add rule ip t d ip daddr {published} dnat to 10.98.0.2; \
         add chain ip t q {{ type filter hook prerouting priority -150; }}; \
         add rule ip t q udp dport 6000 meta priority set 1:10"
    ));
    let mut gate = lab.run_in_holder(|| install_gate(RenewalMethod::Auto, &[service, published]));
    for address in [service, published].map(parse_ip) {
        gate.open_until_shut(&[address]).unwrap();
        gate.set_shut_policy(address, ShutPolicy::Forward).unwrap();
    }
    let client = bind_in(remote, client_address, 4000);
    let target = client.local_addr().unwrap();
    let (host, guest) =
        (bind_in(standby, "10.99.0.1", 5000), bind_in(container, "10.98.0.2", 5001));
    for sender in [&host, &guest] {
        assert_eq!(deliver(sender, target, &client).ip(), parse_ip(service));
    }
    let server = bind_in(container, "10.98.0.2", 6000);
    deliver(&client, SocketAddr::new(parse_ip(published), 6000), &server);
    assert_eq!(deliver(&server, target, &client).ip(), parse_ip(published));

    gate.shut(parse_ip(published)).unwrap();
    server.send_to(b"leak", target).unwrap();
    let newcomer = bind_in(remote, client_address, 4003);
    for sender in [&client, &newcomer] {
        sender.send_to(b"leak", (published, 6000)).unwrap();
    }
    deliver(&bind_in(remote, client_address, 4004), server.local_addr().unwrap(), &server);
    gate.shut(parse_ip(service)).unwrap();
    host.send_to(b"leak", target).unwrap_err();
    guest.send_to(b"leak", target).unwrap();
    let masqueraded = bind_in(container, "10.98.0.2", 4001);
    deliver(&masqueraded, target, &client);

    let holder = bind_in(remote, service, 4002);
    let reply_address = deliver(&masqueraded, holder.local_addr().unwrap(), &holder);
    deliver(&holder, reply_address, &masqueraded);
    deliver(&holder, guest.local_addr().unwrap(), &guest);

    // Connection tracking reassembles fragments between two of the gate's chains.
    masqueraded.send_to(&[0; 4000], holder.local_addr().unwrap()).unwrap();
    holder.send_to(&[0; 4000], reply_address).unwrap();
    for receiver in [&holder, &masqueraded] {
        assert_eq!(receiver.recv(&mut [0; 4000]).unwrap(), 4000);
    }
}

#[test]
fn shut_gate_drops_what_stateless_rules_rewrite() {
    use ShutPolicy::{Drop, Forward};
    if !has_root() {
        return;
    }
    let (lab, second) = build_routing_standby();
    let (standby, remote, container) = (&lab.holder_ns, &lab.client_ns, &second.client_ns);
    let mut gate = lab.run_in_holder(|| install_gate(RenewalMethod::Auto, &[]));
    for (family, addresses) in [
        ("ip", ["10.99.0.1", "10.99.0.2", "10.99.0.3", "10.98.0.2"]),
        ("ip6", ["fd99::1", "fd99::2", "fd99::3", "fd98::2"]),
    ] {
        let [host, holder, client, guest] = [0, 1, 2, 3]
            .map(|i| bind_in([standby, remote, remote, container][i], addresses[i], 4000));
        let address_of = |socket: &UdpSocket| socket.local_addr().unwrap();
        let service = address_of(&holder);
        gate.guard_address(service.ip()).unwrap();
        for (hook, field, sender, receiver) in [
            ("prerouting", "daddr", &guest, &host),
            ("prerouting", "daddr", &guest, &client),
            ("forward", "daddr", &guest, &client),
            ("postrouting", "daddr", &guest, &client),
            ("prerouting", "saddr", &guest, &client),
            ("forward", "saddr", &guest, &client),
            ("postrouting", "saddr", &guest, &client),
            ("output", "saddr", &host, &client),
            ("postrouting", "saddr", &host, &client),
        ] {
            let (target, new_address) = match field {
                "daddr" => (service, address_of(receiver).ip()),
                _ => (address_of(receiver), service.ip()),
            };
            // A rule's chain may run before connection tracking, or after NAT.
            let outermost = if field == "daddr" { -500 } else { 500 };
            for (priority, policy) in [(-500, Forward), (500, Forward), (outermost, Drop)] {
                // The rule rewrites only the payload "leak", but replaces every packet's mark.
                lab.run_nft(&format!(
                    "flush ruleset {family}; add table {family} t; \
                     add chain {family} t c {{ type filter hook {hook} priority {priority}; }}; \
                     add rule {family} t c meta mark set 7 udp dport 4000 @th,64,32 0x6c65616b \
                     {family} {field} set {new_address} notrack"
                ));
                gate.set_shut_policy(service.ip(), policy).unwrap();
                gate.open_until_shut(&[service.ip()]).unwrap();
                println!("{family} {hook} {priority} {field} {policy:?}");
                sender.send_to(b"leak", target).unwrap();
                receiver.recv(&mut [0; 4]).unwrap();

                gate.shut(service.ip()).unwrap();
                let _ = sender.send_to(b"leak", target); // A local sender gets an error.
                deliver(sender, address_of(receiver), receiver);
                deliver(&holder, address_of(&host), &host);
                if policy == Forward {
                    deliver(&guest, service, &holder);
                    deliver(&holder, address_of(&guest), &guest);
                }
            }
        }
    }
}
