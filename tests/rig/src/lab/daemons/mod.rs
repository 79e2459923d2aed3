//! The programs of a lab's nodes: their files, how they are started, and by what one sees that they
//! are there.
//!
//! Everything generated is plain text in the lab's directory, one folder a node, so that an
//! operator can read what a real router or name server would need.

mod bird;
mod frr;
mod names;
mod tierce;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};

pub(super) use tierce::{certificates, grant};

use super::plan::{LabPlace, Plan};
use super::topology::{Daemon, Kind};
use crate::build::Programs;
use crate::error::{Result, RigError};

/// By what one sees that a program is there.
#[derive(Clone, Debug)]
pub(super) enum Ready {
    /// Somebody listens at this socket of the machine's own.
    Socket(&'static str),
    /// Somebody listens there (TCP).
    Port(SocketAddrV4),
}

/// A program to be started on a node, in order.
#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) name: &'static str,
    pub(super) words: Vec<String>,
    pub(super) env: Vec<(&'static str, String)>,
    pub(super) ready: Option<Ready>,
}

impl Program {
    fn new(name: &'static str, path: &str, words: &[&str]) -> Self {
        let words = std::iter::once(path).chain(words.iter().copied()).map(str::to_owned).collect();
        Self { name, words, env: Vec::new(), ready: None }
    }

    fn ready(mut self, ready: Ready) -> Self {
        self.ready = Some(ready);
        self
    }
}

/// What a node runs: a line of shell before its programs, those that stay, and commands after them.
#[derive(Clone, Debug, Default)]
pub(super) struct Duties {
    pub(super) before: &'static str,
    pub(super) programs: Vec<Program>,
    pub(super) then: Vec<Vec<String>>,
}

impl Duties {
    fn of(program: Program) -> Self {
        Self { programs: vec![program], ..Self::default() }
    }
}

/// A node's own folder, and what else its files need to know.
#[derive(Clone, Copy, Debug)]
pub(super) struct Site<'a> {
    pub(super) plan: &'a Plan,
    pub(super) number: usize,
    /// The lab's directory.
    pub(super) lab: &'a Path,
    pub(super) programs: &'a Programs,
}

impl<'a> Site<'a> {
    fn place(&self) -> &'a LabPlace {
        &self.plan.places[self.number]
    }

    fn folder(&self) -> PathBuf {
        self.lab.join(&self.place().name)
    }

    fn path(&self, file: &str) -> String {
        self.folder().join(file).display().to_string()
    }

    /// Writes a generated file, unless the node brings its own; which one it is.
    fn write(&self, file: &str, text: &str) -> Result<String> {
        if let Some(own) = &self.place().node.startup_config {
            return Ok(own.display().to_string());
        }
        let path = self.path(file);
        std::fs::write(&path, text).map_err(RigError::system(format!("writing {path}")))?;
        Ok(path)
    }

    /// Neighbours to speak BGP with: address there, their number, whether they are routers.
    fn speakers(&self) -> Vec<(Ipv4Addr, u32, bool)> {
        let ports = self.place().ports.iter();
        let speaker = |port: &super::plan::Port| {
            let peer = &self.plan.places[port.peer];
            Some((port.peer_ip, peer.asn?, peer.node.kind == Kind::Router))
        };
        ports.filter_map(speaker).collect()
    }

    /// Interfaces with OSPF: those on which somebody could speak it.
    fn ospf_ports(&self) -> Vec<&'a str> {
        let may = |k: Kind| matches!(k, Kind::Router | Kind::Site | Kind::Linux);
        let ports = self.place().ports.iter().filter(|_| self.place().node.ospf);
        ports.filter(|p| may(self.plan.places[p.peer].node.kind)).map(|p| p.name.as_str()).collect()
    }
}

/// Writes a node's files and says what it runs.
pub(super) fn prepare(site: &Site<'_>) -> Result<Duties> {
    match (site.place().node.kind, site.place().node.program()) {
        (Kind::Router, Some(Daemon::Bird)) => bird::prepare(site),
        (Kind::Router, _) => frr::prepare(site),
        (Kind::Authority, Some(Daemon::Knot)) => names::knot(site),
        (Kind::Authority, _) => names::bind(site),
        (Kind::Resolver, _) => names::unbound(site),
        (Kind::Site, _) => tierce::site(site),
        (Kind::Arbitrator, _) => tierce::arbitrator(site),
        (Kind::Client | Kind::Linux, _) => Ok(Duties::default()),
    }
}

/// Programs of this host that a lab needs, with the Debian packages that have them.
fn needs(place: &LabPlace) -> &'static [(&'static str, &'static str)] {
    match (place.node.kind, place.node.program()) {
        (Kind::Router, Some(Daemon::Bird)) => &[(bird::PROGRAM, "bird2")],
        (Kind::Router, _) => &[(frr::BGPD, "frr"), (frr::SHELL, "frr")],
        (Kind::Authority, Some(Daemon::Knot)) => &[(names::KNOTD, "knot")],
        (Kind::Authority, _) => &[(names::NAMED, "bind9")],
        (Kind::Resolver, _) => &[(names::UNBOUND, "unbound")],
        _ => &[],
    }
}

/// Finds out beforehand that something is missing, and in which package it is.
pub(super) fn all_installed(plan: &Plan) -> Result<()> {
    let all = plan.places.iter().flat_map(needs);
    let missing = { all }.find(|(program, _)| !Path::new(program).is_file());
    missing.map_or(Ok(()), |(program, package)| {
        let next = format!("apt-get install {package}");
        Err(RigError::Missing { path: program.into(), next })
    })
}
