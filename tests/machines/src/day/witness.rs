//! Observes a cluster from outside: writes to the service as a client, receives the heartbeats of
//! each active server, and samples `tierce status`.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use tierce_api::control::{Health, StatusView};
use tierce_tests::wait::Wait;

use super::cost::{
    EventCost, EventObservations, MAX_WRITE_GAP, STATUS_SAMPLE_INTERVAL, ServiceInstance,
};
use super::router::Resolver;
use super::service::{REQUEST_INTERVAL, ServiceClient};
use super::setups::{Cluster, RECOVERY_TIMEOUT};
use crate::machine::Machine;

/// Must match the address in the services' setup scripts.
const HEARTBEAT_SINK_ADDR: &str = "10.0.1.254:514";
/// An event ends when the healthy cluster has acknowledged this many further writes.
const WRITES_AFTER_RECOVERY: usize = 15;

pub(super) struct ClusterWitness<'a> {
    cluster: &'a Cluster<'a>,
    observations: Mutex<Observations>,
    should_stop: AtomicBool,
}

#[derive(Default)]
struct Observations {
    current_event: EventObservations,
    /// All acknowledged writes that were not yet reported as lost.
    acknowledged_ids: BTreeSet<u64>,
}

/// Sets the flag that stops the witness's threads, so that they end even if the scenario panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The stamp is that of `journalctl -o short-unix`, so that the cause can be found in the journals.
fn log_with_time(text: &str) {
    eprintln!("{:.3} {text}", UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64());
}

impl<'a> ClusterWitness<'a> {
    /// Observes `cluster` from background threads while `scenario` runs.
    pub(super) fn observe_during(
        cluster: &'a Cluster<'a>,
        scenario: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<()> {
        let sink = UdpSocket::bind(HEARTBEAT_SINK_ADDR)?;
        sink.set_read_timeout(Some(REQUEST_INTERVAL))?;
        let witness =
            &Self { cluster, observations: Mutex::default(), should_stop: AtomicBool::new(false) };
        scope(|scope| {
            let _stop = StopOnDrop(&witness.should_stop);
            scope.spawn(|| witness.send_writes());
            scope.spawn(|| witness.receive_heartbeats(&sink));
            if cluster.setup.samples_status {
                scope.spawn(|| witness.sample_status());
            }
            for server in &cluster.servers {
                let mut client = witness.direct_client(server);
                scope.spawn(move || {
                    witness.repeat_until_stopped(REQUEST_INTERVAL, || {
                        if let Ok(Some(id)) = client.request_heartbeat() {
                            let host = server.witness_network_address().into();
                            witness.record_heartbeat(ServiceInstance { host, id });
                        }
                    });
                });
            }
            scenario(witness)
        })
    }

    /// Calls `action` with the machine that currently runs the service. Returns the cost, and
    /// whether the cluster has recovered. If it has not, the cost counts until the timeout.
    pub(super) fn measure_cost(
        &self,
        event: &str,
        action: impl FnOnce(&Machine) -> Result<()>,
    ) -> Result<(EventCost, Result<()>)> {
        let holder = self.active_machine()?;
        eprintln!("== {event}, {}, at {}", holder.run_shell("date +%T")?.trim(), holder.name);
        let count_resets =
            || self.cluster.machines.iter().map(Machine::unrequested_reset_count).sum::<usize>();
        let resets_before = count_resets();
        self.lock_observations().current_event.reset_for_next_event();
        let result = action(holder).inspect_err(|error| eprintln!("{error:#}"));
        let lost_writes = self.wait_for_recovery().and_then(|()| {
            self.cluster.verify_standbys_lack_address(self.active_machine()?)?;
            self.count_lost_writes()
        });
        if lost_writes.is_err() {
            self.lock_observations().current_event.write_ack_times.push(Instant::now());
        }
        let cost = EventCost {
            lost_writes: *lost_writes.as_ref().unwrap_or(&0),
            machine_resets: count_resets() - resets_before,
            command_failed: result.is_err(),
            ..self.lock_observations().current_event.compute_cost()
        };
        let recovery = lost_writes.map(drop).with_context(|| format!("after {event}: {cost}"));
        Ok((cost, recovery))
    }

    pub(super) fn wait_for_recovery(&self) -> Result<()> {
        self.cluster.wait_for_health()?;
        let count = || self.lock_observations().current_event.write_ack_times.len();
        let target = count() + WRITES_AFTER_RECOVERY;
        let wait =
            Wait::new("acknowledged writes", RECOVERY_TIMEOUT).with_interval(REQUEST_INTERVAL);
        wait.try_until(|| count() >= target)?;
        let has_single_sender = || {
            self.lock_observations()
                .current_event
                .has_single_heartbeat_sender(WRITES_AFTER_RECOVERY)
        };
        Wait::new("a single active machine", RECOVERY_TIMEOUT).try_until(has_single_sender)?;
        let has_health_sample =
            || !self.lock_observations().current_event.health_samples.is_empty();
        if self.cluster.setup.samples_status {
            Wait::new("a readable status", RECOVERY_TIMEOUT).try_until(has_health_sample)?;
        }
        // Check the health again, because the first check may have seen a status from before the
        // event.
        self.cluster.wait_for_health()
    }

    fn active_machine(&self) -> Result<&'a Machine> {
        let sender = self
            .lock_observations()
            .current_event
            .heartbeats
            .last()
            .map(|(_, instance)| instance.host);
        let mut servers = self.cluster.servers.iter().copied();
        servers
            .find(|s| sender == Some(s.witness_network_address().into()))
            .context("no heartbeat arrives")
    }

    fn count_lost_writes(&self) -> Result<usize> {
        let expected = self.lock_observations().acknowledged_ids.clone();
        let stored = Wait::new("the list of writes", RECOVERY_TIMEOUT)
            .try_until(|| self.direct_client(self.active_machine()?).read_stored_write_ids())?;
        let lost = &expected - &stored;
        self.lock_observations().acknowledged_ids.retain(|id| !lost.contains(id));
        Ok(lost.len())
    }

    fn send_writes(&self) {
        let (service, addresses) =
            (self.cluster.setup.service, self.cluster.addresses_for_clients());
        let mut clients: Vec<_> =
            addresses.into_iter().map(|a| ServiceClient::new(service, a)).collect();
        let mut resolver = self.cluster.setup.is_routed.then(Resolver::default);
        let mut write = |client: &mut ServiceClient, id| {
            if let Some(resolver) = &mut resolver {
                client.set_address(resolver.resolve()?);
            }
            client.write(id)
        };
        let mut id = 0;
        self.repeat_until_stopped(REQUEST_INTERVAL, || {
            id += 1;
            if write(&mut clients[0], id).is_ok() {
                let mut observations = self.lock_observations();
                observations.acknowledged_ids.insert(id);
                let gap = observations.current_event.write_ack_times.last().map(Instant::elapsed);
                if let Some(gap) = gap.filter(|gap| *gap > MAX_WRITE_GAP) {
                    log_with_time(&format!("a gap of {} ms ends", gap.as_millis()));
                }
                observations.current_event.write_ack_times.push(Instant::now());
            } else {
                self.lock_observations().current_event.failed_requests += 1;
                clients.rotate_left(1);
            }
        });
    }

    fn receive_heartbeats(&self, sink: &UdpSocket) {
        let mut buffer = [0; 256];
        self.repeat_until_stopped(Duration::ZERO, || {
            let Ok((length, sender)) = sink.recv_from(&mut buffer) else { return };
            let text = String::from_utf8_lossy(&buffer[..length]);
            let Some(id) = text.split_whitespace().last() else { return };
            self.record_heartbeat(ServiceInstance { host: sender.ip(), id: id.to_owned() });
        });
    }

    fn record_heartbeat(&self, instance: ServiceInstance) {
        self.lock_observations().current_event.heartbeats.push((Instant::now(), instance));
    }

    fn sample_status(&self) {
        let mut servers = self.cluster.servers.clone();
        self.repeat_until_stopped(STATUS_SAMPLE_INTERVAL, || {
            servers.rotate_left(1);
            let json = servers[0].run_shell("timeout 1 tierce status -o json 2>/dev/null || true");
            if let Ok(status) = serde_json::from_str::<StatusView>(&json.unwrap_or_default()) {
                if status.health == Health::Critical {
                    log_with_time(&format!("{}: {}", servers[0].name, status.summary));
                }
                self.lock_observations()
                    .current_event
                    .health_samples
                    .push((Instant::now(), status.health));
            }
        });
    }

    fn repeat_until_stopped(&self, interval: Duration, mut step: impl FnMut()) {
        while !self.should_stop.load(Ordering::Relaxed) {
            step();
            sleep(interval);
        }
    }

    fn direct_client(&self, server: &Machine) -> ServiceClient {
        ServiceClient::new(self.cluster.setup.service, server.witness_network_address())
    }

    fn lock_observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().expect("no observer has panicked")
    }
}
