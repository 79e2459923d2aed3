//! The requests that concern this agent's process.

use tierce_api::control::Done;
use tierce_remedy::{Tierce, remedy};
use tokio::sync::oneshot;

use super::{Answer, Client, busy};
use crate::control::answer::{self, Failure, code, error};
use crate::format::ms;
use crate::shared::LoopRequest;

impl Client<'_> {
    pub(super) async fn dump(&self, reason: String) -> Answer {
        let dir = self.shared.config().data.join("dumps");
        let copied = self.off_thread(move || tierce_trace::dump(&reason, &dir)).await?;
        match copied {
            Ok(path) => Ok(Done {
                text: path.display().to_string(),
                term: None,
                index: None,
                took_ms: ms(self.begun.elapsed()),
            }),
            Err(e) => Err(Failure::from(error(
                code::ERROR,
                e.to_string(),
                "the recording goes on",
                remedy!("the agent's log"),
                remedy!("read the ring itself: {}", Tierce::Trace),
            ))),
        }
    }

    pub(super) async fn reload(&self) -> Answer {
        let (reply, result) = oneshot::channel();
        if self.shared.requests.try_send(LoopRequest::Reload(reply)).is_err() {
            return Err(busy());
        }
        match result.await {
            Ok(Ok(text)) => {
                self.await_stray_reports().await;
                let took_ms = ms(self.begun.elapsed());
                Ok(Done { text, term: None, index: None, took_ms })
            }
            Ok(Err(why)) => Err(Failure::from(error(
                code::CONFIG,
                why.to_string(),
                "the old configuration stays in force",
                Tierce::ConfigCheck,
                remedy!("correct the file, then reload"),
            ))),
            Err(_) => Err(answer::ended()),
        }
    }

    pub(super) async fn stop(&self, release: bool) -> Answer {
        let (reply, begun) = oneshot::channel();
        if self.shared.requests.try_send(LoopRequest::Stop { release, reply }).is_err() {
            return Err(busy());
        }
        begun.await.map_err(|_| answer::ended())?;
        let text = if self.shared.config().root_ticket().is_some() {
            "the agent ends; the agent of the initramfs keeps the root ticket".to_owned()
        } else if release {
            "the agent gives its tickets up and ends".to_owned()
        } else {
            "the agent ends; what runs is stopped by the guard when the lease ends".to_owned()
        };
        Ok(Done { text, term: None, index: None, took_ms: ms(self.begun.elapsed()) })
    }
}
