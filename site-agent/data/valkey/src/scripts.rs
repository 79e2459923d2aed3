//! Handles a client's script that blocks the server.

use std::time::Duration;

use tierce_driver_api::Result;
use tokio::time::Instant;

use crate::Valkey;
use crate::session::Session;

/// A blocked standby reads no stream and has no position, so it cannot take over.
const MAX_STANDBY_BLOCK_TIME: Duration = Duration::from_secs(10);

pub(crate) const SCRIPT_WARNING: &str = "a script blocks it; type SCRIPT KILL or FUNCTION KILL. \
    If it has written, wait, or give up unreplicated writes with SHUTDOWN NOSAVE";

impl Valkey {
    /// Call this at each poll that a script has refused. The first began at `blocked_since`.
    pub(crate) async fn kill_script_at_standby(&self, blocked_since: Instant) -> Result<()> {
        if blocked_since.elapsed() < MAX_STANDBY_BLOCK_TIME {
            return Ok(());
        }
        let kept = self.session.lock().await.clone();
        let session = if let Some(session) = kept {
            session
        } else {
            let password = self.password().await?;
            Session::connect(&self.settings.local_address(), Some(&password)).await?
        };
        if session.is_replica().await? && session.kill_script().await {
            self.notices.push("ended a script that had blocked this standby".to_owned());
        }
        Ok(())
    }
}
