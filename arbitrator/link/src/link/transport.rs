//! The QUIC configuration: small windows, no 0-RTT, and one stream in each direction.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{EndpointConfig, IdleTimeout, Runtime as _, TokioRuntime, TransportConfig, VarInt};
use socket2::{Domain, Protocol, Socket, Type};

use super::congestion::DatagramsFirstFactory;
use super::rate_limited_socket::RateLimitedSocket;
use super::source::SourceSelector;
use crate::counters::Counters;
use crate::error::LinkError;
use crate::limits::{
    CONNECTION_RECEIVE_WINDOW, DATAGRAM_BUFFER_BYTES, MAX_OPEN_HANDSHAKES, PRE_ACCEPT_BUFFER_BYTES,
    PRE_ACCEPT_BUFFER_TOTAL_BYTES, QUIC_IDLE_TIMEOUT, QuicLinkSettings, SEND_WINDOW,
    SOCKET_BUFFER_BYTES, STREAM_RECEIVE_WINDOW,
};

pub(super) fn transport_config(
    settings: &QuicLinkSettings,
    is_dialler: bool,
) -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .max_concurrent_uni_streams(VarInt::from_u32(1))
        // The accepting side allows one bidirectional stream, for request protocols such as join.
        // On a member connection that stream is never read, so a peer can fill at most one receive
        // window with it.
        .max_concurrent_bidi_streams(VarInt::from_u32(u32::from(!is_dialler)))
        .stream_receive_window(VarInt::from_u32(STREAM_RECEIVE_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_RECEIVE_WINDOW))
        .send_window(SEND_WINDOW)
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES)
        .initial_rtt(settings.initial_rtt)
        .congestion_controller_factory(Arc::new(DatagramsFirstFactory))
        .max_idle_timeout(IdleTimeout::try_from(QUIC_IDLE_TIMEOUT).ok());
    Arc::new(config)
}

pub(super) fn server_config(
    tls: rustls::ServerConfig,
    settings: &QuicLinkSettings,
) -> Result<quinn::ServerConfig, LinkError> {
    let crypto = QuicServerConfig::try_from(tls).map_err(|e| LinkError::Tls(e.to_string()))?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    config
        .transport_config(transport_config(settings, false))
        // A NAT may give the dialler another port or address at any time (S5).
        .migration(true)
        .max_incoming(MAX_OPEN_HANDSHAKES)
        .incoming_buffer_size(PRE_ACCEPT_BUFFER_BYTES)
        .incoming_buffer_size_total(PRE_ACCEPT_BUFFER_TOTAL_BYTES);
    Ok(config)
}

pub(super) fn client_config(
    tls: rustls::ClientConfig,
    transport: Arc<TransportConfig>,
) -> Result<quinn::ClientConfig, LinkError> {
    let crypto = QuicClientConfig::try_from(tls).map_err(|e| LinkError::Tls(e.to_string()))?;
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    config.transport_config(transport);
    Ok(config)
}

/// A wildcard IPv6 address also accepts IPv4.
pub(super) fn bind_endpoint(
    addr: SocketAddr,
    server: quinn::ServerConfig,
    counters: Arc<Counters>,
    source_selector: Arc<Mutex<SourceSelector>>,
) -> Result<quinn::Endpoint, LinkError> {
    let open = || {
        let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
        if addr.is_ipv6() {
            socket.set_only_v6(!addr.ip().is_unspecified())?;
        }
        // Best effort: the kernel caps the sizes, and smaller buffers still work.
        let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
        socket.bind(&addr.into())?;
        let runtime = Arc::new(TokioRuntime);
        let socket = Arc::new(RateLimitedSocket::new(
            runtime.wrap_udp_socket(socket.into())?,
            counters,
            source_selector,
        ));
        let (config, server) = (EndpointConfig::default(), Some(server));
        quinn::Endpoint::new_with_abstract_socket(config, server, socket, runtime)
    };
    open().map_err(|source| LinkError::Bind { addr, source })
}
