//! Settings of a booth cluster, and their rendering as `booth.conf`.

use std::fmt::Write as _;
use std::time::Duration;

use super::BOOTH_PORT;
use crate::net::{LinkRule, VirtualNetwork};

/// `expire`, `timeout` and `retries` are the `booth.conf` keys of those names, and apply to all
/// tickets.
#[derive(Clone, Debug)]
pub struct BoothOptions {
    /// Applies to every link, in both directions.
    pub link_rule: LinkRule,
    pub expire: Duration,
    pub timeout: Duration,
    pub retries: u32,
    /// The tickets are named t0, t1 and so on.
    pub ticket_count: usize,
    /// Lines for the `__defaults__` ticket section of `booth.conf`, which apply to every ticket.
    pub ticket_defaults: String,
    /// Gives the member with this index a different `timeout`, to simulate mismatched configuration
    /// files.
    pub timeout_override: Option<(usize, Duration)>,
    /// Adds a non-member host to the network, at `NON_MEMBER_HOST_INDEX`.
    pub has_non_member_host: bool,
    pub network_seed: u64,
}

impl BoothOptions {
    /// Comparable to Tierce with a promise duration of 1 s. Network round trips take 2 ms.
    pub fn with_1s_lease(seed: u64) -> Self {
        Self {
            link_rule: LinkRule::with_delay(Duration::from_millis(1)),
            expire: Duration::from_secs(1),
            timeout: Duration::from_millis(100),
            retries: 3,
            ticket_count: 1,
            ticket_defaults: String::new(),
            timeout_override: None,
            has_non_member_host: false,
            network_seed: seed,
        }
    }

    /// All times are whole seconds, so `booth.conf` needs no `ms` suffixes.
    pub fn with_10s_lease(seed: u64) -> Self {
        Self {
            expire: Duration::from_secs(10),
            timeout: Duration::from_secs(1),
            ..Self::with_1s_lease(seed)
        }
    }

    /// Matches the test configuration of upstream booth.
    pub fn with_30s_lease(seed: u64) -> Self {
        Self {
            expire: Duration::from_secs(30),
            timeout: Duration::from_secs(3),
            ..Self::with_1s_lease(seed)
        }
    }

    pub(super) fn render_config(&self, member: usize) -> String {
        let overridden = self.timeout_override.filter(|(overridden, _)| *overridden == member);
        let timeout = overridden.map_or(self.timeout, |(_, timeout)| timeout);
        let format_duration = |d: Duration| match d.subsec_millis() {
            0 => d.as_secs().to_string(),
            _ => format!("{}ms", d.as_millis()),
        };
        let [a, b, c] = [0, 1, 2].map(VirtualNetwork::address);
        let mut text = format!("port={BOOTH_PORT}\nsite={a}\nsite={b}\narbitrator={c}\n");
        if !self.ticket_defaults.is_empty() {
            let _ = writeln!(text, "ticket=__defaults__\n{}", self.ticket_defaults);
        }
        for n in 0..self.ticket_count {
            let _ = write!(
                text,
                "ticket=t{n}\n  expire={}\n  timeout={}\n  retries={}\n",
                format_duration(self.expire),
                format_duration(timeout),
                self.retries
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_in_seconds_or_milliseconds() {
        let text =
            BoothOptions { ticket_count: 2, ..BoothOptions::with_1s_lease(1) }.render_config(0);
        assert!(text.contains("site=10.77.0.2\narbitrator=10.77.0.3\n"), "{text}");
        assert!(text.contains("ticket=t1\n  expire=1\n  timeout=100ms\n  retries=3\n"), "{text}");
    }
}
