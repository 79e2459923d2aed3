//! The node's Prometheus metrics. Nodes, resources and votes use the names that dashboards for
//! Pacemaker expect. The other metrics are Tierce's own.
//!
//! A scrape never delays the node. The node's task copies its CIB, another thread builds the text,
//! and a second scrape within a second gets the same text.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tierce_cib::time::Moment;
use tierce_cib::values::{INFINITY, score};
use tierce_cib::xml::{Document, Element};
use tierce_metrics::http::{self, Answer, Request};
use tierce_metrics::{CONTENT_TYPE, Page, node as list};
use tierce_scheduler::simulate::monitor;
use tierce_sys::clock::unix_time;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use crate::limits::SCRAPE_LIFE;
use crate::settings::File;
use crate::view::{Fencings, MembershipView, PathCondition, PathView};
use crate::{Ask, Site, SiteError, State, devices};

/// What is told, as it was at one moment.
struct Scene {
    state: State,
    membership: MembershipView,
    cib: Document,
    fencings: Fencings,
    repairs: tierce_reconciler::RepairCounts,
}

struct Served {
    site: Site,
    file: File,
    last: Mutex<Option<(Instant, String)>>,
}

/// Serves until the runtime ends.
pub async fn serve(listener: TcpListener, site: Site, file: File) {
    let served = Arc::new(Served { site, file, last: Mutex::new(None) });
    let answer = move |request: Request| {
        let served = served.clone();
        async move {
            match &*request.path {
                "/metrics" => metrics(&served).await,
                "/healthz" => health(&served).await,
                _ => Answer::missing(),
            }
        }
    };
    if let Err(error) = http::serve(listener, Vec::new(), answer).await {
        tracing::error!(%error, "metrics and health checks are not served");
    }
}

async fn health(served: &Served) -> Answer {
    match served.site.answer(Ask::State).await {
        Ok(_) => Answer::plain(200, "ok\n"),
        Err(e) => Answer::plain(503, format!("{e}\n")),
    }
}

async fn metrics(served: &Served) -> Answer {
    let mut last = served.last.lock().await;
    if last.as_ref().is_none_or(|(at, _)| at.elapsed() >= SCRAPE_LIFE) {
        let scene = match look(&served.site).await {
            Ok(scene) => scene,
            Err(e) => return Answer::plain(503, format!("{e}\n")),
        };
        let file = served.file.clone();
        let made = tokio::task::spawn_blocking(move || text(&file, scene));
        let Ok(text) = made.await else { return Answer::plain(500, "no text was made\n") };
        *last = Some((Instant::now(), text));
    }
    let text = last.as_ref().map(|(_, text)| text.as_str()).unwrap_or_default();
    Answer::ok(CONTENT_TYPE, text)
}

async fn look(site: &Site) -> Result<Scene, SiteError> {
    let membership = site.answer(Ask::Membership).await?;
    let state = site.answer(Ask::State).await?;
    let (cib, fencings, repairs) = site.answer(Ask::Scraped).await?;
    Ok(Scene { state, membership, cib, fencings, repairs })
}

fn text(file: &File, scene: Scene) -> String {
    let mut page = Page::default();
    let node = file.node.as_str();
    page.add(&list::BUILD, &[node, env!("CARGO_PKG_VERSION")], 1.0);
    page.flag(&list::ACTS, &[node], scene.state.acting.as_deref() == Some(node));
    page.add(&list::FENCINGS, &[node, "proved"], scene.fencings.proved as f64);
    page.add(&list::FENCINGS, &[node, "failed"], scene.fencings.failed as f64);
    for (kind, count) in &scene.repairs {
        page.add(&list::REPAIRS, &[node, kind], *count as f64);
    }
    votes(&mut page, &scene.membership);
    networks(&mut page, file, &scene.membership);
    let told = cluster(&mut page, scene.cib, scene.state.coordinator);
    if let Err(why) = &told {
        tracing::warn!("nodes and resources are not told to the scraper: {why}");
    }
    page.flag(&list::SCRAPE, &["corosync"], true);
    page.flag(&list::SCRAPE, &["pacemaker"], told.is_ok());
    page.text()
}

// ---- the ring
// ---------------------------------------------------------------------------------------

fn votes(page: &mut Page, view: &MembershipView) {
    page.flag(&list::QUORATE, &[], view.quorate);
    for (kind, votes) in [
        ("expected_votes", view.expected),
        ("highest_expected", view.expected),
        ("total_votes", view.votes),
        ("quorum", view.needed),
    ] {
        page.add(&list::VOTES, &[kind], votes.into());
    }
    for node in view.nodes.iter().filter(|node| node.absent.is_none()) {
        let local = if node.name == view.node { "true" } else { "false" };
        let labels = [&*node.id.to_string(), &node.name, local];
        page.add(&list::MEMBER_VOTES, &labels, node.votes.into());
    }
}

fn works(path: &PathView) -> bool {
    path.condition == PathCondition::Up
}

/// A network is faulty when somebody who is present cannot be reached over it.
fn networks(page: &mut Page, file: &File, view: &MembershipView) {
    for node in &view.nodes {
        for (network, path) in node.paths.iter().enumerate() {
            let labels = [&*file.node, &node.name, &network.to_string()];
            page.flag(&list::PATH, &labels, works(path));
            if let Some(us) = path.round_trip_us.filter(|_| works(path)) {
                page.add(&list::PATH_RTT, &labels, us as f64 / 1e6);
            }
        }
    }
    let Some(own) = file.nodes.iter().find(|one| one.name == file.node) else { return };
    let present = || view.nodes.iter().filter(|node| node.absent.is_none());
    let mut faulty = 0;
    for (number, address) in own.addresses.iter().enumerate() {
        let well = present().all(|node| node.paths.get(number).is_none_or(works));
        faulty += u32::from(!well);
        let ring = view.ring.as_deref().unwrap_or_default();
        let labels = [ring, &own.id.to_string(), &number.to_string(), &address.ip().to_string()];
        page.flag(&list::RINGS, &labels, well);
    }
    page.add(&list::RING_ERRORS, &[], faulty.into());
}

// ---- nodes and resources
// ----------------------------------------------------------------------------

#[derive(Debug, thiserror::Error)]
enum ScrapeError {
    #[error("this node's clock is out of range")]
    Clock,
    #[error(transparent)]
    Scheduler(#[from] tierce_scheduler::Error),
}

fn cluster(page: &mut Page, mut cib: Document, dc: Option<u32>) -> Result<(), ScrapeError> {
    page.flag(&list::STONITH, &[], devices::wanted(&cib));
    locations(page, &cib);
    if let Some(dc) = dc {
        let root = cib.root().node_id();
        cib.set(root, "dc-uuid", &dc.to_string());
    }
    let now = unix_time().as_secs();
    let now = i64::try_from(now).ok().and_then(|now| Moment::from_epoch(now, 0));
    let now = now.ok_or(ScrapeError::Clock)?;
    let shown = monitor(cib, now)?;
    for part in shown.root().children() {
        match part.name() {
            "nodes" => part.children().for_each(|node| tell_node(page, node)),
            "resources" => {
                let mut flags = ResourceFlags::new();
                resources(&mut flags, part, "", "");
                for (labels, value) in flags {
                    page.flag(&list::RESOURCES, &labels.each_ref().map(String::as_str), value);
                }
            }
            "node_history" => part.children().for_each(|node| history(page, node)),
            _ => {}
        }
    }
    Ok(())
}

fn word<'a>(e: Element<'a>, name: &str) -> &'a str {
    e.attr(name).unwrap_or_default()
}

fn tell_node(page: &mut Page, node: Element<'_>) {
    for status in [
        "online",
        "standby",
        "standby_onfail",
        "maintenance",
        "pending",
        "unclean",
        "shutdown",
        "expected_up",
        "dc",
    ] {
        let is = word(node, if status == "dc" { "is_dc" } else { status }) == "true";
        page.flag(&list::NODES, &[word(node, "name"), word(node, "type"), status], is);
    }
}

/// The flags by their labels. Stopped instances of a clone have equal labels, and a scraper
/// accepts each series only once.
type ResourceFlags = BTreeMap<[String; 8], bool>;

fn resources(flags: &mut ResourceFlags, within: Element<'_>, group: &str, clone: &str) {
    for e in within.children() {
        match e.name() {
            "group" => resources(flags, e, word(e, "id"), clone),
            "clone" | "bundle" => resources(flags, e, group, word(e, "id")),
            "resource" => resource(flags, e, group, clone),
            _ => resources(flags, e, group, clone),
        }
    }
}

fn resource(flags: &mut ResourceFlags, rsc: Element<'_>, group: &str, clone: &str) {
    let mut nodes: Vec<&str> = rsc.children_named("node").map(|node| word(node, "name")).collect();
    if nodes.is_empty() {
        nodes.push("");
    }
    let role = word(rsc, "role").to_lowercase();
    for node in nodes {
        for status in ["active", "orphaned", "blocked", "failed", "failure_ignored"] {
            let (id, managed) = (word(rsc, "id"), word(rsc, "managed"));
            let agent = word(rsc, "resource_agent");
            let labels = [node, id, &role, managed, status, agent, group, clone];
            *flags.entry(labels.map(str::to_owned)).or_default() |= word(rsc, status) == "true";
        }
    }
}

fn history(page: &mut Page, node: Element<'_>) {
    for rsc in node.children_named("resource_history") {
        let labels = [word(node, "name"), word(rsc, "id")];
        let number = |name: &str| score(word(rsc, name)).unwrap_or(0);
        page.add(&list::FAIL_COUNT, &labels, endless(number("fail-count")));
        page.add(&list::THRESHOLD, &labels, number("migration-threshold").into());
    }
}

fn locations(page: &mut Page, cib: &Document) {
    let configuration = cib.root().child("configuration");
    let constraints = configuration.and_then(|c| c.child("constraints"));
    for e in constraints.into_iter().flat_map(|c| c.children_named("rsc_location")) {
        let (Some(node), Some(value)) = (e.attr("node"), e.attr("score").and_then(score)) else {
            continue;
        };
        let role = word(e, "role").to_lowercase();
        let labels = [word(e, "id"), node, word(e, "rsc"), &role];
        page.add(&list::LOCATIONS, &labels, endless(value));
    }
}

/// Pacemaker's scores end at a million, which means infinity.
fn endless(score: i32) -> f64 {
    if score.abs() >= INFINITY { f64::INFINITY.copysign(score.into()) } else { score.into() }
}
