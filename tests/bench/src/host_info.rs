//! Describes the benchmark host and calibrates the delay of the simulated network.

use std::fmt;
use std::fs::{self, File};
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde::Serialize;
use tierce_rig::create_temp_dir;
use tierce_rig::net::{LinkRule, VirtualNetwork};

use crate::table::{quantile, to_ms};

/// Number of fsync calls, or of round trips, behind each median.
const SAMPLES_PER_MEDIAN: usize = 100;
/// Each round measures the RTT and corrects half of its deviation from the target.
const RTT_CALIBRATION_ROUNDS: usize = 8;
/// The round-trip time that an application should observe, including the overhead of the virtual
/// switch and the kernel.
const TARGET_RTT: Duration = Duration::from_millis(2);

#[derive(Clone, Debug, Serialize)]
pub(crate) struct HostInfo {
    cores: usize,
    #[serde(rename = "cpu")]
    cpu_model: String,
    kernel: String,
    /// The one-minute value from `/proc/loadavg`, read before the benchmark.
    #[serde(rename = "load")]
    load_average: String,
    /// Median time of a synced 512-byte write on the file system of the journals.
    pub(crate) fsync_ms: f64,
    /// The RTT from which limits are computed: the lower of the target and the measured value.
    pub(crate) rtt_ms: f64,
    /// The delay that the switch adds in each direction. It is calibrated so that a round trip,
    /// including the switch and kernel overhead, takes `TARGET_RTT`.
    #[serde(serialize_with = "serialize_as_ms")]
    #[serde(rename = "delay")]
    pub(crate) link_delay: Duration,
    /// The median round-trip time with the calibrated `link_delay`.
    #[serde(rename = "rtt_seen_ms")]
    measured_rtt_ms: f64,
}

impl HostInfo {
    /// Blocks for about two seconds to calibrate the link delay, plus the time of
    /// `SAMPLES_PER_MEDIAN` fsync calls.
    pub(crate) fn gather() -> anyhow::Result<Self> {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let cpu = read("/proc/cpuinfo");
        let cpu = cpu.lines().find_map(|l| l.strip_prefix("model name")?.split_once(": "));
        let net = VirtualNetwork::new(2, &LinkRule::with_delay(TARGET_RTT / 2), 0)?;
        let measure_rtt = || -> anyhow::Result<f64> {
            let trips = net.measure_round_trips(0, 1, SAMPLES_PER_MEDIAN)?.into_iter().map(to_ms);
            Ok(quantile(&trips.collect::<Vec<_>>(), 0.5).unwrap_or(0.0))
        };
        let mut delay = TARGET_RTT / 2;
        for _ in 0..RTT_CALIBRATION_ROUNDS {
            let excess_ms = measure_rtt()? - to_ms(TARGET_RTT);
            let corrected_ms = (to_ms(delay) - excess_ms / 4.0).clamp(0.0, to_ms(TARGET_RTT));
            delay = Duration::from_secs_f64(corrected_ms / 1e3);
            net.update_all_rules(|rule| rule.delay = delay);
        }
        let measured_rtt_ms = measure_rtt()?;
        Ok(Self {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            cpu_model: cpu.map_or("?", |(_, name)| name).to_owned(),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            load_average: read("/proc/loadavg").split(' ').take(1).collect(),
            fsync_ms: measure_fsync_ms().context("measuring fsync")?,
            rtt_ms: measured_rtt_ms.min(to_ms(TARGET_RTT)),
            link_delay: delay,
            measured_rtt_ms,
        })
    }
}

fn serialize_as_ms<S: serde::Serializer>(
    duration: &Duration,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(to_ms(*duration))
}

fn measure_fsync_ms() -> anyhow::Result<f64> {
    let dir = create_temp_dir("fsync-")?;
    let mut file = File::create(dir.path().join("journal"))?;
    let mut samples = Vec::new();
    for _ in 0..SAMPLES_PER_MEDIAN {
        let started_at = Instant::now();
        file.write_all(&[7; 512])?;
        file.sync_data()?;
        samples.push(to_ms(started_at.elapsed()));
    }
    Ok(quantile(&samples, 0.5).unwrap_or(0.0))
}

impl fmt::Display for HostInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} cores ({}), Linux {}, load {}; one fsync {:.2} ms; round trip {:.2} ms (a program \
             sees {:.2} at {:.2} each way)",
            self.cores,
            self.cpu_model,
            self.kernel,
            self.load_average,
            self.fsync_ms,
            self.rtt_ms,
            self.measured_rtt_ms,
            to_ms(self.link_delay)
        )
    }
}
