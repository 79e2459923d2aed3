//! Ethernet links through the switch. They can delay or drop frames, and be cut without a loss of
//! carrier.

use super::namespace::Namespace;
use super::rule::{LinkRule, TrafficCounters};
use super::switch::{PortMode, Switch};
use crate::error::Result;

/// A namespace and the name of the interface to create in it.
pub type LinkEnd<'a> = (&'a Namespace, &'a str);

/// Links are indexed from 0. A link has the same rule in both directions.
#[derive(Debug)]
pub struct SwitchedLinks {
    switch: Switch,
}

impl SwitchedLinks {
    /// Creates a TAP device for each end and starts forwarding.
    pub fn new(links: &[([LinkEnd<'_>; 2], LinkRule)], seed: u64) -> Result<Self> {
        let mut ports = Vec::new();
        for (index, (ends, _)) in links.iter().enumerate() {
            for (side, (namespace, name)) in ends.iter().enumerate() {
                ports.push((PortMode::Paired(2 * index + 1 - side), namespace.open_tap(name)?));
            }
        }
        let relay = Self { switch: Switch::start(ports, &LinkRule::default(), seed)? };
        for (index, (_, rule)) in links.iter().enumerate() {
            relay.update_rule(index, |current| *current = rule.clone());
        }
        Ok(relay)
    }

    pub fn update_rule(&self, link: usize, update: impl Fn(&mut LinkRule)) {
        for (from, to) in directed_port_pairs(link) {
            let mut rule = self.switch.rule(from, to);
            update(&mut rule);
            self.switch.set_rule(from, to, rule);
        }
    }

    pub fn rule(&self, link: usize) -> LinkRule {
        self.switch.rule(2 * link, 2 * link + 1)
    }

    /// Summed over both directions.
    pub fn traffic(&self, link: usize) -> TrafficCounters {
        directed_port_pairs(link)
            .into_iter()
            .fold(TrafficCounters::default(), |total, (a, b)| total + self.switch.traffic(a, b))
    }
}

fn directed_port_pairs(link: usize) -> [(usize, usize); 2] {
    [(2 * link, 2 * link + 1), (2 * link + 1, 2 * link)]
}
