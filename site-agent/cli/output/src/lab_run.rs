//! Describes a run of the local test cluster for `tierce demo` or a lab drill: the faults to
//! inject, and the options.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tierce_remedy::Tierce;
use tierce_sys::clock::unix_time;
use tierce_ticket::timing::Profile;

use crate::evidence::expectations::Expectations;
use crate::evidence::timeline::TimelineOutput;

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
    fn phase_count(self) -> usize {
        match self {
            Self::Cut => 2,
            Self::Disaster => 3,
            _ => 1,
        }
    }

    fn cli_name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |v| v.get_name().to_owned())
    }
}

/// Where the service of the test cluster keeps its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataStore {
    /// A small store with asynchronous replication. It needs no other software.
    #[default]
    BuiltIn,
    /// Two servers of this machine's PostgreSQL, with synchronous replication.
    Postgresql,
}

/// One run of the lab. `tierce drill` hands it to `tierce-lab` as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LabRunSpec {
    /// False for `tierce demo`.
    pub is_drill: bool,
    /// Injected in this order, after an initial healthy phase.
    pub faults: Vec<Fault>,
    /// Fixes the timing of all faults.
    pub seed: u64,
    pub profile: Profile,
    pub store: DataStore,
    pub report_dir: Option<PathBuf>,
    /// Leaves the lab's working directory in place after the run.
    pub keep_dir: bool,
    /// Serves the page of `tierce web` during the run.
    pub serve_web: bool,
    /// A phase still passes if its outage exceeds the predicted maximum by at most this much.
    pub allowance_ms: u64,
    pub progress_output: TimelineOutput,
    /// The pass criteria from the drill file.
    pub expectations: Expectations,
}

impl LabRunSpec {
    pub fn seed_from_clock() -> u64 {
        let now = unix_time();
        u64::from(now.subsec_nanos()) % 100_000
    }

    /// Includes the initial healthy phase.
    pub fn phase_count(&self) -> usize {
        1 + self.faults.iter().map(|f| f.phase_count()).sum::<usize>()
    }

    /// Returns the command line that reproduces this run. For the demo it starts with `lab`, the
    /// path of the `tierce-lab` binary, because a user who follows the README may not have built
    /// `tierce` yet.
    pub fn rerun_command(&self, lab: &str) -> String {
        let (profile, seed) = (self.profile, self.seed);
        if !self.is_drill {
            let data = if self.store == DataStore::Postgresql { " --data postgresql" } else { "" };
            return format!("{lab} demo{data} --profile {profile} --seed {seed}");
        }
        let mut line = Tierce::DrillRunLab.to_string();
        for fault in &self.faults {
            let _ = write!(line, " --fault {}", fault.cli_name());
        }
        format!("{line} --profile {profile} --seed {seed}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phase_count_and_rerun_command_reflect_faults() {
        let mut spec = LabRunSpec {
            is_drill: false,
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
            store: DataStore::BuiltIn,
            report_dir: None,
            keep_dir: false,
            serve_web: false,
            allowance_ms: 500,
            progress_output: TimelineOutput::Silent,
            expectations: Expectations::default(),
        };
        assert_eq!(spec.phase_count(), 8);
        assert_eq!(spec.rerun_command("./lab"), "./lab demo --profile metro-fast --seed 7");
        spec.faults = vec![Fault::Cut, Fault::ArbitratorLost];
        spec.is_drill = true;
        assert_eq!(spec.phase_count(), 4);
        assert!(spec.rerun_command("./lab").contains("--fault cut --fault arbitrator-lost"));
    }
}
