//! The steps of a run in the lab: all faults for the demo, or the chosen ones for a drill.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tierce_remedy::Tierce;
use tierce_sys::clock::unix_time;
use tierce_ticket::timing::Profile;

use crate::evidence::expectations::Expectations;
use crate::evidence::timeline::Show;

/// A fault to inject into the test cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Cut the holder off so briefly that nothing may move.
    Blip,
    /// Cut the holder off, and reconnect it later.
    Cut,
    /// Kill the holder's agent (SIGKILL).
    Kill,
    /// Freeze the holder's agent (SIGSTOP) for the length of three leases.
    Freeze,
    /// Kill the arbitrator, and restart it later.
    ArbitratorLost,
    /// Move the ticket on purpose, without a fault.
    Move,
    /// Kill the holder and the arbitrator. The last site continues alone, and the others rejoin.
    Disaster,
}

impl Fault {
    /// Phases that it takes.
    fn phases(self) -> usize {
        match self {
            Self::Cut => 2,
            Self::Disaster => 3,
            _ => 1,
        }
    }

    /// As the command line has it.
    fn word(self) -> String {
        self.to_possible_value().map_or_else(String::new, |v| v.get_name().to_owned())
    }
}

/// Where the service of the test cluster keeps its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Store {
    /// A small store with asynchronous replication. It needs no other software.
    #[default]
    BuiltIn,
    /// Two servers of this machine's PostgreSQL, with synchronous replication.
    Postgresql,
}

/// One run of the lab. `tierce drill` hands it to `tierce-lab` as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Program {
    /// Whether it is a drill, and not the demo.
    pub drill: bool,
    /// After a healthy phase, in this order.
    pub faults: Vec<Fault>,
    /// Fixes the timing of all faults.
    pub seed: u64,
    /// The lease times.
    pub profile: Profile,
    /// Where the service keeps its records.
    pub store: Store,
    /// The reports go there.
    pub report: Option<PathBuf>,
    /// The lab's directory stays.
    pub keep: bool,
    /// A page for browsers shows the lab while it runs.
    pub web: bool,
    /// Milliseconds that a phase may be beyond its prediction.
    pub allowance: u64,
    /// Where lines go while it runs.
    pub show: Show,
    /// What the file of a drill expects.
    pub aim: Expectations,
}

impl Program {
    /// A seed when none was given.
    pub fn any_seed() -> u64 {
        let now = unix_time();
        u64::from(now.subsec_nanos()) % 100_000
    }

    /// How many phases there will be.
    pub fn phases(&self) -> usize {
        1 + self.faults.iter().map(|f| f.phases()).sum::<usize>()
    }

    /// The command that does the same once more. `lab` is the path of `tierce-lab`, because
    /// README's first command builds no `tierce`.
    pub fn again(&self, lab: &str) -> String {
        let (profile, seed) = (self.profile, self.seed);
        if !self.drill {
            let data = if self.store == Store::Postgresql { " --data postgresql" } else { "" };
            return format!("{lab} demo{data} --profile {profile} --seed {seed}");
        }
        let mut line = Tierce::DrillRunLab.to_string();
        for fault in &self.faults {
            let _ = write!(line, " --fault {}", fault.word());
        }
        format!("{line} --profile {profile} --seed {seed}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_demo_has_eight_phases_and_a_drill_those_of_its_faults() {
        let mut program = Program {
            drill: false,
            faults: vec![
                Fault::Blip,
                Fault::Cut,
                Fault::Move,
                Fault::Kill,
                Fault::Freeze,
                Fault::ArbitratorLost,
            ],
            seed: 7,
            profile: Profile::MetroFast,
            store: Store::BuiltIn,
            report: None,
            keep: false,
            web: false,
            allowance: 500,
            show: Show::Nothing,
            aim: Expectations::default(),
        };
        assert_eq!(program.phases(), 8);
        assert_eq!(program.again("./lab"), "./lab demo --profile metro-fast --seed 7");
        program.faults = vec![Fault::Cut, Fault::ArbitratorLost];
        program.drill = true;
        assert_eq!(program.phases(), 4);
        assert!(program.again("./lab").contains("--fault cut --fault arbitrator-lost"));
    }
}
