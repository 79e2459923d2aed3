//! Checks that status, doctor, top, the web page and the metrics agree with what a client behind a
//! real router observes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};
use tierce_api::control::StatusView;
use tierce_api::finding::{Cause, Severity};
use tierce_rig::lab::{DEFAULT_TOPOLOGY, Fault, FaultKind, Lab, Topology};
use tierce_rig::{MonoTime, Random, has_root_and_programs};
use tierce_tests::wait::Wait;

use FaultKind::{Cut, Freeze, Heal, Kill, PowerOff, PowerOn, Thaw};
use ScenarioStep::{FollowAdvice, Inject, Shell};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

const TIERCE_BIN: &str = env!("CARGO_BIN_EXE_tierce");
const REQUIRED_PROGRAMS: [&str; 4] =
    ["/usr/lib/frr/bgpd", "/usr/sbin/named", "/usr/sbin/knotd", "/usr/bin/promtool"];
const SITES: &[&str] = &["paris", "rome"];
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug)]
enum ScenarioStep {
    /// Applies or ends a fault on the named target.
    Inject(FaultKind, &'static str),
    /// Runs a command line (second field) on a machine (first field), in the lab's directory.
    Shell(&'static str, &'static str),
    /// Runs the command that `tierce status` recommends at the named site.
    FollowAdvice(&'static str),
}

/// Each case starts and ends with a healthy cluster in which paris serves.
struct FaultCase {
    description: &'static str,
    fault_steps: &'static [ScenarioStep],
    queried_sites: &'static [&'static str],
    expected_worst_finding: (Severity, Cause),
    expected_alert: &'static str,
    repair_steps: &'static [ScenarioStep],
}

const SET_MANUAL_MODE: ScenarioStep = Shell("paris", "tierce tickets set web --mode manual");
const SET_AUTO_MODE: ScenarioStep = Shell("paris", "tierce tickets set web --mode auto");
const MOVE_TO_PARIS: ScenarioStep = Shell("paris", "tierce tickets move web --to paris --yes");
const REPAIR_SERVICE: ScenarioStep = Shell("client", "rm -f */service.broken");
const CUT_BGP_COMMAND: &str = "nft 'add table ip t; add chain ip t c { type filter hook input \
     priority 0; }; add rule ip t c tcp sport 179 drop'";
const HEAL_BGP_COMMAND: &str = "nft delete table ip t";
const RESTORE_CONFIG_COMMAND: &str = "mv agent.kept $TIERCE_CONFIG && tierce config reload";

const FAULT_CASES: &[FaultCase] = &[
    FaultCase {
        description: "the ticket is revoked",
        fault_steps: &[Shell("rome", "tierce tickets revoke web --yes")],
        queried_sites: SITES,
        expected_worst_finding: (Severity::Critical, Cause::NotGranted),
        expected_alert: "TierceTicketNotGranted",
        repair_steps: &[FollowAdvice("rome")],
    },
    FaultCase {
        description: "a manual ticket has lost its holder",
        fault_steps: &[
            SET_MANUAL_MODE,
            Inject(Cut, "paris"),
            Shell("rome", "tierce status | grep 'paris lost'"),
            Inject(Heal, "paris"),
        ],
        queried_sites: SITES,
        expected_worst_finding: (Severity::Critical, Cause::NoHolder),
        expected_alert: "TierceServiceDown",
        repair_steps: &[
            Shell("rome", "tierce status --check | grep -e '--to paris'"),
            FollowAdvice("rome"),
            SET_AUTO_MODE,
        ],
    },
    FaultCase {
        description: "the service starts at neither site",
        fault_steps: &[Shell("client", "touch paris/service.broken rome/service.broken")],
        queried_sites: SITES,
        expected_worst_finding: (Severity::Critical, Cause::StartFailed),
        expected_alert: "TierceServiceDown",
        repair_steps: &[REPAIR_SERVICE, FollowAdvice("paris")],
    },
    FaultCase {
        description: "a manual ticket comes back from a site that cannot start it",
        fault_steps: &[
            SET_MANUAL_MODE,
            Shell("rome", "touch rome/service.broken"),
            Shell(
                "paris",
                "tierce tickets move web --to rome --force 2>&1 | grep 'disk is missing'",
            ),
        ],
        queried_sites: SITES,
        expected_worst_finding: (Severity::Degraded, Cause::StandbyUnfit),
        expected_alert: "TierceDegraded",
        repair_steps: &[REPAIR_SERVICE, FollowAdvice("paris"), SET_AUTO_MODE],
    },
    FaultCase {
        description: "the holder's only BGP session is down",
        fault_steps: &[SET_MANUAL_MODE, Shell("paris", CUT_BGP_COMMAND)],
        queried_sites: SITES,
        expected_worst_finding: (Severity::Critical, Cause::Unreachable),
        expected_alert: "TierceServiceDown",
        repair_steps: &[FollowAdvice("rome"), Shell("paris", HEAL_BGP_COMMAND), SET_AUTO_MODE],
    },
    FaultCase {
        description: "the name of a floating address was not written",
        fault_steps: &[
            Inject(Cut, "rome:ns1"),
            Shell("paris", "tierce tickets move web --to rome --yes"),
        ],
        queried_sites: SITES,
        expected_worst_finding: (Severity::Degraded, Cause::PathLost),
        expected_alert: "TierceDegraded",
        repair_steps: &[Inject(Heal, "rome:ns1")],
    },
    FaultCase {
        description: "the standby lacks the resource agent",
        fault_steps: &[Shell("rome", "mount -t tmpfs none ocf")],
        queried_sites: SITES,
        expected_worst_finding: (Severity::Degraded, Cause::StandbyUnfit),
        expected_alert: "TierceDegraded",
        repair_steps: &[Shell("rome", "umount ocf")],
    },
    FaultCase {
        description: "an operator holds the ticket in place",
        fault_steps: &[Shell("rome", "tierce tickets hold web --note backup")],
        queried_sites: SITES,
        expected_worst_finding: (Severity::Degraded, Cause::NoFailover),
        expected_alert: "TierceDegraded",
        repair_steps: &[FollowAdvice("paris")],
    },
    FaultCase {
        description: "a fence device does not work",
        fault_steps: &[Shell(
            "rome",
            "cp $TIERCE_CONFIG agent.kept && cat fence.toml >>$TIERCE_CONFIG && tierce config \
             reload",
        )],
        queried_sites: SITES,
        expected_worst_finding: (Severity::Degraded, Cause::Site),
        expected_alert: "TierceDegraded",
        repair_steps: &[Shell("rome", RESTORE_CONFIG_COMMAND)],
    },
    FaultCase {
        description: "the standby cannot reach the arbitrator",
        fault_steps: &[
            Inject(Cut, "rome:zurich"),
            Shell("paris", "tierce drill run plan | grep ^failed"),
        ],
        queried_sites: &["paris"],
        expected_worst_finding: (Severity::Degraded, Cause::MemberLost),
        expected_alert: "TierceDegraded",
        repair_steps: &[Inject(Heal, "rome:zurich")],
    },
    FaultCase {
        description: "no second site is left",
        fault_steps: &[Inject(Cut, "rome")],
        queried_sites: &["paris"],
        expected_worst_finding: (Severity::Degraded, Cause::MemberLost),
        expected_alert: "TierceDegraded",
        repair_steps: &[Inject(Heal, "rome")],
    },
    FaultCase {
        description: "a site has no majority",
        fault_steps: &[Inject(Cut, "rome")],
        queried_sites: &["rome"],
        expected_worst_finding: (Severity::Unknown, Cause::NoMajority),
        expected_alert: "TierceNoMajority",
        repair_steps: &[Inject(Heal, "rome")],
    },
    FaultCase {
        description: "a member has no vote",
        fault_steps: &[
            Inject(PowerOff, "rome"),
            Shell("client", "rm -r rome/store rome/index"),
            Inject(PowerOn, "rome"),
        ],
        queried_sites: &["paris"],
        expected_worst_finding: (Severity::Degraded, Cause::NoVote),
        expected_alert: "TierceDegraded",
        repair_steps: &[FollowAdvice("paris")],
    },
];

/// Nothing listens at this fence device's address, so its health check fails.
const BROKEN_FENCE_CONFIG: &str = r#"
[[fence]]
site = "paris"
[[fence.device]]
machine = "p1"
agent = "fence_tierce_ipmi"
params = { ip = "127.0.0.1", username = "fence", password = "not-the-password" }
"#;

#[test]
fn views_match_client_and_advice_repairs_each_fault() {
    let Some(mut lab) = LabFixture::new() else { return };
    std::fs::write(lab.0.file_path("fence.toml"), BROKEN_FENCE_CONFIG).unwrap();
    let mut alerts = Vec::new();
    for case in FAULT_CASES {
        lab.wait_until_healthy();
        eprintln!("--- {}", case.description);
        for step in case.fault_steps {
            Wait::new(case.description, WAIT_TIMEOUT)
                .with_interval(POLL_INTERVAL)
                .until(|| lab.run_step(*step));
        }
        let series = Wait::new(case.description, WAIT_TIMEOUT)
            .with_interval(POLL_INTERVAL)
            .until(|| lab.check_views_report_finding(case));
        alerts.push(json!({
            "name": case.description, "interval": "1m", "input_series": series,
            "promql_expr_test": [{
                "expr": format!("group(ALERTS{{alertstate='firing', \
                 alertname='{}'}})", case.expected_alert),
                "eval_time": "6m", "exp_samples": [{ "labels": "{}", "value": 1 }],
            }],
        }));
        for step in case.repair_steps {
            Wait::new(case.description, WAIT_TIMEOUT)
                .with_interval(POLL_INTERVAL)
                .until(|| lab.run_step(*step));
        }
    }
    lab.wait_until_healthy();
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/prometheus/tierce.rules.yml");
    let file = json!({ "rule_files": [rules], "tests": alerts }).to_string();
    std::fs::write(lab.0.file_path("alerts.yml"), file).unwrap();
    lab.run_step(Shell("client", "TMPDIR=/run promtool test rules alerts.yml")).unwrap();
}

/// Pairs of a fault and its repair. At most one fault per group is active at a time.
const EXCLUSIVE_FAULT_GROUPS: &[&[[ScenarioStep; 2]]] = &[
    &[
        [Inject(Cut, "paris"), Inject(Heal, "paris")],
        [Inject(PowerOff, "paris"), Inject(PowerOn, "paris")],
        [Inject(Kill, "paris:agent"), Inject(Heal, "paris:agent")],
    ],
    &[
        [Inject(Cut, "rome"), Inject(Heal, "rome")],
        [Inject(PowerOff, "rome"), Inject(PowerOn, "rome")],
        [Inject(Freeze, "rome:agent"), Inject(Heal, "rome:agent")],
    ],
    &[
        [Inject(Freeze, "zurich"), Inject(Thaw, "zurich")],
        [Inject(Cut, "paris:rome"), Inject(Heal, "paris:rome")],
    ],
    &[[Shell("paris", CUT_BGP_COMMAND), Shell("paris", HEAL_BGP_COMMAND)]],
    &[[Shell("rome", CUT_BGP_COMMAND), Shell("rome", HEAL_BGP_COMMAND)]],
    &[[Inject(Cut, "ns1"), Inject(Heal, "ns1")]],
    &[[Shell("client", "touch paris/service.broken"), Shell("client", "rm paris/service.broken")]],
    &[[Shell("client", "touch rome/service.broken"), Shell("client", "rm rome/service.broken")]],
    &[
        [SET_MANUAL_MODE, SET_AUTO_MODE],
        [Shell("rome", "tierce tickets hold web --note x"), FollowAdvice("rome")],
    ],
    &[[Shell("rome", "tierce tickets revoke web --yes"), FollowAdvice("rome")]],
];

/// Checks random combinations of faults. The environment variable `TIERCE_STATES` sets their number
/// (default: 3), and `TIERCE_SEED` the seed.
#[test]
fn status_check_is_critical_exactly_when_client_is_unserved() {
    /// How long the cluster gets to notice a fault. It exceeds the lease, the monitor interval and
    /// the BGP hold time.
    const FAULT_DETECTION_TIME: Duration = Duration::from_millis(4_500);
    /// The pause before a failed check is repeated. The cluster's state can change during a check,
    /// for example when a BGP session comes up, and the other site needs time to learn of that.
    const RECHECK_DELAY: Duration = Duration::from_secs(2);
    let Some(mut lab) = LabFixture::new() else { return };
    let env_number = |name| std::env::var(name).ok().map(|n| n.parse::<u64>().unwrap());
    let states = env_number("TIERCE_STATES").unwrap_or(3);
    let mut random = Random::new(env_number("TIERCE_SEED").unwrap_or(1));
    let mut pick = |len: usize| random.next_u64() as usize % len;
    let (mut active_faults, mut down, mut unknown, mut rechecked) =
        (Vec::<(usize, ScenarioStep)>::new(), 0, 0, 0);
    for state in 0..states {
        let (group, mut steps) = (pick(EXCLUSIVE_FAULT_GROUPS.len()), Vec::new());
        steps.extend(
            active_faults
                .extract_if(.., |(g, _)| *g == group || pick(2) == 0)
                .map(|(_, repair)| repair),
        );
        if pick(3) == 0 {
            steps.push(FollowAdvice(SITES[pick(2)]));
        }
        let [fault, repair] =
            EXCLUSIVE_FAULT_GROUPS[group][pick(EXCLUSIVE_FAULT_GROUPS[group].len())];
        active_faults.push((group, repair));
        steps.push(fault);
        for step in &steps {
            // Errors are ignored, because an active fault can make a command fail. The status must
            // be accurate whether or not the step took effect.
            let _ = lab.run_step(*step);
        }
        sleep(FAULT_DETECTION_TIME);
        let (served, codes) = lab.check_status_codes_match_client().unwrap_or_else(|_| {
            rechecked += 1;
            sleep(RECHECK_DELAY);
            lab.check_status_codes_match_client()
                .unwrap_or_else(|reason| panic!("state {state}, after {steps:?}: {reason}"))
        });
        eprintln!("{state:>4} served: {served}, exit codes {codes:?}, after {steps:?}");
        down += u64::from(!served);
        unknown += u64::from(codes.is_empty());
    }
    eprintln!(
        "{states} states: {down} down, {unknown} without a majority, {rechecked} judged twice"
    );
}

fn ensure(condition: bool, context: impl std::fmt::Debug) -> Result<(), String> {
    if condition { Ok(()) } else { Err(format!("{context:#?}")) }
}

struct LabFixture(Lab);

impl Drop for LabFixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "{}",
                self.run_shell("core", "ip route; tail -n 30 */agent.log core/bgpd.log").1
            );
        }
    }
}

impl LabFixture {
    fn new() -> Option<Self> {
        let text = DEFAULT_TOPOLOGY.replace(r#"hold-time = "9s""#, r#"hold-time = "3s""#);
        let topology = Topology::parse(&text, Path::new("truth.toml")).unwrap();
        has_root_and_programs(&REQUIRED_PROGRAMS)
            .then(|| Self(Lab::build(&topology, &mut |_| {}).unwrap()))
    }

    /// Returns the exit code and the output. The code is -1 if the machine is powered off.
    fn run_shell(&self, node: &str, line: &str) -> (i32, String) {
        let dir = self.0.directory().display();
        let script = format!(
            "tierce() {{ '{TIERCE_BIN}' --timeout 5s \"$@\"; }}; cd '{dir}'; ({line}) 2>&1; \
             echo \" $?\""
        );
        let mut sh = Command::new("sh");
        sh.args(["-c", &script]).env("TIERCE_CONFIG", self.0.file_path(node).join("agent.toml"));
        let Ok(out) = self.0.machine(node).unwrap().run(sh) else { return (-1, String::new()) };
        let out = String::from_utf8_lossy(&out.stdout);
        let (text, code) = out.rsplit_once(' ').unwrap();
        (code.trim().parse().unwrap(), text.to_owned())
    }

    fn http_get(&self, node: &str, port: u16, path: &str) -> Result<String, String> {
        let request = || -> std::io::Result<String> {
            let (mut stream, mut text) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
            write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
            stream.read_to_string(&mut text).map(|_| text)
        };
        self.0
            .namespace(node)
            .unwrap()
            .run_inside(request)
            .unwrap()
            .map_err(|e| format!("{path}: {e}"))
    }

    fn query_status(&self, site: &str) -> Result<(i32, StatusView), String> {
        let (code, text) = self.run_shell(site, "tierce status --check -o json");
        serde_json::from_str(&text).map(|status| (code, status)).map_err(|_| text)
    }

    fn is_client_served(&self) -> bool {
        let started_at = MonoTime::now();
        sleep(Duration::from_millis(200));
        self.0.udp_probe().unwrap().last_reply().is_some_and(|reply| reply.received_at > started_at)
    }

    fn run_step(&mut self, step: ScenarioStep) -> Result<(), String> {
        let (code, output) = match step {
            Inject(kind, target) => {
                let fault = Fault { kind, target: target.to_owned() };
                return self.0.apply_fault(&fault).map_err(|e| e.to_string());
            }
            Shell(node, line) => self.run_shell(node, line),
            FollowAdvice(site) => {
                let next = self.query_status(site)?.1.remedy.to_string();
                let command = next.rfind("tierce ").filter(|_| !next.starts_with("wait"));
                self.run_shell(site, &format!("{} --yes", &next[command.ok_or(&next)?..]))
            }
        };
        ensure(code == 0, (step, output))
    }

    fn wait_until_healthy(&mut self) {
        Wait::new("a healthy cluster", WAIT_TIMEOUT).with_interval(POLL_INTERVAL).until(|| {
            for site in SITES {
                let (code, status) = self.query_status(site)?;
                ensure(code == 0, &status.findings)?;
                if status.tickets[0].site.as_deref() != Some("paris") {
                    self.run_step(MOVE_TO_PARIS)?;
                }
            }
            ensure(self.is_client_served(), "status is ok, and the client gets no answer")
        });
    }

    /// Checks that status, metrics, doctor, top and the web page all report the expected finding at
    /// each queried site. Returns the metric series for testing the alert rules.
    fn check_views_report_finding(&mut self, case: &FaultCase) -> Result<Vec<Value>, String> {
        let (severity, cause) = case.expected_worst_finding;
        let (exit, served) = match severity {
            Severity::Critical => (1, false),
            Severity::Unknown => (112, true),
            Severity::Degraded => (190, true),
        };
        let (mut series, mut first) = (Vec::new(), None);
        for site in case.queried_sites {
            let (code, status) = self.query_status(site)?;
            let worst = status.findings.first().ok_or(&status.summary)?;
            ensure(
                (code, worst.severity, worst.cause) == (exit, severity, cause),
                &status.findings,
            )?;
            let first = first.get_or_insert_with(|| worst.clone());
            ensure(first == worst, ("the sites disagree", &first, worst))?;
            let metrics = self.http_get(site, 9931, "/metrics")?;
            for label in [
                format!("verdict=\"{}\"}} 1", severity.word()),
                format!("cause=\"{}\"", cause.word()),
            ] {
                ensure(metrics.contains(&label), ("no metric has", &label))?;
            }
            let web = self.http_get(site, 9934, "/api/snapshot").inspect_err(|_| {
                let mut web = Command::new(TIERCE_BIN);
                web.arg("web");
                self.0.spawn_on_node(site, "web", web).unwrap();
            })?;
            let (code, doctor) = self.run_shell(site, "tierce doctor -o json");
            ensure(code == exit, ("doctor", code, &doctor))?;
            let sentence = json!(format!("{}: {}", severity.word(), worst.text)).to_string();
            for view in [doctor, self.run_shell(site, "tierce top -o json").1, web] {
                ensure(view.contains(sentence.trim_end_matches('"')), (&sentence, &view))?;
                ensure(view.contains(&*worst.remedy), (&worst.remedy, &view))?;
            }
            let samples = metrics.lines().filter(|line| line.starts_with("tierce_"));
            let samples = samples.filter_map(|line| line.rsplit_once(' '));
            series.extend(samples.map(|(s, v)| json!({ "series": s, "values": format!("{v}x9") })));
            eprintln!("{site}: {}; next: {}", status.summary, status.remedy);
        }
        ensure(self.is_client_served() == served, "the client disagrees")?;
        Ok(series)
    }

    /// Checks that the exit code of `status --check` at each site matches what the client observes.
    /// Returns whether the client is served, and the exit codes of the sites that reach a majority.
    fn check_status_codes_match_client(&self) -> Result<(bool, Vec<i32>), String> {
        let mut codes = Vec::new();
        for site in SITES {
            let Ok((code, status)) = self.query_status(site) else { continue };
            let expected: &[i32] = match (status.quorate, self.is_client_served()) {
                (false, _) => &[112],
                (true, true) => &[0, 190],
                (true, false) => &[1],
            };
            ensure(expected.contains(&code), (site, code, expected, &status.findings))?;
            codes.extend(status.quorate.then_some(code));
        }
        Ok((self.is_client_served(), codes))
    }
}
