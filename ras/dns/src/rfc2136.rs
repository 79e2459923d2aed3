//! The two steps of a fenced update at a name server that takes dynamic updates (RFC 2136).

use hickory_proto::op::{Message, ResponseCode};
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::{FenceRecord, Swap};
use crate::message::{fence_set, read_fence, without_fence};
use crate::refusal::{After, after_update, explain};
use crate::settings::{NameServer, Names, Settings};
use crate::transport::{Failed, Stream};

#[derive(Debug)]
pub(crate) struct Session {
    server: NameServer,
    /// Taken out for each exchange, and put back after the answer. So a cancelled call leaves no
    /// connection with half an answer in it.
    stream: Option<Stream>,
    /// The update for the fence record of the last read.
    message: Option<Message>,
}

impl Session {
    pub(crate) fn new(server: NameServer) -> Self {
        Self { server, stream: None, message: None }
    }

    pub(crate) async fn read(
        &mut self,
        settings: &Settings,
        names: &Names,
        until: Instant,
    ) -> Result<Option<FenceRecord>, Failed> {
        let mut stream = self.take_stream(until).await.map_err(Failed::Answer)?;
        let found = read_fence(&mut stream, names, until).await?;
        self.stream = Some(stream);
        self.message = Some(without_fence(settings, names, found.as_ref()));
        Ok(found.map(|found| found.record))
    }

    /// Writes the name if its fence record is still that of the last read.
    pub(crate) async fn swap(
        &mut self,
        settings: &Settings,
        names: &Names,
        fence: &FenceRecord,
        until: Instant,
    ) -> Result<Swap, DnsError> {
        let Some(mut message) = self.message.take() else { return Ok(Swap::RaceLost) };
        let mut stream = self.take_stream(until).await?;
        message.add_authority(fence_set(names, settings.ttl, fence));
        let swap = match stream.exchange(message, until).await.map_err(after_update) {
            Ok(answer) => match answer.response_code {
                ResponseCode::NoError => Swap::Written,
                ResponseCode::NXRRSet | ResponseCode::YXRRSet => Swap::RaceLost,
                code => return Err(explain(&mut stream, names, code, until).await),
            },
            Err(After::Doubt) => return Ok(Swap::AnswerLost),
            Err(After::Refused(code)) => return Err(explain(&mut stream, names, code, until).await),
            Err(After::Error(error)) => return Err(error),
        };
        self.stream = Some(stream);
        Ok(swap)
    }

    async fn take_stream(&mut self, until: Instant) -> Result<Stream, DnsError> {
        match self.stream.take().filter(Stream::is_open) {
            Some(stream) => Ok(stream),
            None => Stream::open(self.server.address, self.server.tsig.clone(), until).await,
        }
    }
}
