//! The read and the compare-and-set of a fenced update, for a name server with dynamic updates (RFC
//! 2136).

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::{CompareAndSwapOutcome, FenceRecord};
use crate::limits::{INITIAL_READ_BACK_DELAY, MAX_READ_BACK_DELAY};
use crate::message::{
    ObservedFence, add_fence_prerequisite, add_prerequisite, build_fence_template,
    build_test_update, build_update_template, fence_txt_record, read_fence, read_records,
    send_query,
};
use crate::pool::TrafficClass;
use crate::propagation::ServedRecords;
use crate::refusal::{UpdateFailure, classify_update_failure, diagnose_refusal};
use crate::settings::{NameServer, Settings, ValidatedNames};
use crate::transport::{DnsConnection, ExchangeError};

#[derive(Debug)]
pub(crate) struct Rfc2136Updater {
    server: NameServer,
    /// Keeps the connection open between calls.
    connection: Option<DnsConnection>,
    /// The fence record of an update whose response was lost. Updates count as retries until a
    /// read finds that record, or another update gets its answer.
    unconfirmed_fence: Option<FenceRecord>,
    /// The next update message, still without its new fence record. Its prerequisite is the fence
    /// record from the last read.
    update_template: Option<Message>,
}

impl Rfc2136Updater {
    pub(crate) fn new(server: NameServer) -> Self {
        Self { server, connection: None, unconfirmed_fence: None, update_template: None }
    }

    pub(crate) async fn read_fence_and_build_update(
        &mut self,
        settings: &Settings,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<Option<FenceRecord>, ExchangeError> {
        let mut stream = self
            .take_or_open_connection(self.update_class(), names, deadline)
            .await
            .map_err(ExchangeError::Failed)?;
        let observed = read_fence(&mut stream, names, deadline).await?;
        self.unconfirmed_fence.take_if(|fence| observed.parsed.as_ref() == Some(fence));
        self.keep_connection(stream);
        self.update_template = Some(build_update_template(settings, names, &observed));
        Ok(observed.parsed)
    }

    /// Makes the next `compare_and_swap` replace only the fence record.
    pub(crate) async fn read_fence_and_build_replacement(
        &mut self,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<ObservedFence, ExchangeError> {
        let mut stream = self
            .take_or_open_connection(self.update_class(), names, deadline)
            .await
            .map_err(ExchangeError::Failed)?;
        let observed = read_fence(&mut stream, names, deadline).await?;
        self.unconfirmed_fence.take_if(|fence| observed.parsed.as_ref() == Some(fence));
        self.keep_connection(stream);
        self.update_template = Some(build_fence_template(names, &observed, observed.ttl()));
        Ok(observed)
    }

    /// Writes `fence` and the addresses, provided that the server's fence record is unchanged since
    /// the last read.
    pub(crate) async fn compare_and_swap(
        &mut self,
        settings: &Settings,
        names: &ValidatedNames,
        fence: &FenceRecord,
        deadline: Instant,
    ) -> Result<CompareAndSwapOutcome, DnsError> {
        let Some(mut message) = self.update_template.take() else {
            return Ok(CompareAndSwapOutcome::RaceLost);
        };
        let mut stream = self.take_or_open_connection(self.update_class(), names, deadline).await?;
        message.add_authority(fence_txt_record(names, settings.ttl, fence));
        let outcome =
            match stream.exchange(message, deadline).await.map_err(classify_update_failure) {
                Ok(response) => match response.response_code {
                    ResponseCode::NoError => CompareAndSwapOutcome::Written,
                    ResponseCode::NXRRSet => CompareAndSwapOutcome::RaceLost,
                    // Either another site has created the fence record, or there is a CNAME.
                    ResponseCode::YXRRSet => {
                        require_no_cname(&mut stream, names, deadline).await?;
                        CompareAndSwapOutcome::RaceLost
                    }
                    code => return Err(diagnose_refusal(&mut stream, names, code, deadline).await),
                },
                Err(UpdateFailure::OutcomeUnknown) => {
                    self.unconfirmed_fence = Some(fence.clone());
                    return Ok(CompareAndSwapOutcome::ResponseLost);
                }
                Err(UpdateFailure::Refused(code)) => {
                    return Err(diagnose_refusal(&mut stream, names, code, deadline).await);
                }
                Err(UpdateFailure::Diagnosed(error)) => return Err(error),
            };
        self.unconfirmed_fence = None;
        self.keep_connection(stream);
        Ok(outcome)
    }

    pub(crate) async fn read_records(
        &mut self,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<ServedRecords, ExchangeError> {
        let mut stream = self
            .take_or_open_connection(TrafficClass::Check, names, deadline)
            .await
            .map_err(ExchangeError::Failed)?;
        let served = read_records(&mut stream, names, deadline).await?;
        self.keep_connection(stream);
        Ok(served)
    }

    pub(crate) async fn test_write(
        &mut self,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<(), DnsError> {
        let mut stream = self.take_or_open_connection(TrafficClass::Check, names, deadline).await?;
        test_fenced_update(&mut stream, names, deadline).await?;
        require_no_cname(&mut stream, names, deadline).await
    }

    fn update_class(&self) -> TrafficClass {
        if self.unconfirmed_fence.is_some() { TrafficClass::Retry } else { TrafficClass::Update }
    }

    /// Leaves a connection for retries as soon as possible, so that another zone can have it.
    fn keep_connection(&mut self, stream: DnsConnection) {
        if !stream.is_for_retries() || self.unconfirmed_fence.is_some() {
            self.connection = Some(stream);
        }
    }

    async fn take_or_open_connection(
        &mut self,
        class: TrafficClass,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<DnsConnection, DnsError> {
        match self.connection.take().filter(|stream| stream.is_reusable_for(class)) {
            Some(stream) => Ok(stream),
            None => {
                DnsConnection::connect(
                    self.server.address,
                    self.server.tsig_key.clone(),
                    class,
                    names.zone.clone(),
                    deadline,
                )
                .await
            }
        }
    }
}

/// Sends an update that changes nothing, with the prerequisite of a real one. A secondary that
/// forwards updates fails that for as long as it lacks the primary's fence record.
pub(crate) async fn test_fenced_update(
    stream: &mut DnsConnection,
    names: &ValidatedNames,
    deadline: Instant,
) -> Result<(), DnsError> {
    let (server, mut delay) = (stream.server_addr(), INITIAL_READ_BACK_DELAY);
    loop {
        let observed = read_fence(stream, names, deadline).await;
        let observed = observed.map_err(|failure| failure.into_query_error(server.into()))?;
        let mut message = build_test_update(names);
        add_fence_prerequisite(&mut message, names, &observed);
        if send_test_update(stream, names, message, deadline).await? {
            return Ok(());
        }
        if delay > MAX_READ_BACK_DELAY || Instant::now() + delay * 2 > deadline {
            return Err(DnsError::StaleSecondary { server });
        }
        tokio::time::sleep(delay).await;
        delay *= 2;
    }
}

/// Sends a message from `build_test_update`. Returns false if a prerequisite has failed.
async fn send_test_update(
    stream: &mut DnsConnection,
    names: &ValidatedNames,
    message: Message,
    deadline: Instant,
) -> Result<bool, DnsError> {
    let code = match stream.exchange(message, deadline).await.map_err(classify_update_failure) {
        Ok(response) => response.response_code,
        Err(UpdateFailure::Refused(code)) => code,
        Err(UpdateFailure::Diagnosed(error)) => return Err(error),
        Err(UpdateFailure::OutcomeUnknown) => {
            return Err(DnsError::NoResponse { server: stream.server_addr().into() });
        }
    };
    match code {
        ResponseCode::NoError => Ok(true),
        ResponseCode::YXRRSet | ResponseCode::NXRRSet => Ok(false),
        code => Err(diagnose_refusal(stream, names, code, deadline).await),
    }
}

/// Fails with `ConflictingRecord` if the service's name or its fence record is a CNAME.
///
/// A wildcard CNAME gives the same answer to a query, but does not hinder an update. A prerequisite
/// tells the two apart, because it ignores wildcards (RFC 2136 section 1.1.3).
pub(crate) async fn require_no_cname(
    stream: &mut DnsConnection,
    names: &ValidatedNames,
    deadline: Instant,
) -> Result<(), DnsError> {
    let server = stream.server_addr().into();
    for name in [&names.service_name, &names.fence_record_name] {
        let response = send_query(stream, name, RecordType::CNAME, deadline).await;
        if response.map_err(|failure| failure.into_query_error(server))?.answers.is_empty() {
            continue;
        }
        let mut message = build_test_update(names);
        add_prerequisite(&mut message, name, RecordType::CNAME, &[]);
        if !send_test_update(stream, names, message, deadline).await? {
            let name = name.to_string();
            return Err(DnsError::ConflictingRecord { name, description: "a CNAME record" });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use hickory_proto::op::OpCode;
    use hickory_proto::rr::Name;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::limits::MAX_UPDATE_CONNECTIONS;
    use crate::{DnsTerm, PreparedUpdate, SiteName};

    const NAMES_PER_ZONE: usize = 2 * MAX_UPDATE_CONNECTIONS;

    /// Answers in order, and has no records. It closes the connection at an update if
    /// `loses_updates` is set, and otherwise stalls at one for `slow.test`.
    async fn serve(mut tcp: TcpStream, loses_updates: Arc<AtomicBool>) -> std::io::Result<()> {
        loop {
            let mut frame = vec![0; tcp.read_u16().await?.into()];
            tcp.read_exact(&mut frame).await?;
            let request = Message::from_vec(&frame).unwrap();
            if request.op_code == OpCode::Update {
                if loses_updates.load(Ordering::Relaxed) {
                    return Ok(());
                }
                if request.queries[0].name().to_string() == "slow.test." {
                    return tcp.read_to_end(&mut frame).await.map(drop);
                }
            }
            let mut response = Message::response(request.id, request.op_code);
            response.metadata.authoritative = true;
            let response = response.to_vec().unwrap();
            let length = u16::try_from(response.len()).unwrap().to_be_bytes();
            tcp.write_all(&[&length[..], &response].concat()).await?;
        }
    }

    /// Each name loses the response to its first update.
    async fn names_in_doubt(server: SocketAddr, zone: &str) -> Vec<PreparedUpdate> {
        let mut names = Vec::new();
        for number in 0..NAMES_PER_ZONE {
            let mut update = PreparedUpdate::new(Settings {
                primary: crate::Primary::Server(NameServer { address: server, tsig_key: None }),
                zone: Name::from_ascii(zone).unwrap(),
                name: Name::from_ascii(format!("n{number}.{zone}")).unwrap(),
                addrs: vec![[192, 0, 2, 1].into()],
                ttl: 1,
                site: SiteName::new("paris").unwrap(),
                verify_servers: Vec::new(),
            })
            .unwrap();
            update.write(DnsTerm(1), far_deadline()).await.unwrap_err();
            names.push(update);
        }
        names
    }

    fn far_deadline() -> Instant {
        Instant::now() + Duration::from_secs(20)
    }

    #[tokio::test]
    async fn retries_avoid_a_slow_zone_on_few_connections_and_then_end() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap();
        let loses_updates = Arc::new(AtomicBool::new(true));
        let flag = Arc::downgrade(&loses_updates);
        let open_connections = || Arc::strong_count(&loses_updates) - 1;
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                tokio::spawn(serve(tcp, flag.upgrade().unwrap()));
            }
        });
        let mut slow = names_in_doubt(server, "slow.test.").await;
        let mut healthy = names_in_doubt(server, "healthy.test.").await;
        loses_updates.store(false, Ordering::Relaxed);

        for update in slow.iter_mut().chain(&mut healthy) {
            update.connect_and_read_fence(far_deadline()).await.unwrap();
        }
        assert!(open_connections() <= MAX_UPDATE_CONNECTIONS, "{}", open_connections());
        let mut stalled = JoinSet::new();
        for mut update in slow {
            stalled.spawn(async move { update.write(DnsTerm(1), far_deadline()).await });
        }
        for update in &mut healthy {
            assert_eq!(update.write(DnsTerm(1), far_deadline()).await.unwrap().attempts, 1);
        }
        stalled.shutdown().await;
        let all_closed = async {
            while open_connections() > 0 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(20), all_closed).await.unwrap();
    }
}
