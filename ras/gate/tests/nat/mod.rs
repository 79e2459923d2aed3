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

#[test]
fn forwarding_standby_drops_translated_sources_but_passes_the_holder() {
    if !has_root() {
        return;
    }
    let (lab, second) = (NamespacePair::new(), NamespacePair::new());
    let (standby, remote, container) = (&lab.holder_ns, &lab.client_ns, &second.client_ns);
    let (service, client_address, published) = ("10.99.0.2", "10.99.0.3", "192.0.2.77");
    run_shell(&format!(
        "ip -n {standby} link add inner up type veth peer name inner netns {container}
         ip -n {standby} addr add 10.98.0.1/24 dev inner
         ip -n {container} link set inner up
         ip -n {container} addr add 10.98.0.2/24 dev inner
         ip -n {container} addr del 10.99.0.2/24 dev veth0
         ip -n {container} route add default via 10.98.0.1
         ip -n {remote} addr add {client_address}/24 dev veth0
         ip -n {remote} route add default via 10.99.0.1
         ip netns exec {standby} sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'"
    ));
    lab.run_nft(&format!(
        "add table ip t; add chain ip t c {{ type nat hook postrouting priority 100; }}; \
         add rule ip t c udp sport 5000-5001 snat to {service}; \
         add rule ip t c ip saddr 10.98.0.2 masquerade; \
         add chain ip t d {{ type nat hook prerouting priority -100; }}; \
         add rule ip t d ip daddr {published} dnat to 10.98.0.2"
    ));
    // The client shares the holder's namespace, where the service address is a local source.
    run_in_namespace(remote, || {
        std::fs::write("/proc/sys/net/ipv4/conf/all/accept_local", "1").unwrap();
    });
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
}
