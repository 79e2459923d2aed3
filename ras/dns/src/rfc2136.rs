//! The read and the compare-and-set of a fenced update, for a name server with dynamic updates (RFC
//! 2136).

use hickory_proto::op::{Message, ResponseCode};
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::{CompareAndSwapOutcome, FenceRecord};
use crate::message::{build_update_template, fence_txt_record, read_fence};
use crate::refusal::{UpdateFailure, classify_update_failure, diagnose_refusal};
use crate::settings::{NameServer, Settings, ValidatedNames};
use crate::transport::{DnsConnection, ExchangeError};

#[derive(Debug)]
pub(crate) struct Rfc2136Updater {
    server: NameServer,
    /// The connection is taken out for each exchange, and put back after the response. A cancelled
    /// call thus drops it, so that a half-read response cannot confuse the next call.
    connection: Option<DnsConnection>,
    /// The next update message, still without its new fence record. Its prerequisite is the fence
    /// record from the last read.
    update_template: Option<Message>,
}

impl Rfc2136Updater {
    pub(crate) fn new(server: NameServer) -> Self {
        Self { server, connection: None, update_template: None }
    }

    pub(crate) async fn read_fence_and_build_update(
        &mut self,
        settings: &Settings,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<Option<FenceRecord>, ExchangeError> {
        let mut stream =
            self.take_or_open_connection(deadline).await.map_err(ExchangeError::Failed)?;
        let observed = read_fence(&mut stream, names, deadline).await?;
        self.connection = Some(stream);
        self.update_template = Some(build_update_template(settings, names, observed.as_ref()));
        Ok(observed.map(|observed| observed.parsed))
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
        let mut stream = self.take_or_open_connection(deadline).await?;
        message.add_authority(fence_txt_record(names, settings.ttl, fence));
        let outcome = match stream
            .exchange(message, deadline)
            .await
            .map_err(classify_update_failure)
        {
            Ok(response) => match response.response_code {
                ResponseCode::NoError => CompareAndSwapOutcome::Written,
                ResponseCode::NXRRSet | ResponseCode::YXRRSet => CompareAndSwapOutcome::RaceLost,
                code => return Err(diagnose_refusal(&mut stream, names, code, deadline).await),
            },
            Err(UpdateFailure::OutcomeUnknown) => return Ok(CompareAndSwapOutcome::ResponseLost),
            Err(UpdateFailure::Refused(code)) => {
                return Err(diagnose_refusal(&mut stream, names, code, deadline).await);
            }
            Err(UpdateFailure::Diagnosed(error)) => return Err(error),
        };
        self.connection = Some(stream);
        Ok(outcome)
    }

    async fn take_or_open_connection(
        &mut self,
        deadline: Instant,
    ) -> Result<DnsConnection, DnsError> {
        match self.connection.take().filter(DnsConnection::is_reusable) {
            Some(stream) => Ok(stream),
            None => {
                DnsConnection::connect(self.server.address, self.server.tsig_key.clone(), deadline)
                    .await
            }
        }
    }
}
