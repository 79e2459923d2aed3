//! This site's copies of the tickets' data (D1 to D8).
//!
//! - This file starts a task for each copy, and keeps `max-loss` in the ledger equal to the files.
//! - `task` drives one copy by the steps that the core's `CopyManager` chooses.
//! - `progress` derives the primary's ceiling and floor from its recent positions.
//! - `drain` holds a release back until the successor has all the data.

mod drain;
mod progress;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;

use tierce_ticket::command::Command;
use tierce_ticket::data::{DataOp, MaxLoss};
use tierce_ticket::ids::MemberName;
use tierce_ticket::member::Member;
use tierce_wire::Version;
use tokio::time::sleep;

pub(super) use drain::drain;

use super::tickets::equal_files;
use crate::limits::LOOK_AROUND;
use crate::shared::Shared;

/// Runs until the member has ended.
pub(super) async fn supervise(shared: Arc<Shared>) {
    // The file and the ledger agreed at this index. Most rounds need not look at any ticket.
    let mut agreed = None;
    let mut config = shared.config();
    loop {
        if !Arc::ptr_eq(&config, &shared.config()) {
            (config, agreed) = (shared.config(), None);
        }
        let mut wanted = BTreeMap::new();
        for t in &config.tickets {
            let Some(data) = &t.data else { continue };
            wanted.insert(t.name.clone(), data.max_loss());
            if let Some(requests) = shared.runner.copies().open(&t.name) {
                tokio::spawn(task::run(shared.clone(), t.name.clone(), requests));
            }
        }
        let peers = shared.host.peers(&config.tenant).into_iter();
        let upgraded = peers.filter(|peer| Version::from_alpn(&peer.alpn) >= Some(Version::V4));
        let upgraded: Vec<MemberName> =
            upgraded.filter_map(|peer| peer.identity.name.as_str().parse().ok()).collect();
        let read = shared.member.read(move |m, _| {
            let applied = m.registry()?.applied();
            let changes = if agreed == Some(applied) { Vec::new() } else { changes(m, &wanted) };
            let may = may_configure(m, &upgraded);
            Some((changes.is_empty().then_some(applied), if may { changes } else { Vec::new() }))
        });
        let Some(found) = read.await else { return };
        let changes;
        (agreed, changes) = found.unwrap_or_default();
        for command in changes {
            let outcome = shared.member.command(command).await;
            tracing::info!(?outcome, "max-loss is set as the files say");
        }
        sleep(LOOK_AROUND).await;
    }
}

/// The commands that give the ledger the `max-loss` of each ticket in the file.
fn changes(member: &Member, wanted: &BTreeMap<String, MaxLoss>) -> Vec<Command> {
    let tickets =
        member.registry().into_iter().flat_map(tierce_ticket::registry::Registry::tickets);
    let change = tickets.filter_map(|t| {
        let max_loss = wanted.get(t.name.as_str()).copied();
        let differs = t.data.as_ref().map(|data| data.max_loss) != max_loss;
        let op = || Box::new(DataOp::Configure { max_loss });
        differs.then(|| Command::Data { name: t.name.clone(), op: op() })
    });
    change.collect()
}

/// All sites must have the same file. All members must be able to read operations on data.
fn may_configure(member: &Member, upgraded: &[MemberName]) -> bool {
    member.registry().is_some_and(|registry| {
        let mut names = registry.configuration().members().map(|(_, m)| &m.name);
        equal_files(member, registry)
            && names.all(|name| *name == member.settings().name || upgraded.contains(name))
    })
}
