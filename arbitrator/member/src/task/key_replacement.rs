//! Replaces a site's signing key after the removal of a node that knew it (Y1).

use std::time::Duration;

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::member::Input;
use tokio::time::{sleep, timeout};

use super::MemberHandle;

const JOURNAL_TIMEOUT: Duration = Duration::from_secs(10);
const JOURNAL_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl MemberHandle {
    /// Writes a new key to the journal, and then enters it into the ledger. `removal_version` is
    /// the version of the key list that has removed the node. It is safe to repeat the call.
    pub async fn replace_signing_key(&self, removal_version: u64) -> CommandOutcome {
        // Without a majority, each restart would add another unused key to the journal.
        let caught_up = self.execute_command(Command::Read).await;
        if !matches!(caught_up, CommandOutcome::Done { .. }) {
            return caught_up;
        }
        let signing = async {
            let key = self.signing_key.create_replacement(removal_version).ok()?;
            self.try_send_core_input(Input::SigningKeyCreated).ok()?;
            loop {
                let signed = self.inspect(move |m, _| m.sign_key_replacement(key, removal_version));
                if let Some(signed) = signed.await? {
                    return Some(signed);
                }
                sleep(JOURNAL_POLL_INTERVAL).await;
            }
        };
        let Ok(Some(signed)) = timeout(JOURNAL_TIMEOUT, signing).await else {
            return CommandOutcome::Unknown { reason: "the new key is not stored".to_owned() };
        };
        self.execute_command(Command::Signed { statements: vec![signed], note: String::new() })
            .await
    }
}
