//! Snapshot tests of the ledger's behaviour in scripted scenarios.
//!
//! Each file under `tests/ledger/` has blocks of commands, one command per line. Its snapshot shows
//! the trace after each block. The prefix `quietly` hides a command's trace. After an intended
//! change, run with `INSTA_UPDATE=always` and review the diff.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use tierce_ticket::configuration::Configuration;
use tierce_ticket::ids::MemberId;

use crate::ledger_rig::{SimulatedCluster, member_info};

struct ScriptRunner {
    cluster: SimulatedCluster,
    printed_event_count: usize,
}

impl ScriptRunner {
    fn new() -> Self {
        Self { cluster: SimulatedCluster::new(1, 1), printed_event_count: 0 }
    }

    /// Returns the command's own output, without the trace.
    fn run_command(&mut self, line: &str) -> String {
        let args: Vec<&str> = line.split_whitespace().collect();
        let number = |i: usize| -> u64 {
            let arg = args.get(i).unwrap_or_else(|| panic!("{line:?} lacks word {i}"));
            arg.parse().unwrap_or_else(|_| panic!("{arg:?} in {line:?} is no number"))
        };
        let id = |i: usize| MemberId(number(i) as u32);
        let ids = |w: &str| -> Vec<MemberId> {
            w.split(',')
                .map(|member| MemberId(member.parse().expect("a member's number")))
                .collect()
        };
        let cluster = &mut self.cluster;
        match args[0] {
            "cluster" => {
                *cluster = SimulatedCluster::new(number(1) as u32, 1);
                self.printed_event_count = 0;
            }
            "formed" => {
                *cluster = SimulatedCluster::new(number(1) as u32, 1);
                cluster.now =
                    cluster.ledger(MemberId(1)).next_tick_at().expect("it waits for a leader");
                cluster.tick_if_due(MemberId(1));
                cluster.deliver_until_idle();
                self.printed_event_count = 0;
                cluster.event_log.clear();
            }
            // Jumps to the member's next deadline and ticks only that member.
            "campaign" => {
                cluster.now = cluster
                    .now
                    .max(cluster.ledger(id(1)).next_tick_at().expect("it waits for something"));
                cluster.tick_if_due(id(1));
            }
            "tick" => cluster.tick_if_due(id(1)),
            "wait" => cluster.now = cluster.now + Duration::from_millis(number(1)),
            "run" => cluster.run_for(Duration::from_millis(number(1))),
            "settle" => cluster.deliver_until_idle(),
            "sync" => cluster.sync_journal(id(1), usize::MAX),
            // Delivers the oldest message on this link.
            "deliver" => {
                let index = cluster
                    .in_flight_messages
                    .iter()
                    .position(|e| (e.from, e.to) == (id(1), id(2)));
                let Some(index) = index else { return "nothing on this way".to_owned() };
                cluster.deliver_message(index);
            }
            "lose" => cluster.in_flight_messages.clear(),
            "cut" => cluster.partition(&ids(args[1]), &ids(args[2])),
            "heal" => cluster.restore_all_links(),
            "crash" => cluster.crash_member(id(1), 0),
            "start" => cluster.start_member(id(1)),
            "propose" => {
                let times = if args.len() > 2 { number(2) } else { 1 };
                for _ in 0..times {
                    if cluster.propose_unique_op(id(1)).is_none() {
                        return format!("{} takes no decisions", args[1]);
                    }
                }
            }
            "read" => {
                if !cluster.start_read(id(1), number(2)) {
                    return format!("{} does not lead", args[1]);
                }
            }
            "compact" => cluster.compact_log(id(1)),
            "transfer" => {
                let to = id(2);
                cluster.with_ledger(id(1), |l, now| l.transfer_leadership(now, to));
            }
            "add-learner" | "add-voter" | "promote" | "remove" => {
                let (change, member) = (args[0], id(2));
                let result = cluster
                    .propose_configuration(id(1), |next| apply_config_change(change, member, next));
                if let Err(reason) = result {
                    return format!("refused: {reason}");
                }
            }
            "state" => return self.format_state(),
            other => panic!("no command {other:?}"),
        }
        String::new()
    }

    fn format_state(&self) -> String {
        let mut out = String::new();
        for (id, node) in &self.cluster.nodes {
            let Some(l) = &node.ledger else {
                let _ = writeln!(out, "{id}: down");
                continue;
            };
            let (configuration, index) = l.configuration();
            let voters: Vec<_> = configuration.voters.keys().map(ToString::to_string).collect();
            let _ = writeln!(
                out,
                "{id}: {:?} Raft term {} leader {} log {}@{} commit {} voters {} (entry {index})",
                l.role(),
                l.raft_term(),
                l.leader().map_or("-".to_owned(), |l| l.to_string()),
                l.last_index(),
                l.raft_term_at(l.last_index()).unwrap_or_default(),
                l.commit_index(),
                voters.join(",")
            );
        }
        out
    }
}

fn apply_config_change(change: &str, member: MemberId, next: &mut Configuration) {
    match change {
        "add-learner" => {
            next.learners.insert(member, member_info(member));
        }
        "add-voter" => {
            next.voters.insert(member, member_info(member));
        }
        "promote" => next.voters.extend(next.learners.remove_entry(&member)),
        _ => {
            next.voters.remove(&member);
        }
    }
    next.next_member_id = next.next_member_id.max(MemberId(member.0 + 1));
}

fn run_block_to_transcript(runner: &mut ScriptRunner, block: &str) -> String {
    let mut out = String::new();
    for line in block.lines().filter(|line| !line.starts_with('#')) {
        let quiet = line.starts_with("quietly ");
        let line = line.trim_start_matches("quietly ");
        let output = runner.run_command(line);
        // For the script command `run`, the transcript omits the messages (the lines with "->") and
        // shows only their effects.
        let running = line.starts_with("run ");
        let new_events = runner.cluster.event_log.iter().skip(runner.printed_event_count);
        for event in new_events.filter(|e| !(quiet || running && e.contains("->"))) {
            let _ = writeln!(out, "{event}");
        }
        runner.printed_event_count = runner.cluster.event_log.len();
        if !output.is_empty() {
            let _ = writeln!(out, "{}", output.trim_end());
        }
    }
    format!("{block}\n----\n{}", if out.is_empty() { "ok\n" } else { &out })
}

#[test]
fn scripts_match_transcript_snapshots() {
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ledger")).unwrap() {
        let path = entry.unwrap().path();
        let script = fs::read_to_string(&path).unwrap();
        let mut runner = ScriptRunner::new();
        let blocks =
            script.split("\n\n").map(|block| run_block_to_transcript(&mut runner, block.trim()));
        let transcript = blocks.collect::<Vec<_>>().join("\n");
        insta::assert_snapshot!(path.file_stem().unwrap().to_str().unwrap(), transcript);
    }
}
