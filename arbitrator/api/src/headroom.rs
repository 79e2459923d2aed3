//! Views of how well the lease times suit a cluster: headroom, lapses and measured links.

use serde::{Deserialize, Serialize};
pub use tierce_ticket::headroom::DelayCause;

/// The closest that a site's lease has come to the start of a stop in the last hour.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadroomView {
    /// The time that was left. Zero if a stop was due.
    pub least_ms: u64,
    /// The time that a renewal without any delay leaves.
    pub full_ms: u64,
    /// RFC 3339 in UTC.
    pub at: String,
    pub cause: DelayCause,
    /// The longest delay of a renewal, without restarts and rare outages that outlast the lease.
    pub ordinary_delay_ms: u64,
    /// True if that delay has used more than half of the site's headroom. Status then warns.
    pub tight: bool,
}

/// An outage that began because the lease was not renewed, and ended with a start at the same site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LapseView {
    pub site: String,
    pub duration_ms: u64,
    pub cause: DelayCause,
    /// RFC 3339 in UTC.
    pub ended_at: String,
}

/// What a site has measured of one member. Its own entry has only the disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkMeasurement {
    pub member: String,
    /// The mean. `None` if no probe was answered.
    pub rtt_ms: Option<f64>,
    /// The standard deviation of the round trips.
    pub jitter_ms: f64,
    /// The share of unanswered probes, from 0 to 1.
    pub loss: f64,
    /// The longest time from sending a probe to an answer to it or to a later one.
    pub longest_wait_ms: f64,
    /// The highest smoothed duration of the member's durable writes, or the age of a stalled one.
    pub disk_write_ms: f64,
    /// True for a site of many nodes, whose profile must satisfy I6.
    pub has_nodes: bool,
}
