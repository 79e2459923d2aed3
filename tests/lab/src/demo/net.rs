//! The demo's network services: the relay, the name server and the route collector.
//!
//! The services have their own thread, so that a blocked phase runner cannot delay a datagram.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tierce_bgp::{Asn, IpNet};
use tierce_dns::Name;
use tierce_servers::bgp::{Collector, CollectorConfig, CollectorHandle};
use tierce_servers::dns::EmbeddedNameServer;
use tokio::sync::{broadcast, oneshot};

use super::cluster::{
    DNS_ZONE, DemoError, ROUTE_COLLECTOR_ASN, ROUTE_PREFIX, SERVICE_NAME, SITES, error_context,
};
use super::relay::{MEMBER_COUNT, Relay};
use tierce_output::evidence::timeline::{EventCategory, Timeline};

pub(super) struct NetworkServices {
    pub(super) relay: Relay,
    pub(super) dns_addr: SocketAddr,
    pub(super) route_collector: CollectorHandle,
    _shutdown_tx: oneshot::Sender<()>,
}

impl NetworkServices {
    /// The services stop when the returned value is dropped.
    pub(super) async fn start(
        members: [SocketAddr; MEMBER_COUNT],
        stores: [SocketAddr; 2],
    ) -> Result<Self, DemoError> {
        let (ready_tx, ready_rx) = oneshot::channel();
        let (shutdown_tx, shutdown_rx) = oneshot::channel::<()>();
        let builder = std::thread::Builder::new().name("demo-net".to_owned());
        let thread = builder.spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(e) => {
                    return drop(ready_tx.send(Err(error_context("cannot create a runtime")(e))));
                }
            };
            runtime.block_on(async {
                let parts = spawn_network_services(members, stores).await;
                let services = parts.map(|(relay, dns, collector)| Self {
                    relay,
                    dns_addr: dns,
                    route_collector: collector,
                    _shutdown_tx: shutdown_tx,
                });
                if ready_tx.send(services).is_ok() {
                    let _ = shutdown_rx.await;
                }
            });
        });
        thread.map_err(error_context("cannot spawn a thread"))?;
        ready_rx.await.map_err(error_context("the network thread exited"))?
    }
}

async fn spawn_network_services(
    members: [SocketAddr; MEMBER_COUNT],
    stores: [SocketAddr; 2],
) -> Result<(Relay, SocketAddr, CollectorHandle), DemoError> {
    let relay =
        Relay::start(members, stores).await.map_err(error_context("cannot start the relay"))?;
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let zone = Name::from_ascii(DNS_ZONE).map_err(error_context("invalid DNS zone"))?;
    let name_server = EmbeddedNameServer::bind(any_port, &zone, &[])
        .await
        .map_err(error_context("cannot start the name server"))?;
    let dns = name_server.local_addr();
    tokio::spawn(name_server.serve(std::future::pending()));
    let config = CollectorConfig::loopback(Asn(ROUTE_COLLECTOR_ASN), Duration::from_secs(3));
    let collector =
        Collector::bind(config).await.map_err(error_context("cannot start the route collector"))?;
    Ok((relay, dns, collector.spawn()))
}

/// Logs each change of the service's best route to the timeline.
pub(super) async fn log_route_changes(
    mut events: broadcast::Receiver<tierce_servers::bgp::BestRouteChange>,
    services: [SocketAddr; 2],
    timeline: Timeline,
) {
    let service_prefix: Option<IpNet> = ROUTE_PREFIX.parse().ok();
    loop {
        match events.recv().await {
            Ok(event) if Some(event.prefix) == service_prefix => {
                let text = match event.new_best_route {
                    Some(best) => {
                        let site = services.iter().position(|s| s.ip() == best.next_hop);
                        let site = site.map_or("an unknown next hop", |s| SITES[s]);
                        format!("{ROUTE_PREFIX} goes to {site}, MED {}", best.med.0)
                    }
                    None => format!("{ROUTE_PREFIX} has no route"),
                };
                timeline.log(EventCategory::Bgp, text);
            }
            Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
            Err(broadcast::error::RecvError::Closed) => return,
        }
    }
}

/// Runs the client and the witness on a new thread until the returned sender is dropped.
pub(super) fn start_client_and_witness(
    config: super::client::ClientConfig,
    shared: super::client::SharedObservations,
    timeline: Timeline,
) -> Result<oneshot::Sender<()>, DemoError> {
    let (shutdown_tx, shutdown_rx) = oneshot::channel::<()>();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(error_context("cannot create a runtime"))?;
    let builder = std::thread::Builder::new().name("demo-client".to_owned());
    let thread = builder.spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                result = super::client::run_client_and_witness(
                    config,
                    shared,
                    timeline.clone(),
                ) => {
                    if let Err(e) = result {
                        let text = format!("stopped writing to {SERVICE_NAME}: {e}");
                        timeline.log(EventCategory::Client, text);
                    }
                }
                _ = shutdown_rx => {}
            }
        });
    });
    thread.map_err(error_context("cannot spawn a thread"))?;
    Ok(shutdown_tx)
}
