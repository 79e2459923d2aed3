//! The daemons' metrics: the lists ([`agent`], [`arbitrator`], [`node`]), the [`MetricsPage`] that
//! is built from them for each scrape, and the listener that serves it ([`http`]).
//!
//! `docs/reference/metrics.md` is generated from the lists. The alert rules and the dashboard in
//! `deploy/` may use only listed metrics. Tests of this crate check both.
//!
//! The page uses Prometheus' text format, version 0.0.4. Every scraper reads it, and
//! `promtool check metrics` validates it.

#![warn(clippy::disallowed_methods)]
#![forbid(unsafe_code)]

mod catalog;
pub mod http;
mod page;

pub use catalog::{agent, arbitrator, node};
pub use page::{CONTENT_TYPE, MetricsPage};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Only increases, and resets to 0 when the process restarts.
    Counter,
    Gauge,
}

impl MetricKind {
    /// The keyword for the `# TYPE` line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
        }
    }
}

/// The static description of a metric, without samples.
#[derive(Debug)]
pub struct Metric {
    /// May end with the unit, which `unit` extracts.
    pub name: &'static str,
    pub kind: MetricKind,
    /// Label names, in the order in which `MetricsPage::add_sample` takes their values.
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

impl Metric {
    /// Derived from the name. `None` for a plain number or a boolean flag.
    pub fn unit(&self) -> Option<&'static str> {
        let name = self.name.strip_suffix("_total").unwrap_or(self.name);
        ["seconds", "bytes"].into_iter().find(|unit| name.ends_with(unit))
    }
}
