//! Tests the HTTP server with real connections on loopback.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::*;

async fn spawn_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(listener, Vec::new(), |request| async move {
        match &*request.path {
            "/events" => {
                let (parts, events) = mpsc::channel(1);
                tokio::spawn(async move {
                    for part in ["data: 1\n\n", "data: 2\n\n"] {
                        let _ = parts.send(part.to_owned()).await;
                    }
                });
                HttpResponse::event_stream(events)
            }
            "/endless" => HttpResponse::ok("text/plain", vec![b'x'; 64 << 20]),
            path => HttpResponse::plain_text(200, format!("{path} {}", request.query)),
        }
    }));
    address
}

async fn send_request(address: SocketAddr, text: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn request_is_served_during_idle_connection_flood() {
    let address = spawn_server().await;
    let mut silent = Vec::new();
    for _ in 0..5 * MAX_CONNECTIONS {
        silent.push(TcpStream::connect(address).await.unwrap());
    }
    let response = timeout(
        REQUEST_TIMEOUT,
        send_request(address, "GET /a?b HTTP/1.1\r\nHost: localhost\r\n\r\n"),
    )
    .await;
    assert!(response.expect("sooner than the silent ones end").ends_with("\r\n\r\n/a b"));
    let mut ended = 0;
    for stream in &mut silent {
        let gone = timeout(Duration::from_millis(1), stream.read(&mut [0])).await;
        ended += usize::from(gone.is_ok());
    }
    assert!(ended >= 4 * MAX_CONNECTIONS, "only {ended} idle connections were evicted");
}

#[tokio::test]
async fn event_stream_is_chunked_and_terminates() {
    let response =
        send_request(spawn_server().await, "GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("text/event-stream") && !head.contains("Content-Length"), "{head}");
    assert_eq!(body, "9\r\ndata: 1\n\n\r\n9\r\ndata: 2\n\n\r\n0\r\n\r\n");
}

#[tokio::test]
async fn oversized_and_foreign_requests_fail_and_head_omits_body() {
    let address = spawn_server().await;
    let long = "x".repeat(MAX_REQUEST_BYTES - 5);
    assert!(send_request(address, &format!("GET /{long}")).await.starts_with("HTTP/1.1 431 "));
    let response = send_request(address, "GET / HTTP/1.1\r\nHost: evil.example\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 421 "), "{response}");
    let head = send_request(address, "HEAD /a HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    assert!(head.contains("Content-Length: 3\r\n") && head.ends_with("\r\n\r\n"), "{head}");
}

#[tokio::test]
async fn idle_and_stalled_clients_are_disconnected() {
    let address = spawn_server().await;
    let mut stalled = TcpStream::connect(address).await.unwrap();
    stalled.write_all(b"GET /endless HTTP/1.1\r\n\r\n").await.unwrap();
    let mut silent = TcpStream::connect(address).await.unwrap();
    let ended = timeout(REQUEST_TIMEOUT * 3, silent.read(&mut [0])).await;
    assert_eq!(ended.expect("the idle connection is closed").unwrap(), 0);
    sleep(RESPONSE_TIMEOUT).await;
    let mut received = Vec::new();
    let _ = stalled.read_to_end(&mut received).await;
    assert!(received.len() < 64 << 20, "the stalled client received the whole body");
}

#[tokio::test]
async fn a_stream_outlives_the_deadline_only_while_its_client_reads() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (report, mut closed) = mpsc::unbounded_channel();
    tokio::spawn(serve(listener, Vec::new(), move |request| {
        let (report, (sender, events)) = (report.clone(), mpsc::channel(1));
        tokio::spawn(async move {
            while sender.send("x".repeat(1 << 20)).await.is_ok() {
                sleep(ACCEPT_RETRY_DELAY).await;
            }
            report.send(request.path)
        });
        std::future::ready(HttpResponse::event_stream(events))
    }));
    let mut reader = TcpStream::connect(address).await.unwrap();
    reader.write_all(b"GET /reader HTTP/1.1\r\n\r\n").await.unwrap();
    tokio::spawn(async move { tokio::io::copy(&mut reader, &mut tokio::io::sink()).await });
    let mut stalled = TcpStream::connect(address).await.unwrap();
    stalled.write_all(b"GET /stalled HTTP/1.1\r\n\r\n").await.unwrap();
    assert_eq!(timeout(RESPONSE_TIMEOUT * 3, closed.recv()).await.unwrap().unwrap(), "/stalled");
    assert!(timeout(REQUEST_TIMEOUT, closed.recv()).await.is_err());
}

#[tokio::test]
async fn only_well_formed_get_and_head_are_served() {
    let address = spawn_server().await;
    for (request, code) in [
        ("GET /a HTTP/1.0\r\n\r\n", "200"),
        ("HEAD / HTTP/1.1\n\n", "200"),
        ("POST / HTTP/1.1\r\n\r\n", "405"),
        ("GET http://localhost/ HTTP/1.1\r\n\r\n", "400"),
        ("GET / HTTP/1.1\r\nhOst: localhost\r\nHost: evil\r\n\r\n", "400"),
        ("SSH-2.0\r\n\r\n", "400"),
    ] {
        assert_eq!(send_request(address, request).await.split(' ').nth(1), Some(code), "{request}");
    }
}

#[tokio::test]
async fn blocked_handler_holds_neither_caller_thread_nor_port() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (report, mut threads) = mpsc::unbounded_channel();
    let server = tokio::spawn(serve(listener, Vec::new(), move |_| {
        report.send(std::thread::current()).unwrap();
        std::thread::park_timeout(RESPONSE_TIMEOUT);
        std::future::ready(HttpResponse::not_found())
    }));
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let thread = threads.recv().await.unwrap();
    assert_ne!(thread.id(), std::thread::current().id());
    server.abort();
    server.await.unwrap_err();
    TcpListener::bind(address).await.unwrap();
    thread.unpark();
}
