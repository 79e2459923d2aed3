//! Handles requests to the agent process itself: dump the flight recorder, reload, restart, stop.

use tierce_api::control::{ChangeRecord, CommandSuccess, RestartMode};
use tierce_remedy::{Tierce, remedy};
use tokio::sync::oneshot;

use super::{HandlerResult, RequestContext, busy_error};
use crate::control::response::{self, RequestError, error_view, exit_code};
use crate::format::saturating_millis;
use crate::shared::MainLoopRequest;

impl RequestContext<'_> {
    pub(super) async fn dump_flight_recorder(&self, reason: String) -> HandlerResult {
        let dir = self.shared.config().data.join("dumps");
        let dumped = self.run_blocking(move || tierce_trace::dump(&reason, &dir)).await?;
        match dumped {
            Ok(path) => Ok(CommandSuccess {
                text: path.display().to_string(),
                term: None,
                index: None,
                took_ms: saturating_millis(self.started_at.elapsed()),
            }),
            Err(e) => Err(RequestError::from(error_view(
                exit_code::ERROR,
                e.to_string(),
                "the recording goes on",
                remedy!("the agent's log"),
                remedy!("read the flight recorder directly: {}", Tierce::Trace),
            ))),
        }
    }

    pub(super) async fn reload_config(&self) -> HandlerResult {
        let (reply, result) = oneshot::channel();
        let request = MainLoopRequest::ReloadConfig(self.caller.clone(), reply);
        if self.shared.main_loop_requests.try_send(request).is_err() {
            return Err(busy_error());
        }
        match result.await {
            Ok(Ok(text)) => {
                self.wait_for_stray_resource_reports().await;
                let took_ms = saturating_millis(self.started_at.elapsed());
                Ok(CommandSuccess { text, term: None, index: None, took_ms })
            }
            Ok(Err(cause)) => Err(RequestError::from(error_view(
                exit_code::CONFIG,
                cause.to_string(),
                if matches!(cause, crate::backend::ReloadError::EndpointsNotApplied(_)) {
                    "the rest of the file was reloaded"
                } else {
                    "the old configuration stays in force"
                },
                Tierce::ConfigCheck,
                remedy!("correct the file, then reload"),
            ))),
            Err(_) => Err(response::member_stopped_error()),
        }
    }

    pub(super) async fn record_change(&self, record: ChangeRecord) -> HandlerResult {
        if !crate::trail::commit(self.shared, record).await {
            return Err(busy_error());
        }
        Ok(CommandSuccess { text: "recorded".to_owned(), term: None, index: None, took_ms: 0 })
    }

    pub(super) async fn restart_agent(&self, mode: RestartMode) -> HandlerResult {
        let agent = &**self.shared;
        crate::control::restart::handle_request(
            &agent.config(),
            &agent.config_path,
            Some(agent),
            mode,
        )
        .await
    }

    pub(super) async fn stop_agent(&self, release: bool) -> HandlerResult {
        let (reply, acknowledged) = oneshot::channel();
        if self
            .shared
            .main_loop_requests
            .try_send(MainLoopRequest::Shutdown { release_tickets: release, reply })
            .is_err()
        {
            return Err(busy_error());
        }
        acknowledged.await.map_err(|_| response::member_stopped_error())?;
        let text = if self.shared.config().root_ticket().is_some() {
            "the agent is stopping; the agent of the initramfs keeps the root ticket".to_owned()
        } else if release {
            "the agent is releasing its tickets and stopping".to_owned()
        } else {
            "the agent is stopping; the guard stops running services when the lease ends".to_owned()
        };
        Ok(CommandSuccess {
            text,
            term: None,
            index: None,
            took_ms: saturating_millis(self.started_at.elapsed()),
        })
    }
}
