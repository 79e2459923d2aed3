//! Takes the holder of an address away, with the profile `dedicated`.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use tierce_rig::client_lan::ServiceKind;
use tierce_rig::tierce::{LeasePreset, other_site};
use tierce_rig::{MonoTime, total_overlap};

use super::cluster::Cluster;
use super::products::Setup;
use super::{Context, map_concurrently};
use crate::table::{Table, quantile, to_ms};

const PROMISE: Duration = LeasePreset::DEDICATED.promise;
const TAKEOVER_LIMIT: Duration = PROMISE.saturating_add(Duration::from_millis(50));
const PEER_NAMES: [&str; 2] = ["keepalived", "booth"];

pub(super) fn measure_takeovers(context: &Context, table: &mut Table) -> Result<()> {
    let samples = sample_products(context, "takeover", TAKEOVER_LIMIT, |cluster, holder| {
        let failed_at = MonoTime::now();
        cluster.product.power_off(holder);
        cluster.client.iter().try_for_each(|client| client.lan.disconnect(holder))?;
        let successor = cluster
            .wait_for("the takeover", || cluster.active_span(other_site(holder), failed_at))?;
        cluster.client.iter().try_for_each(|client| client.lan.connect(holder))?;
        cluster.product.power_on(holder)?;
        Ok(successor.started_at.duration_since(failed_at))
    })?;
    for (peer, peer_samples) in PEER_NAMES.iter().zip(&samples[1..]) {
        let (name, limit) = (format!("takeover.{peer}"), Some(to_ms(TAKEOVER_LIMIT)));
        table.add_min_median_max_rows(&name, &samples[0], peer_samples, limit);
    }
    Ok(())
}

pub(super) fn measure_partitions(context: &Context, table: &mut Table) -> Result<()> {
    let samples = sample_products(context, "partition", Duration::ZERO, |cluster, holder| {
        cluster.client.iter().try_for_each(|client| client.lan.broadcast_requests())?;
        let cut_at = MonoTime::now();
        cluster.product.net().isolate(holder);
        cluster.wait_for("the takeover", || cluster.active_span(other_site(holder), cut_at))?;
        sleep(PROMISE * 3);
        let [first, second] = [0, 1].map(|site| cluster.active_span(site, cut_at));
        cluster.product.net().end_isolation(holder);
        Ok(total_overlap(first.as_slice(), second.as_slice()))
    })?;
    let count = |overlaps: &[f64]| overlaps.iter().filter(|ms| **ms > 0.0).count() as f64;
    for (peer, peer_samples) in PEER_NAMES.iter().zip(&samples[1..]) {
        let name = format!("partition.{peer}.two-masters");
        let row = table.add_row(name, "count", count(&samples[0]), count(peer_samples));
        row.set_limit(0.0).set_note(format!("of {} partitions", peer_samples.len()));
        let name = format!("partition.{peer}.longest-overlap");
        table.add_row(name, "ms", quantile(&samples[0], 1.0), quantile(peer_samples, 1.0));
    }
    Ok(())
}

/// Repeats `measure`, which gets the holder's index. Returns milliseconds for Tierce, and then for
/// each of `PEER_NAMES`. Keeps Tierce's logs if one of its samples exceeds `limit`.
fn sample_products(
    context: &Context,
    name: &str,
    limit: Duration,
    measure: impl Fn(&mut Cluster, usize) -> Result<Duration> + Sync,
) -> Result<Vec<Vec<f64>>> {
    let setup = Setup {
        request_interval: Duration::from_millis(2),
        ..Setup::new(context, name, LeasePreset::DEDICATED)
    };
    let mut clusters: [Box<Cluster>; 3] = [
        setup.start_tierce(ServiceKind::AddressOnly)?,
        setup.start_keepalived()?,
        setup.start_booth()?,
    ];
    let count = context.options.runs.unwrap_or(20);
    let samples = map_concurrently((0..).zip(&mut clusters), |(random_stream, cluster)| {
        let mut random = context.testbed.seeded_rng(random_stream);
        let mut samples = Vec::new();
        for number in 1..=count {
            cluster.wait_for_holder()?;
            // A restarted voter fences nobody for one promise time (R2).
            sleep(PROMISE * 3 + random.duration_up_to(PROMISE));
            let holder = cluster.wait_for_holder()?;
            let sample = to_ms(measure(cluster, holder)?);
            eprintln!("{}: {number} of {count}: {sample:.1} ms", cluster.name);
            samples.push(sample);
        }
        Ok(samples)
    })?;
    if samples[0].iter().any(|sample| *sample > to_ms(limit)) {
        clusters[0].keep_logs();
    }
    Ok(samples)
}
