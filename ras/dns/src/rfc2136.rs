//! The read and the compare-and-set of a fenced update, for a name server with dynamic updates (RFC
//! 2136).

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::{CompareAndSwapOutcome, FenceRecord};
use crate::message::{
    ObservedFence, add_prerequisite, build_fence_template, build_test_update,
    build_update_template, fence_txt_record, read_fence, read_records, send_query,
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
    update_class: TrafficClass,
    /// The next update message, still without its new fence record. Its prerequisite is the fence
    /// record from the last read.
    update_template: Option<Message>,
}

impl Rfc2136Updater {
    pub(crate) fn new(server: NameServer) -> Self {
        Self { server, connection: None, update_class: TrafficClass::Update, update_template: None }
    }

    pub(crate) async fn read_fence_and_build_update(
        &mut self,
        settings: &Settings,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<Option<FenceRecord>, ExchangeError> {
        let mut stream = self
            .take_or_open_connection(self.update_class, deadline)
            .await
            .map_err(ExchangeError::Failed)?;
        let observed = read_fence(&mut stream, names, deadline).await?;
        self.connection = Some(stream);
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
            .take_or_open_connection(self.update_class, deadline)
            .await
            .map_err(ExchangeError::Failed)?;
        let observed = read_fence(&mut stream, names, deadline).await?;
        self.connection = Some(stream);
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
        let mut stream = self.take_or_open_connection(self.update_class, deadline).await?;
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
                    self.update_class = TrafficClass::Retry;
                    return Ok(CompareAndSwapOutcome::ResponseLost);
                }
                Err(UpdateFailure::Refused(code)) => {
                    return Err(diagnose_refusal(&mut stream, names, code, deadline).await);
                }
                Err(UpdateFailure::Diagnosed(error)) => return Err(error),
            };
        self.connection = Some(stream);
        Ok(outcome)
    }

    pub(crate) async fn read_records(
        &mut self,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<ServedRecords, ExchangeError> {
        let mut stream = self
            .take_or_open_connection(TrafficClass::Check, deadline)
            .await
            .map_err(ExchangeError::Failed)?;
        let served = read_records(&mut stream, names, deadline).await?;
        self.connection = Some(stream);
        Ok(served)
    }

    pub(crate) async fn test_write(
        &mut self,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<(), DnsError> {
        let mut stream = self.take_or_open_connection(TrafficClass::Check, deadline).await?;
        send_test_update(&mut stream, names, build_test_update(names), deadline).await?;
        require_no_cname(&mut stream, names, deadline).await
    }

    async fn take_or_open_connection(
        &mut self,
        class: TrafficClass,
        deadline: Instant,
    ) -> Result<DnsConnection, DnsError> {
        match self.connection.take().filter(|stream| stream.is_reusable_for(class)) {
            Some(stream) => Ok(stream),
            None => {
                DnsConnection::connect(
                    self.server.address,
                    self.server.tsig_key.clone(),
                    class,
                    deadline,
                )
                .await
            }
        }
    }
}

/// Sends a message from `build_test_update`. Returns false if a prerequisite has found a record
/// that it forbids.
pub(crate) async fn send_test_update(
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
        ResponseCode::YXRRSet => Ok(false),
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
