//! What has come of all cases, and whether it is good enough.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use crate::Source;
use crate::compare::{Difference, Layer};
use crate::known::Known;

const SPEAK_EVERY: Duration = Duration::from_secs(5);

/// One CIB, and what people say of it.
pub(crate) struct Case {
    /// Its seed, and in a story the number of the state: a name for files, too.
    pub(crate) name: String,
    /// With which others it is counted: a tier, a cluster.
    pub(crate) group: String,
    /// What has happened before.
    pub(crate) event: String,
}

/// How one case ended.
pub(crate) enum Verdict {
    Same,
    Differs(Difference),
    /// They differ as docs/scheduler.md says.
    Known(Known),
    /// Ours says by name that it does not do this.
    Refused(String),
    /// Ours crashed or hung.
    Broken(String),
    /// The peer has no answer; nothing can be said of ours.
    Void(String),
}

#[derive(Default)]
pub(crate) struct Tally {
    groups: BTreeMap<String, Counts>,
    known: BTreeMap<&'static str, u64>,
    void: BTreeMap<String, u64>,
    refused: BTreeMap<String, u64>,
    broken: bool,
    spoke: Duration,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    same: u64,
    known: u64,
    acts: u64,
    order: u64,
    last: u64,
    refused: u64,
    broken: u64,
    unsafely: u64,
    /// Another final state, whatever else differs.
    ends: u64,
    primaries: u64,
    fences: u64,
    stops: u64,
}

impl Counts {
    fn all(&self) -> u64 {
        self.same + self.known + self.acts + self.order + self.last + self.refused + self.broken
    }

    /// Of how many of a hundred something holds that does not hold of these.
    fn but(&self, these: u64) -> f64 {
        let all = self.all();
        if all == 0 { 0.0 } else { 100.0 * (all - these) as f64 / all as f64 }
    }

    fn same_plans(&self) -> f64 {
        self.but(self.all() - self.same - self.known)
    }

    fn same_ends(&self) -> f64 {
        self.but(self.ends + self.refused + self.broken)
    }

    fn plus(&self, o: &Self) -> Self {
        Self {
            same: self.same + o.same,
            known: self.known + o.known,
            acts: self.acts + o.acts,
            order: self.order + o.order,
            last: self.last + o.last,
            refused: self.refused + o.refused,
            broken: self.broken + o.broken,
            unsafely: self.unsafely + o.unsafely,
            ends: self.ends + o.ends,
            primaries: self.primaries + o.primaries,
            fences: self.fences + o.fences,
            stops: self.stops + o.stops,
        }
    }

    fn differs(&mut self, d: &Difference) {
        self.unsafely += u64::from(d.is_unsafe());
        self.ends += u64::from(!d.ends_alike());
        self.primaries += u64::from(d.second_primary());
        self.fences += u64::from(d.lacks("stonith"));
        self.stops += u64::from(d.lacks("_stop_0"));
        match d.layer() {
            Some(Layer::Acts) => self.acts += 1,
            Some(Layer::Order) => self.order += 1,
            Some(Layer::Final) | None => self.last += 1,
        }
    }
}

impl Tally {
    pub(crate) fn add(&mut self, case: &Case, verdict: Verdict) {
        let c = self.groups.entry(case.group.clone()).or_default();
        let told = match verdict {
            Verdict::Same => {
                c.same += 1;
                return;
            }
            Verdict::Void(why) => {
                *self.void.entry(why).or_default() += 1;
                return;
            }
            Verdict::Refused(why) => {
                c.refused += 1;
                *self.refused.entry(why.clone()).or_default() += 1;
                format!("refused: {why}")
            }
            Verdict::Known(known) => {
                c.known += 1;
                *self.known.entry(known.name()).or_default() += 1;
                format!("known: {}", known.name())
            }
            Verdict::Differs(d) => {
                c.differs(&d);
                d.lines().join("; ")
            }
            Verdict::Broken(why) => {
                c.broken += 1;
                self.broken = true;
                format!("OURS BROKE: {why}")
            }
        };
        println!("seed {}, {}{}: {told}", case.name, case.group, case.event);
    }

    pub(crate) fn speak(&mut self, now: Duration) {
        if now >= self.spoke + SPEAK_EVERY {
            self.spoke = now;
            let all = self.sum();
            eprintln!(
                "{} compared in {:.0} s, {:.2} % the same",
                all.all(),
                now.as_secs_f64(),
                all.same_plans()
            );
        }
    }

    fn sum(&self) -> Counts {
        self.groups.values().fold(Counts::default(), |a, c| a.plus(c))
    }

    /// The table; whether it is good enough.
    pub(crate) fn report(&self, source: Source, bar: f64, took: Duration) -> bool {
        println!(
            "{:<9} compared     same known  acts order final refused broken unsafe  agreement",
            match source {
                Source::Random => "tier",
                Source::Events => "cluster",
            }
        );
        let sum = self.sum();
        for (name, c) in self.groups.iter().chain([(&"all".to_owned(), &sum)]) {
            println!(
                "{name:<9} {:>8} {:>8} {:>5} {:>5} {:>5} {:>5} {:>7} {:>6} {:>6} {:>8.2} %",
                c.all(),
                c.same,
                c.known,
                c.acts,
                c.order,
                c.last,
                c.refused,
                c.broken,
                c.unsafely,
                c.same_plans()
            );
        }
        for (name, n) in &self.known {
            println!("known, {n} times: {name}");
        }
        for (what, of) in [("ours refused", &self.refused), ("the peer had no answer", &self.void)]
        {
            for (why, n) in of {
                println!("{what}, {n} times: {why}");
            }
        }
        println!(
            "the same final state: {:.2} %; second primaries: {}; missing fences: {}; missing \
             stops: {}",
            sum.same_ends(),
            sum.primaries,
            sum.fences,
            sum.stops
        );
        // A peer that does not run has no answer to anything: that is no agreement.
        let void: u64 = self.void.values().sum();
        let answered = sum.all() > 0 && sum.all() >= 9 * void;
        if !answered {
            println!("the peer had no answer to {void} of {}: does it run?", sum.all() + void);
        }
        let (name, ours, harm) = match source {
            Source::Random => ("scheduler.agreement", sum.same_plans(), 0),
            Source::Events => {
                ("scheduler.events", sum.same_ends(), sum.primaries + sum.fences + sum.stops)
            }
        };
        let ok = ours >= bar && harm == 0 && !self.broken && answered;
        println!(
            "{}",
            json!({
                "name": name, "unit": "%", "ours": ours, "bar": bar, "ok": ok,
                "compared": sum.all(), "known": sum.known, "unsafe": sum.unsafely,
                "second primaries": sum.primaries, "missing fences": sum.fences,
                "missing stops": sum.stops,
                "seconds": took.as_secs_f64(),
            })
        );
        ok
    }
}
