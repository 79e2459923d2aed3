//! Isolates the holder for slightly less than the blip budget, at random phases of its renewals.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use tierce_api::query::GetTicket;
use tierce_rig::client_lan::ServiceKind;
use tierce_rig::tierce::LeasePreset;

use super::cluster::{Cluster, Disruptions};
use super::products::{Setup, TICKET};
use super::{Context, map_concurrently};
use crate::table::Table;

const SHARE_OF_BUDGET: f64 = 0.95;
/// The cuts of each profile are divided among this many clusters of each product.
const CLUSTER_COUNT: u32 = 3;

struct CutResults {
    cut_duration: Duration,
    tierce: Disruptions,
    booth: Disruptions,
}

pub(super) fn run(context: &Context, table: &mut Table) -> Result<()> {
    let profiles = [(LeasePreset::LAN, 100), (LeasePreset::WAN, 30)]
        .map(|(lease, count)| (lease, context.options.runs.unwrap_or(count)));
    let results = map_concurrently(&profiles, |(lease, count)| {
        map_concurrently(0..CLUSTER_COUNT.min(*count), |index| {
            let name = format!("cuts.{}.{index}", lease.timing_profile);
            let setup = Setup::new(context, name, lease.clone());
            cut_both_products(&setup, (count - index).div_ceil(CLUSTER_COUNT), index.into())
        })
    })?;
    for ((lease, count), results) in profiles.iter().zip(results) {
        let total = |select: fn(&CutResults) -> Disruptions| {
            results.iter().map(select).fold(Disruptions::default(), Disruptions::plus)
        };
        let name = format!("cuts.{}", lease.timing_profile);
        let note = format!("{count} cuts of {} ms", results[0].cut_duration.as_millis());
        total(|result| result.tierce).add_rows(table, &name, total(|result| result.booth), &note);
    }
    Ok(())
}

fn cut_both_products(setup: &Setup<'_>, count: u32, random_stream: u64) -> Result<CutResults> {
    let tierce = setup.start_tierce(ServiceKind::Contained)?;
    let request = GetTicket { name: TICKET.to_owned() };
    let ticket = tierce
        .wait_for("the blip budget", || tierce.product.rig.call_agent(0, &request).ok()?.ok())?;
    let cut_duration = Duration::from_millis(ticket.blip_budget_ms).mul_f64(SHARE_OF_BUDGET);
    let clusters: [Box<Cluster>; 2] = [tierce, setup.start_booth()?];
    let totals = map_concurrently(clusters, |mut cluster| {
        let mut random = setup.context.testbed.seeded_rng(random_stream);
        let promise = setup.lease.promise;
        cluster.start_counting()?;
        for number in 1..=count {
            let holder = cluster.wait_for_holder()?;
            // This spans booth's renewal period, and several of Tierce's.
            sleep(random.duration_up_to(promise / 2));
            cluster.product.net().isolate(holder);
            sleep(cut_duration);
            cluster.product.net().end_isolation(holder);
            // After the last cut, wait until a lease that it has broken must have ended.
            sleep(if number == count { promise } else { promise / 4 });
            cluster.update_disruptions();
            eprintln!("{}: cut {number} of {count}: {}", cluster.name, cluster.disruptions);
        }
        Ok(cluster.disruptions)
    })?;
    Ok(CutResults { cut_duration, tierce: totals[0], booth: totals[1] })
}
