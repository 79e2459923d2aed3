//! Tests evacuations in the built-in lab, which has guards, a route and a DNS name. Clients write
//! to five replicated data stores throughout.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, TcpStream};
use std::process::Command;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::Value;
use tierce_rig::lab::{Lab, Topology};
use tierce_tests::wait::wait_for;

use super::{
    TICKET_GROUPS, WAIT_TIMEOUT, assert_move_order, install_resource_agent, is_within_prediction,
    ticket_names,
};

const SITES: [&str; 2] = ["paris", "rome"];
const DEMO_STORE_PORTS: [u16; 5] = [7000, 7001, 7002, 7003, 7004];

fn run_tierce_json(lab: &Lab, site: &str, line: &str) -> Result<Value, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tierce"));
    command.args(["-o", "json"]).args(line.split(' '));
    let output = lab.machine(site).unwrap().run(command).map_err(|e| e.to_string())?;
    Ok(serde_json::from_slice(&output.stdout).unwrap())
}

/// Adds 19 tickets to the lab's own. A start takes 0.6 to 1.3 s, and a stop takes 50 ms.
fn add_tickets(lab: &Lab, site: &str, [paris, rome]: [IpAddr; 2]) {
    let (path, dir) = (lab.file_path(site).join("agent.toml"), lab.directory().display());
    let mut file = fs::read_to_string(&path).unwrap();
    // Go through the groups in reverse. The file ends with the ticket web, and an appended resource
    // belongs to the last ticket, so web's resource must come first.
    for (g, group) in TICKET_GROUPS.into_iter().enumerate().rev() {
        let after = Vec::from_iter(TICKET_GROUPS[..g].last().map(|first| format!("all-{first}")));
        let head = format!("[[ticket]]\ngroup = 'all-{group}'\nafter = {after:?}");
        for (n, name) in ticket_names(group, 5).iter().enumerate() {
            if name == "web" {
                file = file.replace("[[ticket]]", &head);
            } else {
                let _ = writeln!(
                    file,
                    "{head}\nname = '{name}'\nmode = 'auto'\naccept-uncontained = ['*']"
                );
            }
            let (duration, port) = (0.6 + 0.1 * (g + n) as f64, DEMO_STORE_PORTS[n]);
            let _ = writeln!(
                file,
                "[[ticket.resource]]\nid = '{name}-slow'\nagent = 'ocf:test:slow'\n\
                 params = {{ site = '{site}', takes = '{duration:.1}', stop_takes = '0.05' }}"
            );
            if group == "db" {
                let _ = writeln!(
                    file,
                    "[ticket.data]\ndriver = '{dir}/demo-store'\nmax-loss = '16KiB'\n\
                     params = {{ user = 'root', \
                     file = '{dir}/{site}/{name}', listen = '0.0.0.0:{port}' }}\n\
                     sites = {{ paris = '{paris}:{port}', rome = '{rome}:{port}' }}"
                );
            }
        }
    }
    fs::write(path, file).unwrap();
    run_tierce_json(lab, site, "config reload").unwrap();
}

fn query_demo_store(store: (IpAddr, u16), request: &str) -> Option<Value> {
    let (mut stream, mut line) = (TcpStream::connect(store).ok()?, String::new());
    stream.write_all(format!("{request}\n").as_bytes()).ok()?;
    BufReader::new(stream).read_line(&mut line).ok()?;
    serde_json::from_str::<Result<Value, String>>(&line).ok()?.ok()
}

/// Writes to both sites in turn until the `Arc` behind `keep_alive` is dropped. Returns the
/// acknowledged numbers.
fn write_numbers_until_stopped(
    sites: [IpAddr; 2],
    port: u16,
    keep_alive: &Weak<()>,
) -> BTreeSet<usize> {
    let put = |n: &usize| {
        std::thread::sleep(Duration::from_millis(10));
        query_demo_store((sites[n % 2], port), &format!("put {n}")).is_some()
    };
    (1..usize::MAX).take_while(|_| keep_alive.strong_count() > 0).filter(put).collect()
}

#[test]
#[ignore = "needs root and an idle machine: docs/evidence/evacuate.md"]
fn twenty_tickets_in_the_lab_meet_their_prediction_and_lose_nothing() {
    let lab = Lab::build(&Topology::built_in().unwrap(), &mut |_| ()).unwrap();
    install_resource_agent(lab.directory());
    let driver = format!("{}-lab", env!("CARGO_BIN_EXE_tierce"));
    std::os::unix::fs::symlink(driver, lab.file_path("demo-store")).unwrap();
    let (sites, client) =
        (SITES.map(|s| lab.node_plan(s).unwrap().primary_ip()), lab.namespace("client").unwrap());
    let retry = |site, line: &str| {
        wait_for(line, WAIT_TIMEOUT, || run_tierce_json(&lab, site, line));
    };
    retry("paris", "tickets revoke web");
    for site in SITES {
        add_tickets(&lab, site, sites);
    }
    for name in TICKET_GROUPS.into_iter().flat_map(|group| ticket_names(group, 5)) {
        retry("paris", &format!("tickets grant {name} --to paris"));
    }
    retry("rome", "sites evacuate paris --plan");

    let (keep_alive, mut misses) = (Arc::new(()), 0);
    let writers = DEMO_STORE_PORTS.map(|port| {
        let keep_alive = Arc::downgrade(&keep_alive);
        client
            .run_inside(move || {
                std::thread::spawn(move || write_numbers_until_stopped(sites, port, &keep_alive))
            })
            .unwrap()
    });
    for (from, to, verb) in [("paris", "rome", "evacuate"), ("rome", "paris", "failback")].repeat(5)
    {
        fs::write(lab.file_path("log"), "").unwrap();
        let report = run_tierce_json(&lab, from, &format!("sites {verb} paris"));
        let report = report.unwrap_or_else(|reason| {
            let logs = SITES.map(|site| fs::read_to_string(lab.file_path(site).join("agent.log")));
            panic!("{}\n{reason}", logs.map(Result::unwrap_or_default).concat())
        });
        assert_move_order(&fs::read_to_string(lab.file_path("log")).unwrap(), from, to);
        misses += usize::from(!is_within_prediction(&report, 0.8, 1.2));
        wait_for("the route has moved", WAIT_TIMEOUT, || {
            *lab.udp_probe().unwrap().last_reply().unwrap().site == *to
        });
    }
    drop(keep_alive);
    for (writer, port) in writers.into_iter().zip(DEMO_STORE_PORTS) {
        let acknowledged = writer.join().unwrap();
        let stored =
            client.run_inside(|| query_demo_store((sites[0], port), "numbers")).unwrap().unwrap();
        let lost = &acknowledged - &serde_json::from_value(stored).unwrap();
        println!("store {port}: {} of {} writes lost", lost.len(), acknowledged.len());
        let has_written = |site| acknowledged.iter().any(|n| n % 2 == site);
        assert!(lost.is_empty() && has_written(0) && has_written(1), "{lost:?}");
    }
    assert_eq!(misses, 0);
}
