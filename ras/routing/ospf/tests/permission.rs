//! This test needs its own process, because it drops root privileges for all threads.

use std::net::Ipv4Addr;

use nix::unistd::{Uid, setuid};
use tierce_ospf::{OspfConfig, OspfError, Speaker};

#[tokio::test]
async fn spawn_reports_missing_cap_net_raw_and_missing_interface() {
    if Uid::effective().is_root() {
        setuid(Uid::from_raw(65_534)).unwrap();
    }
    let error = Speaker::spawn(OspfConfig::new("lo", Ipv4Addr::new(10, 0, 0, 1))).unwrap_err();
    assert_eq!(error, OspfError::NotPermitted);
    assert!(error.to_string().contains("CAP_NET_RAW"));
    let error = Speaker::spawn(OspfConfig::new("nowhere9", Ipv4Addr::new(10, 0, 0, 1)));
    assert!(error.unwrap_err().to_string().contains("no such interface"));
}
