//! Tests of both clients against a real server, including each limit.

#![expect(clippy::disallowed_methods, reason = "only tests")]

use std::assert_matches;
use std::io::Write as _;
use std::ops::ControlFlow;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::{
    CallError, Client, FrameError, FrameReader, Server, ServerLimits, blocking, call, protocol,
};

const SHORT_TIMEOUT: Duration = Duration::from_millis(30);
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
const SINGLE_CLIENT_LIMITS: ServerLimits = ServerLimits {
    max_connections: 1,
    max_request_bytes: 32,
    request_timeout: LONG_TIMEOUT,
    reply_timeout: LONG_TIMEOUT,
};

#[derive(Debug, Serialize, Deserialize)]
struct Double(u8);

#[derive(Debug, Serialize, Deserialize)]
enum Refusal {
    Overflow,
    Busy,
}

protocol! {
    enum Request: error = Refusal, max_reply_bytes = 32;
    Double => u8,
}

fn temp_socket_path() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("rpc.sock");
    (directory, path)
}

fn spawn_doubling_server(server: Server) {
    tokio::spawn(server.serve(|mut connection| async move {
        while let Ok(Request::Double(call)) = connection.receive().await {
            let double = |Double(n)| async move { n.checked_mul(2).ok_or(Refusal::Overflow) };
            let _ = connection.respond(call, double).await;
        }
    }));
}

#[tokio::test]
async fn bind_replaces_stale_socket_and_serves_async_and_blocking_clients() {
    let (_directory, path) = temp_socket_path();
    drop(Server::bind(&path, SINGLE_CLIENT_LIMITS).unwrap());
    assert_matches!(call(&path, Double(1), LONG_TIMEOUT).await, Err(CallError::NotSent(_)));
    spawn_doubling_server(Server::bind(&path, SINGLE_CLIENT_LIMITS).unwrap());
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(call(&path, Double(2), Duration::MAX).await.unwrap(), 4);
    let result =
        tokio::task::spawn_blocking(move || blocking::call(&path, Double(200), LONG_TIMEOUT));
    assert_matches!(result.await.unwrap(), Err(CallError::Refused(Refusal::Overflow)));
}

#[tokio::test]
async fn a_client_beyond_the_limit_waits_or_is_refused() {
    let (_directory, path) = temp_socket_path();
    spawn_doubling_server(Server::bind(&path, SINGLE_CLIENT_LIMITS).unwrap());
    let first = Client::connect(&path).await.unwrap();
    assert!(call(&path, Double(1), SHORT_TIMEOUT).await.unwrap_err().is_timeout());
    drop(first);
    assert_eq!(call(&path, Double(1), LONG_TIMEOUT).await.unwrap(), 2);

    let busy = Err::<(), _>(Refusal::Busy);
    spawn_doubling_server(
        Server::bind(&path, SINGLE_CLIENT_LIMITS).unwrap().with_busy_reply(&busy).unwrap(),
    );
    let _first = Client::connect(&path).await.unwrap();
    let mut second = FrameReader::new(tokio::net::UnixStream::connect(&path).await.unwrap());
    assert_eq!(second.read(32).await.unwrap().as_bytes(), b"{\"Err\":\"Busy\"}\n");
}

#[tokio::test]
async fn a_request_is_bounded_in_size_and_time() {
    let (_directory, path) = temp_socket_path();
    let server = Server::bind(
        &path,
        ServerLimits { request_timeout: SHORT_TIMEOUT, ..SINGLE_CLIENT_LIMITS },
    )
    .unwrap();
    let receive = async |bytes: &[u8], keep_open: bool| {
        let mut stream = UnixStream::connect(&path).unwrap();
        stream.write_all(bytes).unwrap();
        let _open = keep_open.then_some(stream);
        server.accept().await.receive::<Request>().await.unwrap_err()
    };
    assert_matches!(receive(&[b' '; 32], true).await, FrameError::TooLong(32));
    assert_matches!(receive(b"{", true).await, FrameError::TimedOut);
    assert_matches!(receive(b"{\"Double\":1}", false).await, FrameError::Truncated);
    assert_matches!(receive(b"\xff\n", true).await, FrameError::Malformed(_));
    assert_matches!(receive(b"", false).await, FrameError::Closed);
}

#[tokio::test]
async fn progress_precedes_the_result_and_a_hang_up_ends_the_handler() {
    let (_directory, path) = temp_socket_path();
    let server = Server::bind(&path, SINGLE_CLIENT_LIMITS).unwrap();
    let mut client = FrameReader::new(tokio::net::UnixStream::connect(&path).await.unwrap());
    let mut connection = server.accept().await;
    let sent = connection.respond_with_progress(|progress| async move {
        progress.send(1).await.unwrap();
        2
    });
    sent.await.unwrap();
    for expected in [1, 2] {
        assert_eq!(client.read(8).await.unwrap().decode::<u8>().unwrap(), expected);
    }
    drop(client);
    assert!(connection.respond_with_progress(|_| std::future::pending::<u8>()).await.is_err());
}

#[test]
fn a_timeout_loses_no_part_of_a_reply() {
    let (_directory, path) = temp_socket_path();
    let listener = UnixListener::bind(&path).unwrap();
    let mut client = blocking::Client::connect(&path, LONG_TIMEOUT).unwrap();
    let mut server = listener.accept().unwrap().0;
    server.write_all(b"{\"Ok\":1}\n{\"O").unwrap();
    assert_eq!(client.receive::<Double>(LONG_TIMEOUT).unwrap(), ControlFlow::Break(1));
    assert!(client.receive::<Double>(SHORT_TIMEOUT).unwrap_err().is_timeout());
    server.write_all(b"k\":2}\n").unwrap();
    assert_eq!(client.receive::<Double>(LONG_TIMEOUT).unwrap(), ControlFlow::Break(2));
    drop(server);
    assert_matches!(
        client.receive::<Double>(LONG_TIMEOUT),
        Err(CallError::NoReply(FrameError::Closed))
    );
}
