//! The primary dies during an update. The client reads back whether the update was applied.

use std::net::SocketAddr;

use tierce_dns::{DnsTerm, PreparedUpdate};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::servers::{NameServerProcess, ServerKind};
use crate::common::{query_addresses, query_fence, site_address, test_deadline};

#[derive(Clone, Copy, PartialEq, Eq)]
enum CrashPoint {
    /// The update has not reached the server.
    BeforeUpdate,
    /// The server has applied the update, and its response is lost.
    AfterUpdate,
}

/// Proxies connections to `upstream`. When the first update reaches `crash_point`, the relay closes
/// the client's connection and signals the returned receiver.
async fn spawn_relay(
    upstream: SocketAddr,
    crash_point: CrashPoint,
) -> (SocketAddr, oneshot::Receiver<()>) {
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = relay.local_addr().unwrap();
    let (reached_tx, reached_rx) = oneshot::channel();
    let mut reached_tx = Some(reached_tx);
    tokio::spawn(async move {
        loop {
            let (client, _) = relay.accept().await.unwrap();
            // While the server is down, the client's connection is simply closed.
            if let Ok(server) = TcpStream::connect(upstream).await {
                let _ =
                    forward_until_crash_point(client, server, crash_point, &mut reached_tx).await;
            }
        }
    });
    (addr, reached_rx)
}

async fn forward_until_crash_point(
    mut client: TcpStream,
    mut server: TcpStream,
    crash_point: CrashPoint,
    reached_tx: &mut Option<oneshot::Sender<()>>,
) -> std::io::Result<()> {
    loop {
        let request = read_frame(&mut client).await?;
        let is_update = (request[4] >> 3) & 0x0f == 5;
        if is_update && crash_point == CrashPoint::BeforeUpdate && reached_tx.is_some() {
            break;
        }
        server.write_all(&request).await?;
        let response = read_frame(&mut server).await?;
        if is_update && reached_tx.is_some() {
            break;
        }
        client.write_all(&response).await?;
    }
    if let Some(reached_tx) = reached_tx.take() {
        drop(client);
        let _ = reached_tx.send(());
        // Block the relay until the server has been killed, so that no retry reaches it before
        // then.
        let _ = server.read_u8().await;
    }
    Ok(())
}

/// The result includes the two-byte length prefix.
async fn read_frame(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut message = vec![0; usize::from(length) + 2];
    message[..2].copy_from_slice(&length.to_be_bytes());
    stream.read_exact(&mut message[2..]).await?;
    Ok(message)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_completes_after_bind_is_killed_midway() {
    for (crash_point, read_back) in
        [(CrashPoint::AfterUpdate, true), (CrashPoint::BeforeUpdate, false)]
    {
        let Some(mut bind) = NameServerProcess::start(ServerKind::Bind).await else { return };
        bind.signed_update(1, 4).apply(test_deadline()).await.unwrap();
        let (relay_addr, crash_point_reached) = spawn_relay(bind.addr, crash_point).await;
        let mut update = bind.signed_update(0, 5);
        update.server = relay_addr;
        let update_task = tokio::spawn(async move { update.apply(test_deadline()).await });
        crash_point_reached.await.unwrap();
        bind.kill();
        bind.spawn_and_wait().await;
        let applied = update_task.await.unwrap().unwrap();
        assert_eq!(applied.confirmed_by_read_back, read_back, "{applied:?}");
        assert!(applied.attempts > 1, "{applied:?}");
        assert_eq!(query_fence(bind.addr).await.unwrap().term, DnsTerm(5));
        assert_eq!(query_addresses(bind.addr).await, [site_address(0)]);
    }
}

#[tokio::test]
async fn prepared_write_reconnects_after_server_restart() {
    for kind in ServerKind::ALL {
        let Some(mut server) = NameServerProcess::start(kind).await else { continue };
        let mut prepared = PreparedUpdate::new(server.site_settings(0)).unwrap();
        assert_eq!(prepared.connect_and_read_fence(test_deadline()).await.unwrap(), None);
        server.kill();
        server.spawn_and_wait().await;
        prepared.write(DnsTerm(1), test_deadline()).await.unwrap();
        assert_eq!(query_fence(server.addr).await.unwrap().term, DnsTerm(1), "{kind:?}");
    }
}
