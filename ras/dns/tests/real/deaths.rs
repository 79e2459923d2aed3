//! The primary dies during an update. The client reads back whether the update was applied.

use std::net::SocketAddr;

use tierce_dns::{DnsTerm, Prepared};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::servers::{Kind, NameServer};
use crate::common::{address_of, addresses_at, fence_at, soon};

/// When the first update meets its end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moment {
    /// It has not reached the server.
    Before,
    /// The server has carried it out, and its answer is lost.
    After,
}

/// Stands between client and server, and tells when the first update is at `moment`; connections
/// that have an update in hand are cut then.
async fn relay(upstream: SocketAddr, moment: Moment) -> (SocketAddr, oneshot::Receiver<()>) {
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = relay.local_addr().unwrap();
    let (tell, told) = oneshot::channel();
    let mut tell = Some(tell);
    tokio::spawn(async move {
        loop {
            let (client, _) = relay.accept().await.unwrap();
            // The server may be down: the client sees its connection end.
            if let Ok(server) = TcpStream::connect(upstream).await {
                let _ = pass(client, server, moment, &mut tell).await;
            }
        }
    });
    (addr, told)
}

async fn pass(
    mut client: TcpStream,
    mut server: TcpStream,
    moment: Moment,
    tell: &mut Option<oneshot::Sender<()>>,
) -> std::io::Result<()> {
    loop {
        let request = message(&mut client).await?;
        let is_update = (request[4] >> 3) & 0x0f == 5;
        if is_update && moment == Moment::Before && tell.is_some() {
            break;
        }
        server.write_all(&request).await?;
        let answer = message(&mut server).await?;
        if is_update && tell.is_some() {
            break;
        }
        client.write_all(&answer).await?;
    }
    if let Some(tell) = tell.take() {
        drop(client);
        let _ = tell.send(());
        // No second attempt may reach the server before it is killed.
        let _ = server.read_u8().await;
    }
    Ok(())
}

/// One message with its length in front.
async fn message(from: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let length = from.read_u16().await?;
    let mut message = vec![0; usize::from(length) + 2];
    message[..2].copy_from_slice(&length.to_be_bytes());
    from.read_exact(&mut message[2..]).await?;
    Ok(message)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_bind_is_killed_in_the_middle_of_an_update_the_fence_tells_what_became_of_it() {
    for (moment, read_back) in [(Moment::After, true), (Moment::Before, false)] {
        let Some(mut bind) = NameServer::start(Kind::Bind).await else { return };
        bind.claim(1, 4).apply(soon()).await.unwrap();
        let (front, in_hand) = relay(bind.addr, moment).await;
        let mut update = bind.claim(0, 5);
        update.server = front;
        let writing = tokio::spawn(async move { update.apply(soon()).await });
        in_hand.await.unwrap();
        bind.kill();
        bind.run().await;
        let applied = writing.await.unwrap().unwrap();
        assert_eq!(applied.read_back, read_back, "{applied:?}");
        assert!(applied.attempts > 1, "{applied:?}");
        assert_eq!(fence_at(bind.addr).await.unwrap().term, DnsTerm(5));
        assert_eq!(addresses_at(bind.addr).await, [address_of(0)]);
    }
}

#[tokio::test]
async fn a_prepared_connection_that_the_server_closed_is_opened_again_within_the_call() {
    for kind in Kind::ALL {
        let Some(mut server) = NameServer::start(kind).await else { continue };
        let mut prepared = Prepared::new(server.settings(0)).unwrap();
        assert_eq!(prepared.connect(soon()).await.unwrap(), None);
        server.kill();
        server.run().await;
        prepared.write(DnsTerm(1), soon()).await.unwrap();
        assert_eq!(fence_at(server.addr).await.unwrap().term, DnsTerm(1), "{kind:?}");
    }
}
