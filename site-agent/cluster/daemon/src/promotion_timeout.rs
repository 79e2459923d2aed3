//! Doubles the time limit of a promotion after each timeout, at every kind of site.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_cib::views::teardown::TIMEOUT_NODE_ATTRIBUTE_PREFIX;

const MAX_EXTENDED_TIMEOUT: Duration = Duration::from_hours(72);

pub fn extend_timeout(timeout: Duration, timeout_count: u32) -> Duration {
    let extended = timeout.saturating_mul(2u32.saturating_pow(timeout_count));
    extended.min(MAX_EXTENDED_TIMEOUT).max(timeout)
}

/// The next start timeouts of this node's primaries, by resource id. The resource's history cannot
/// keep them, because its `failure-timeout` clears it before the retry.
#[derive(Default)]
pub(crate) struct PromotionTimeouts(BTreeMap<String, Duration>);

impl PromotionTimeouts {
    pub(crate) fn record_timeout(&mut self, id: &str, timeout: Duration) {
        self.0.insert(id.to_owned(), extend_timeout(timeout, 1));
    }

    pub(crate) fn record_success(&mut self, id: &str) {
        self.0.remove(id);
    }

    /// The scheduler reads these, so that the controller waits as long as the node does.
    pub(crate) fn node_attributes(&self) -> Vec<(String, String)> {
        let attributes = self.0.iter().map(|(id, timeout)| {
            (format!("{TIMEOUT_NODE_ATTRIBUTE_PREFIX}start-{id}"), timeout.as_millis().to_string())
        });
        attributes.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_publishes_a_doubled_timeout_until_a_promotion_succeeds() {
        let mut timeouts = PromotionTimeouts::default();
        timeouts.record_timeout("db", Duration::from_secs(8));
        let expected = ("tierce-timeout-start-db".to_owned(), "16000".to_owned());
        assert_eq!(timeouts.node_attributes(), [expected]);
        timeouts.record_success("db");
        assert!(timeouts.node_attributes().is_empty());
    }
}
