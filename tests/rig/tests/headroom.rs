//! Headroom, lapses, `tierce config advise`, and a change of the lease times.

use std::fmt::Debug;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;
use tierce_api::control::Health;
use tierce_api::headroom::{DelayCause, LinkMeasurement};
use tierce_api::query::{GetHistory, GetTicket};
use tierce_rig::client_lan::{ClientLan, ServiceKind};
use tierce_rig::tierce::{ARBITRATOR, LeasePreset, MEMBER_NAMES, TwoSiteOptions, TwoSiteRig};
use tierce_rig::{MonoTime, Programs};
use tierce_tests::wait::{Wait, ok_if};

const TIMEOUT: Duration = Duration::from_secs(30);
const HOLDER: usize = 0;
const STANDBY: usize = 1;
const METRICS_ADDRESS: &str = "127.0.0.1:9463";
/// A stop begins after 2.6 s without a renewal, and the ticket stays for much longer.
const EARLY_STOP: LeasePreset = LeasePreset {
    promise: Duration::from_secs(20),
    timing_profile: "lan",
    timing_overrides: &[("promise", "20s"), ("stop-budget", "16s")],
};

/// A witness runs under the ticket `db`, and a client uses the ticket `web`.
struct Cluster {
    lan: ClientLan,
    rig: TwoSiteRig,
}

impl Cluster {
    fn start(lease: LeasePreset) -> Option<Self> {
        if !crate::rig::has_root_and_tun_device() {
            return None;
        }
        let extra_toml = ServiceKind::AddressOnly.ticket_toml("web");
        let options = TwoSiteOptions { lease, extra_toml, ..TwoSiteOptions::one_ticket("db", 1) };
        let rig = TwoSiteRig::start(options).unwrap();
        let cluster =
            Self { lan: ClientLan::new(rig.net(), ServiceKind::AddressOnly).unwrap(), rig };
        for ticket in ["db", "web"] {
            cluster.wait_for("the first grant", || cluster.rig.grant(ticket, HOLDER));
        }
        Some(cluster)
    }

    fn wait_for<T, E: Debug>(
        &self,
        description: &str,
        mut poll: impl FnMut() -> Result<T, E>,
    ) -> T {
        let wait = Wait::new(description, TIMEOUT).with_diagnostics(|| self.rig.log_tails());
        wait.until(|| poll().map_err(|observed| format!("{observed:?}")))
    }

    fn run_cli(&self, site: usize, args: &[&str]) -> String {
        let mut command = self.rig.cli_command().unwrap();
        command.arg("--socket").arg(self.rig.control_socket(site)).args(args);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn edit_config_and_restart(&self, site: usize, from: &str, to: &str) {
        let path = self.rig.config_path(site);
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace(from, to)).unwrap();
        self.wait_for("the restart", || {
            let agent = Programs::locate().unwrap().path("tierce-agent").unwrap();
            let mut command = Command::new(agent);
            command.args(["restart", "--config"]).arg(&path);
            ok_if(self.rig.machine(site).run(command).unwrap(), |output| output.status.success())
        });
    }

    fn cut_holder(&self, duration: Duration) {
        self.rig.net().isolate(HOLDER);
        sleep(duration);
        self.rig.net().end_isolation(HOLDER);
    }

    fn wait_for_lapse(&self, cause: DelayCause) {
        for name in ["db", "web"] {
            let lapse = self.wait_for("the lapse is known at the other site", || {
                let ticket = self.rig.call_agent(STANDBY, &GetTicket { name: name.to_owned() });
                let lapse = ticket.unwrap().unwrap().last_lapse;
                ok_if(lapse, |lapse| lapse.as_ref().is_some_and(|lapse| lapse.cause == cause))
            });
            assert!(lapse.unwrap().duration_ms > 500);
        }
    }

    fn scrape_holder(&self) -> String {
        let namespace = self.rig.net().namespace(HOLDER);
        let mut stream =
            namespace.run_inside(|| TcpStream::connect(METRICS_ADDRESS)).unwrap().unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).unwrap();
        page
    }

    fn assert_healthy_and_served(&self) {
        self.wait_for("status is ok", || {
            ok_if(Box::new(self.rig.status(STANDBY).unwrap()), |status| status.health == Health::Ok)
        });
        let probe = self.lan.start_probe(Duration::from_millis(20)).unwrap();
        assert!(
            probe.wait_for_reply_from(MEMBER_NAMES[HOLDER], MonoTime::now(), TIMEOUT).is_some()
        );
    }

    fn stop_count(&self) -> usize {
        let actions = self.rig.witness(HOLDER, "db").completed_actions();
        actions.iter().filter(|action| !action.is_start).count()
    }
}

#[test]
fn lapses_appear_in_history_and_metrics_with_their_causes() {
    let Some(mut cluster) = Cluster::start(EARLY_STOP) else { return };
    let outage = Duration::from_millis(3_500);
    let path = cluster.rig.config_path(HOLDER);
    let config = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("metrics = \"{METRICS_ADDRESS}\"\n{config}")).unwrap();
    cluster.rig.kill_daemon(HOLDER);
    sleep(outage);
    cluster.rig.start_daemon(HOLDER).unwrap();
    cluster.wait_for_lapse(DelayCause::Restart);
    let warnings = cluster.rig.status(STANDBY).unwrap().warnings;
    assert!(!warnings.iter().any(|w| w.text.contains("headroom")), "{warnings:?}");

    cluster.cut_holder(outage);
    cluster.wait_for_lapse(DelayCause::Network);

    cluster.rig.set_daemon_frozen(HOLDER, true).unwrap();
    sleep(outage);
    cluster.rig.set_daemon_frozen(HOLDER, false).unwrap();
    cluster.wait_for_lapse(DelayCause::Processor);
    let log = std::fs::read_to_string(cluster.rig.log_path(HOLDER)).unwrap();
    assert!(log.contains("the agent stalled"), "{log}");

    cluster.wait_for("the history has each lapse once", || {
        let query = GetHistory { name: Some("db".to_owned()), limit: 100 };
        ok_if(cluster.rig.call_agent(STANDBY, &query).unwrap().unwrap(), |rows| {
            rows.iter().filter(|row| row.description.contains("lease lapsed")).count() == 3
        })
    });
    let page = cluster.scrape_holder();
    for (metric, suffix) in [
        ("tierce_lapses_total", "cause=\"network\"} 2"),
        ("tierce_lapses_total", "cause=\"disk\"} 0"),
        ("tierce_lease_headroom_seconds", "} 0"),
        ("tierce_lease_tight", "} 1"),
    ] {
        assert!(page.lines().any(|l| l.starts_with(metric) && l.ends_with(suffix)), "{page}");
    }
    assert!(cluster.run_cli(STANDBY, &["tickets", "show", "db"]).contains("last lapse"));
    cluster.assert_healthy_and_served();
}

#[test]
fn status_warns_of_a_tolerated_cut_and_new_lease_times_stop_nothing() {
    let Some(cluster) = Cluster::start(LeasePreset::LAN) else { return };
    let (rig, stop_count) = (&cluster.rig, cluster.stop_count());
    cluster.cut_holder(Duration::from_millis(1_700));
    cluster.wait_for("the other site warns", || {
        let warning = format!("{} has little headroom", MEMBER_NAMES[HOLDER]);
        ok_if(cluster.run_cli(STANDBY, &["status"]), |text| {
            text.starts_with("ok") && text.contains(&warning) && text.contains("(network)")
        })
    });

    rig.net().update_machine_rules(ARBITRATOR, |rule| rule.delay = Duration::from_millis(15));
    let advice = cluster.run_cli(STANDBY, &["config", "advise", "--duration", "1s", "-o", "json"]);
    let advice: Value = serde_json::from_str(&advice).unwrap();
    assert_eq!(advice["advice"], "wan", "{advice:#}");
    let links: Vec<LinkMeasurement> = serde_json::from_value(advice["links"].clone()).unwrap();
    let link = links.iter().find(|link| link.member == MEMBER_NAMES[ARBITRATOR]).unwrap();
    assert!(link.rtt_ms >= Some(30.0) && link.loss < 0.5 && link.disk_write_ms > 0.0, "{link:?}");

    // These margins do not fit into a lease of `lan`.
    let longer = "timing = { promise = \"10s\", watchdog = \"2s\", stop-budget = \"5s\" }\nprofile";
    for (from, to, budget_secs) in [("profile", longer, 5), (longer, "profile", 2)] {
        for site in [HOLDER, STANDBY] {
            cluster.edit_config_and_restart(site, from, to);
        }
        let budget = Some(Duration::from_secs(budget_secs).into());
        let status = cluster.wait_for("the new times are in force", || {
            ok_if(Box::new(rig.status(HOLDER).unwrap()), |status| {
                status.timing["B"] == format!("{budget_secs} s")
                    && status.tickets.iter().all(|ticket| ticket.policy.stop_budget == budget)
            })
        });
        assert!(!status.warnings.iter().any(|w| w.text.contains("headroom")), "{status:?}");
    }
    // Until then, the last long lease would hide a stop budget that is too long.
    sleep(Duration::from_secs(5));
    assert_eq!(cluster.stop_count(), stop_count, "{}", rig.log_tails());
    cluster.assert_healthy_and_served();
}
