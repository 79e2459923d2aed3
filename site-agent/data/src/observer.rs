//! The two sockets of an observer. It outlives the agent, because the guard needs its connection.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use tierce_driver_protocol::{Action, Failure, MAX_MESSAGE_BYTES, Request};
use tierce_rpc::{Connection, Listener, Server, ServerLimits};
use tierce_sys::program::is_replaced;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::data::StoreHealth;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::helper::Helper;
use crate::worker::Worker;

/// The observer ends if it gets no request for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a primary, whose demotion may come a whole lease after the agent's death.
const PRIMARY_IDLE_TIMEOUT: Duration = Duration::from_hours(1);

const LIMITS: ServerLimits = ServerLimits {
    max_connections: 64,
    max_request_bytes: MAX_MESSAGE_BYTES,
    request_timeout: IDLE_TIMEOUT,
    reply_timeout: IDLE_TIMEOUT,
};

pub(crate) async fn serve_worker(worker: Rc<Worker>, listener: Listener) -> Result<()> {
    let (server, mut requests) = (Server::new(listener, LIMITS)?, JoinSet::new());
    let mut last_request_at = Instant::now();
    loop {
        let accepted = timeout(IDLE_TIMEOUT, server.accept()).await;
        while requests.try_join_next().is_some() {}
        if let Ok(connection) = accepted {
            last_request_at = Instant::now();
            requests.spawn_local(handle_connection(Rc::clone(&worker), connection));
        } else if requests.is_empty()
            && (!worker.may_be_primary.get() || last_request_at.elapsed() > PRIMARY_IDLE_TIMEOUT)
        {
            return Ok(());
        }
    }
}

/// A client that hangs up cancels its action.
async fn handle_connection(worker: Rc<Worker>, mut connection: Connection) -> Option<()> {
    let request: Request = connection.receive().await.ok()?;
    let is_outdated = if request.is_poll && request.action == Action::Observe {
        // An upgrade waits while the server is busy, because a successor could not connect.
        let is_dispensable =
            !matches!(worker.last_health.get(), StoreHealth::Busy | StoreHealth::Stuck);
        request.store != worker.spec || is_dispensable && is_replaced(std::process::id())
    } else {
        (&request.store.driver, &request.store.params) != (&worker.spec.driver, &worker.spec.params)
    };
    let reply = if is_outdated {
        Err(Failure::Outdated)
    } else {
        connection.run_until_closed(worker.execute(&request)).await?
    };
    connection.send(reply).await.ok()
}

pub(crate) async fn serve_helper(helper: Helper, listener: Listener) -> Result<()> {
    let server = Server::new(listener, LIMITS)?;
    let adopter = helper.clone();
    // A failure costs only the order at shutdown, and the next start reports it.
    spawn_blocking(move || adopter.adopt_unit());
    let answer = |mut connection: Connection| async move {
        let request: Request = connection.receive().await.ok()?;
        connection.send(spawn_blocking(move || helper.execute(&request)).await.ok()?).await.ok()
    };
    server.serve(|connection| answer.clone()(connection)).await;
    Ok(())
}
