//! `tierce doctor`: checks that this site is set up correctly.
//!
//! `status` shows the current state. This command looks for faults that would show only in a
//! failure: a disk that is too slow for the lease, a single link to all other members, an expiring
//! certificate, a fence device with a wrong password. It changes nothing and switches no machine.
//!
//! `look` collects the facts, and this file judges them.

mod look;
mod nodes;
mod protection;
mod samba;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tierce_agent::{find_unknown_format, missing_here};
use tierce_api::check::{Check, Grade, Outcome};
use tierce_api::control::{Health, MemberView, Role, StatusView};
use tierce_api::finding::Finding;
use tierce_api::rules;
use tierce_config::{Config, Diagnostic, Level, check, check_keys};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::timing::Profile;

use crate::Ctx;
use crate::codes::{self, Exit};
use crate::config::load;
use crate::failure::Failure;
use crate::format::ms;
use crate::local;
use crate::local::usual_config;
use crate::table::Table;

/// What is looked at.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "The exit code is the same as for `tierce status --check`, except that a bad \
                  check turns 0 into 190. A weak check does not change the exit code."
)]
pub(crate) struct DoctorArgs {
    /// The configuration file [default: /etc/tierce/agent.toml].
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
}

/// Looks at everything.
pub(crate) fn run(ctx: &Ctx, args: &DoctorArgs) -> Result<Exit, Failure> {
    let path = args.config.clone().unwrap_or_else(usual_config);
    let seen = local::client(ctx).status(false);
    let (mut all, status) = match &seen {
        Ok(seen) => (findings(seen), crate::status::check(seen)),
        Err(failure) => {
            let found = Check::bad("daemon", &failure.view.error, failure.view.safer.clone());
            (vec![found], Exit::Unwell(failure.view.code))
        }
    };
    let arbitrator = match &seen {
        Ok(seen) => seen.role == Role::Arbitrator,
        Err(_) => !path.exists() && Path::new(tierce_arbitrator::PACKAGE_DATA).exists(),
    };
    let name = if arbitrator && args.config.is_none() {
        // An arbitrator keeps its socket among its data.
        let data = ctx.globals.socket.as_deref().and_then(Path::parent);
        let data = Path::new(".").join(data.unwrap_or(Path::new(tierce_arbitrator::PACKAGE_DATA)));
        // Its tenants choose their lease times; these are the default.
        all.push(disk(&look::disk(&data), &data, Profile::Wan.timing().renew_every));
        "the arbitrator".to_owned()
    } else {
        let config = load(&path)?;
        if let Some(finding) = find_unknown_format(&config) {
            // The cause replaces its symptom, because the advice to start the agent cannot help.
            if matches!(status, Exit::Unwell(codes::NOT_CONNECTED)) {
                all.clear();
            }
            let text = format!("the agent cannot start: {}", finding.text);
            all.push(Check::bad("store", text, finding.next));
        }
        all.extend([file(&check(&config)), keys(&check_keys(&config, &path))]);
        if let Ok(seen) = &seen {
            all.extend([
                round_trips(seen, &config),
                certificate(seen),
                protection::guard(seen, &config),
            ]);
            all.extend(protection::warnings(seen));
            let sites = seen.members.iter().filter(|member| member.role == Role::Site);
            let sites: Vec<_> = sites.map(|site| site.name.as_str()).collect();
            all.extend(seen.tickets.iter().flat_map(|ticket| samba::compare(ticket, &sites)));
        }
        all.push(needs(&missing_here(&config)));
        all.extend(
            local::foreign_gates(&config).map(|(what, next)| Check::weak("gate", what, next)),
        );
        all.push(disk(&look::disk(&config.data), &config.data, config.timing().renew_every));
        if config.members.len() > 1 {
            all.push(ways(&look::ways(&config)));
        }
        all.extend(look::devices(&config)?.into_iter().map(device));
        all.extend(protection::watchdog(&config));
        all.extend(protection::cgroups(&config));
        all.extend(nodes::sbd(&config));
        all.extend(nodes::fencing(&config));
        config.site
    };
    all.sort_by_key(|found| std::cmp::Reverse(found.grade()));
    let worst = all.iter().map(Check::grade).max().unwrap_or(Grade::Good);
    if ctx.out.is_json() {
        ctx.out.json(&serde_json::json!({ "worst": worst, "checks": all }))?;
    } else {
        ctx.out.text(&text(&name, &all, ctx.out.colour()))?;
    }
    Ok(match status {
        Exit::Ok if worst == Grade::Bad => Exit::Unwell(codes::DEGRADED),
        status => status,
    })
}

fn text(site: &str, all: &[Check], colour: bool) -> String {
    let count = |grade| all.iter().filter(|found| found.grade() == grade).count();
    let (bad, weak) = (count(Grade::Bad), count(Grade::Weak));
    let head = match (bad, weak) {
        (0, 0) => format!("{site} is well: {} checks\n\n", all.len()),
        _ => format!("{site}: {bad} bad, {weak} weak, of {} checks\n\n", all.len()),
    };
    head + &Table::of_checks(all).text(colour)
}

// ----- what it means -------------------------------------------------------------------------

fn file(found: &[Diagnostic]) -> Check {
    let costs: Vec<_> = found.iter().filter(|f| f.level == Level::Warning).collect();
    match costs.as_slice() {
        [] => Check::good("file", "it is sound"),
        [one] => {
            Check::weak("file", format!("{}: {}", one.place, one.what), remedy!("{}", one.next))
        }
        [one, more @ ..] => {
            let found = format!("{}: {}; and {} more", one.place, one.what, more.len());
            Check::weak("file", found, Tierce::ConfigCheck)
        }
    }
}

fn keys(found: &[Diagnostic]) -> Check {
    let Some(worst) = found.iter().min_by_key(|f| f.level) else {
        return Check::good("keys", "nobody else may read them, and a restart finds them in order");
    };
    let more = match found.len() - 1 {
        0 => String::new(),
        more => format!("; and {more} more: {}", Tierce::ConfigCheck),
    };
    let check = if worst.level == Level::Error { Check::bad } else { Check::weak };
    let text = format!("{}: {}{more}", worst.place, worst.what);
    check("keys", text, remedy!("{}", worst.next))
}

/// What `tierce status` says, so that the two never disagree.
fn findings(seen: &StatusView) -> Vec<Check> {
    if seen.findings.is_empty() {
        let (observation, next) = (seen.summary.clone(), seen.next.clone());
        if seen.verdict != Health::Ok {
            return vec![Check::bad("status", observation, next)];
        }
        return vec![Check::new("status", Outcome::Good { text: observation, next })];
    }
    let failed = |finding: &Finding| {
        let text = format!("{}: {}", finding.severity.word(), finding.text);
        Check::new("status", Outcome::Bad(Finding { text, ..finding.clone() }))
    };
    seen.findings.iter().map(failed).collect()
}

fn round_trips(seen: &StatusView, config: &Config) -> Check {
    let others = || seen.members.iter().filter(|m| m.name != seen.member);
    let names = |which: &dyn Fn(&MemberView) -> bool| {
        others().filter(|m| which(m)).map(|m| m.name.clone()).collect::<Vec<_>>().join(", ")
    };
    let timing = config.timing();
    let slow = names(&|m| m.rtt_ms.unwrap_or_default() > timing.rtt_max.as_secs_f64() * 500.0);
    if !slow.is_empty() {
        let found =
            format!("{slow}: more than half of the longest round trip that the lease times allow");
        return Check::weak("round trips", found, Tierce::ConfigAdvise(&"MS", &"MS"));
    }
    Check::good("round trips", "they fit the lease times")
}

fn certificate(seen: &StatusView) -> Check {
    let Some(days) = seen.certificate_days else {
        return Check::weak(
            "certificate",
            "the daemon knows of no certificate",
            Tierce::PkiRotateHelp,
        );
    };
    match rules::certificate(days) {
        Some(finding) => Check::weak("certificate", format!("{days:.1} days left"), finding.next),
        None => Check::good("certificate", format!("{days:.0} days left")),
    }
}

/// Otherwise it would show at the first start here, which is a takeover.
fn needs(missing: &[String]) -> Check {
    if missing.is_empty() {
        return Check::good("services", "their agents and interfaces are on this machine");
    }
    let next =
        remedy!("install what is missing, or correct the name; then {}", Tierce::ConfigCheck);
    Check::bad("services", missing.join("; "), next)
}

/// A vote and a grant wait for one write each; a renewal must find the disk able within its period.
fn disk(seen: &std::io::Result<Vec<Duration>>, data: &Path, period: Duration) -> Check {
    let writes = match seen {
        Ok(writes) => writes,
        Err(why) if nix::unistd::geteuid().is_root() => {
            return Check::bad(
                "disk",
                format!("{}: {why}", data.display()),
                remedy!("df {}", data.display()),
            );
        }
        Err(why) => {
            return Check::weak(
                "disk",
                format!("not measured: {}: {why}", data.display()),
                remedy!("run it as root"),
            );
        }
    };
    let (half, worst) = (writes[writes.len() / 2], writes[writes.len() - 1]);
    let found = format!(
        "a durable write takes {}, the slowest of {} took {}",
        ms(half.as_millis() as u64),
        writes.len(),
        ms(worst.as_millis() as u64)
    );
    if worst * 2 > period {
        return Check::bad("disk", found, remedy!("a faster disk for `data`, or a slower profile"));
    }
    if half * 10 > period {
        return Check::weak(
            "disk",
            found,
            remedy!("a faster disk for `data`, or a slower profile"),
        );
    }
    Check::good("disk", found)
}

/// The first step to each member: (member, interface and gateway).
fn ways(seen: &[(String, String)]) -> Check {
    let Some((_, first)) = seen.first() else {
        return Check::weak(
            "ways",
            "no way to any member is known",
            remedy!("ip route get ADDRESS"),
        );
    };
    if seen.len() > 1 && seen.iter().all(|(_, way)| way == first) {
        let found = format!(
            "all members are reached by {first}: when that fails this site hears nobody, and \
             gives its tickets up"
        );
        return Check::weak("ways", found, remedy!("a second line, to the arbitrator at least"));
    }
    let all: Vec<_> = seen.iter().map(|(member, way)| format!("{member} by {way}")).collect();
    Check::good("ways", all.join(", "))
}

fn device((site, device, result): look::DeviceResult) -> Check {
    match result {
        Ok(()) => Check::good("fencing", format!("{device} of {site} answers")),
        Err(why) => {
            Check::bad("fencing", format!("{device} of {site}: {why}"), remedy!("docs/fencing.md"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_to_everybody_is_weak_and_two_are_good() {
        let way = |member: &str, way: &str| (member.to_owned(), way.to_owned());
        let one = ways(&[way("rome", "eth0 via 10.0.0.1"), way("zurich", "eth0 via 10.0.0.1")]);
        assert_eq!(one.grade(), Grade::Weak);
        assert!(one.text().contains("hears nobody"), "{one:?}");
        let two = ways(&[way("rome", "eth1"), way("zurich", "eth0 via 10.0.0.1")]);
        assert_eq!(two.grade(), Grade::Good);
    }

    #[test]
    fn a_slow_member_is_weak() {
        let config = Config::parse(SOUND, std::path::Path::new("x.toml")).unwrap();
        let member = |name: &str, connected, rtt| MemberView {
            name: name.into(),
            connected,
            rtt_ms: Some(rtt),
            ..MemberView::default()
        };
        let seen =
            |members| StatusView { member: "paris".into(), members, ..StatusView::default() };
        let slow = seen(vec![member("paris", false, 0.0), member("rome", true, 200.0)]);
        assert_eq!(round_trips(&slow, &config).grade(), Grade::Weak);
    }

    #[test]
    fn a_disk_that_outlasts_the_renewal_period_is_bad() {
        let config = Config::parse(SOUND, std::path::Path::new("x.toml")).unwrap();
        let disk = |seen| disk(&seen, &config.data, config.timing().renew_every);
        let grade = |ms: u64| disk(Ok(vec![Duration::from_millis(ms); 3])).grade();
        assert_eq!([2, 100, 500].map(grade), [Grade::Good, Grade::Weak, Grade::Bad]);
        assert_ne!(disk(Err(std::io::Error::other("no right"))).grade(), Grade::Good);
    }

    #[test]
    fn an_agent_or_an_interface_that_is_not_here_is_named() {
        let more = r#"
[[ticket]]
name = "web"
[[ticket.resource]]
id = "nginx"
agent = "ocf:heartbeat:nginks"
[ticket.address]
ip = "192.0.2.1"
interface = "ether9"
"#;
        let text = format!("{SOUND}{more}");
        let config = Config::parse(&text, std::path::Path::new("x.toml")).unwrap();
        let missing = missing_here(&config);
        assert!(missing.len() == 2 && missing[0].contains("nginks is not"), "{missing:?}");
        assert_eq!(missing[1], "web: the interface ether9 does not exist");
        assert_eq!(needs(&missing).grade(), Grade::Bad);
    }

    const SOUND: &str = r#"
tenant = "shop"
site = "paris"
data = "/var/lib/tierce"
listen = "0.0.0.0:7800"
profile = "lan"
[[member]]
name = "paris"
role = "site"
addresses = ["127.0.0.1:7800"]
[[member]]
name = "rome"
role = "site"
addresses = ["127.0.0.1:7801"]
[[member]]
name = "zurich"
role = "arbitrator"
addresses = ["127.0.0.1:7802"]
"#;
}
