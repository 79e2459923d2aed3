//! Tests of diskless SBD fencing. `tests/sbd` covers shared disks.

#![expect(clippy::disallowed_methods, reason = "only tests")]

use std::assert_matches;
use std::time::{Duration, Instant};

use tierce_tests::wait::{Wait, wait_for_async};

use crate::io::IoMode;
use crate::members::{BootInfo, NodeRingStates, SbdWatchdogInfo};
use crate::{Action, AgentDirs, Device, Fencer, FencerSettings, Outcome, Proof, Request, Verdict};

const HARDWARE_WATCHDOG: SbdWatchdogInfo = SbdWatchdogInfo {
    timeout: Duration::from_millis(300),
    petting_grace: Duration::from_millis(100),
    disk_count: 0,
    is_hardware: true,
};

async fn reboot_node(
    members: &NodeRingStates,
    parameters: &[(&str, &str)],
    timeout: Duration,
) -> Outcome {
    let dir = tempfile::tempdir().unwrap();
    let metadata = "<resource-agent><actions><action name='reboot'/></actions></resource-agent>";
    let program = dir.path().join(super::SBD_AGENT_PATH);
    let write = r#"printf '#!/bin/sh\necho "%s"' "$1" >"$0"; chmod +x "$0""#;
    // A child process writes the script. If this process did, a concurrent fork could inherit the
    // open file, and running the script would fail with `ETXTBSY`.
    let mut shell = std::process::Command::new("sh");
    assert!(shell.args(["-c", write]).arg(&program).arg(metadata).status().unwrap().success());
    let dirs = AgentDirs { fence_agents: dir.path().to_owned(), ..AgentDirs::default() };
    let (io_mode, members) = (IoMode::default(), members.clone());
    let settings =
        FencerSettings { local_node: "n1".to_owned(), agent_dirs: dirs, io_mode, members };
    let device = Device::new("sbd", super::SBD_AGENT_PATH, parameters.iter().copied()).unwrap();
    let fencer = Fencer::new(settings, vec![device], Vec::new()).unwrap();
    fencer.fence(Request::new("n2", Action::Reboot, "a test", timeout)).await
}

fn members_with_victim(watchdog: Option<SbdWatchdogInfo>, lost: bool) -> NodeRingStates {
    let members = NodeRingStates::default();
    members.update("n2", |member| {
        member.boot = Some(BootInfo { id: "7".to_owned(), kdump: None, watchdog });
        member.lost_since = lost.then(Instant::now);
    });
    members
}

const FENCE_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn lost_node_is_dead_after_watchdog_timeout() {
    let started_at = Instant::now();
    let outcome =
        reboot_node(&members_with_victim(Some(HARDWARE_WATCHDOG), true), &[], FENCE_TIMEOUT).await;
    assert_matches!(outcome.verdict, Verdict::Dead(Proof::SelfReset { .. }), "{outcome:?}");
    assert!(started_at.elapsed() >= Duration::from_millis(440));
}

#[tokio::test]
async fn missing_or_untrusted_watchdog_yields_no_proof() {
    let software = SbdWatchdogInfo { is_hardware: false, ..HARDWARE_WATCHDOG };
    for (members, reason) in [
        (NodeRingStates::default(), "has not seen the node arm"),
        (members_with_victim(None, true), "runs no SBD"),
        (members_with_victim(Some(software), true), "assume_watchdog"),
        (
            members_with_victim(Some(SbdWatchdogInfo { disk_count: 1, ..HARDWARE_WATCHDOG }), true),
            "can read its disks",
        ),
    ] {
        let outcome = reboot_node(&members, &[], FENCE_TIMEOUT).await;
        assert_eq!(outcome.verdict.proof(), None);
        assert!(outcome.attempts.last().unwrap().to_string().contains(reason), "{outcome:?}");
    }
    let assumed = reboot_node(
        &members_with_victim(Some(software), true),
        &[("assume_watchdog", "1")],
        FENCE_TIMEOUT,
    )
    .await;
    assert!(assumed.verdict.proof().is_some(), "{assumed:?}");
}

#[tokio::test]
async fn member_is_asked_to_reset_and_wait_starts_when_it_is_lost() {
    let members = members_with_victim(Some(HARDWARE_WATCHDOG), false);
    let ring = async {
        Wait::new("the request to reset", Duration::from_mins(5))
            .with_interval(Duration::from_millis(600))
            .until_async(async || members.get("n2").boot_to_reset.is_some())
            .await;
        members.update("n2", |member| member.lost_since = Some(Instant::now()));
        Instant::now()
    };
    let (outcome, lost) = tokio::join!(reboot_node(&members, &[], FENCE_TIMEOUT), ring);
    assert!(outcome.verdict.proof().is_some(), "{outcome:?}");
    assert!(lost.elapsed() >= Duration::from_millis(400));
}

#[tokio::test]
async fn rejoin_during_wait_yields_no_proof() {
    let members = members_with_victim(Some(HARDWARE_WATCHDOG), false);
    let ring = async {
        wait_for_async("the request to reset", Duration::from_mins(5), async || {
            members.get("n2").boot_to_reset.is_some()
        })
        .await;
        members.update("n2", |member| {
            (member.join_count, member.lost_since) = (1, Some(Instant::now()));
        });
    };
    let (outcome, ()) = tokio::join!(reboot_node(&members, &[], FENCE_TIMEOUT), ring);
    assert_eq!(outcome.verdict.proof(), None, "{outcome:?}");
}
