//! Covers the cases that the demo does not reach: blocked commits and a diverged copy.

use std::net::TcpListener;
use std::path::Path;

use super::*;

fn spawn_server(dir: &Path, site: &str) -> (SocketAddr, StoreClient) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (file, site) = (dir.join(site).display().to_string(), site.to_owned());
    std::thread::spawn(move || server::serve(&listener, &file, site, "test".to_owned()));
    (address, StoreClient::connect(address, 10 * PEER_TIMEOUT).unwrap())
}

/// Panics if the write completes within 200 ms.
fn start_blocked_write(server: SocketAddr, number: u64) -> std::thread::JoinHandle<Result<()>> {
    let write =
        std::thread::spawn(move || StoreClient::connect(server, 10 * PEER_TIMEOUT)?.put(number));
    std::thread::sleep(Duration::from_millis(200));
    assert!(!write.is_finished(), "write {number} has not waited");
    write
}

#[test]
fn commits_wait_at_the_ceiling_and_for_a_synchronous_standby() {
    let dir = tempfile::tempdir().unwrap();
    let (paris_addr, mut paris) = spawn_server(dir.path(), "paris");
    let (_, mut rome) = spawn_server(dir.path(), "rome");
    assert!(paris.put(1).is_err(), "it starts as a standby");
    paris.send_request(&format!("limit {}", 2 * RECORD_BYTES)).unwrap();
    paris.send_request("promote 1").unwrap();
    paris.put(1).unwrap();

    let write = start_blocked_write(paris_addr, 2);
    paris.send_request(&format!("limit {}", 4 * RECORD_BYTES)).unwrap();
    write.join().unwrap().unwrap();

    paris.send_request("synchronize rome").unwrap();
    let write = start_blocked_write(paris_addr, 3);
    rome.send_request(&format!("follow paris {paris_addr}")).unwrap();
    write.join().unwrap().unwrap();

    let write = start_blocked_write(paris_addr, 4);
    paris.send_request("demote").unwrap();
    assert!(write.join().unwrap().is_err());
    assert_eq!(rome.read_records().unwrap(), [0, 1, 2, 3].into());
}

#[test]
fn diverged_copy_follows_only_after_rewind_saves_its_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (paris_addr, mut paris) = spawn_server(dir.path(), "paris");
    let (rome_addr, mut rome) = spawn_server(dir.path(), "rome");
    for request in ["limit 999", "promote 1", "put 1"] {
        paris.send_request(request).unwrap();
    }
    rome.send_request(&format!("follow paris {paris_addr}")).unwrap();
    for request in ["detach", "limit 999", "promote 2", "put 3"] {
        rome.send_request(request).unwrap();
    }
    paris.put(2).unwrap();
    paris.send_request("demote").unwrap();
    assert!(paris.send_request(&format!("follow rome {rome_addr}")).is_err());

    let response =
        paris.send_request(&format!("rewind rome {} {rome_addr}", 2 * RECORD_BYTES)).unwrap();
    let saved = std::fs::read_to_string(response["saved"].as_str().unwrap()).unwrap();
    assert_eq!((saved.as_str(), &response["transactions"]), ("1             2\n", &1.into()));
    assert_eq!(paris.read_records().unwrap(), [0, 1, 3].into());
    let (_, mut restarted) = spawn_server(dir.path(), "paris");
    let position = restarted.send_request("position").unwrap();
    assert_eq!(position["position"], json!({"timeline": 2, "offset": 4 * RECORD_BYTES}));
}
