//! Asks the tenant's arbitrator whether this node's ring may continue with exactly half of the
//! site's votes.

use std::future::pending;

use tierce_link::Name;
use tierce_link::pki::KEY_FILE;
use tierce_link::resolver::Resolver;
use tierce_link::verdict::{VERDICT_GRANT_DURATION, Verdict, VerdictClient};
use tierce_ring::{Input, QuorumReason, RingId, Time, View};
use tierce_store::secret;
use tierce_sys::clock::boottime;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::limits::ARBITRATOR_RETRY_DELAY;
use crate::settings::ArbitratorSettings;

/// Handle to the task that requests verdicts. Dropping it stops the task.
#[derive(Debug)]
pub(crate) struct ArbitratorClient {
    /// The current ring, if it has exactly half of the votes and so needs the arbitrator's verdict.
    tied_ring: watch::Sender<Option<RingId>>,
    granted_verdict_rx: mpsc::Receiver<Input>,
}

impl ArbitratorClient {
    /// Without settings, the client never yields a verdict. Must be called inside a tokio runtime.
    pub(crate) fn new(settings: Option<ArbitratorSettings>) -> Self {
        let (tied_ring, ring_rx) = watch::channel(None);
        let (verdict_tx, verdicts) = mpsc::channel(1);
        if let Some(settings) = settings {
            tokio::spawn(request_verdicts_while_tied(settings, ring_rx, verdict_tx));
        }
        Self { tied_ring, granted_verdict_rx: verdicts }
    }

    /// Makes the background task request verdicts if the quorum of `view` depends on the
    /// arbitrator, and pauses the requests otherwise.
    pub(crate) fn request_verdicts_if_tied(&self, view: &View) {
        let needs_verdict = matches!(
            view.quorum.reason,
            QuorumReason::NeedsArbitrator | QuorumReason::Arbitrator(_)
        );
        let ring = needs_verdict.then_some(view.ring);
        self.tied_ring.send_if_modified(|tied_ring| std::mem::replace(tied_ring, ring) != ring);
    }

    /// Waits until the arbitrator next grants or renews its vote, and returns that vote as an input
    /// for the ring's state machine. Denials are not reported.
    pub(crate) async fn next_granted_verdict(&mut self) -> Input {
        match self.granted_verdict_rx.recv().await {
            Some(verdict) => verdict,
            None => pending().await,
        }
    }
}

async fn request_verdicts_while_tied(
    settings: ArbitratorSettings,
    mut tied_ring: watch::Receiver<Option<RingId>>,
    verdict_tx: mpsc::Sender<Input>,
) {
    let open = || {
        let name = Name::new(&settings.name).map_err(|e| e.to_string())?;
        let addresses = settings.addresses.clone();
        secret::check_permissions(&settings.pki_dir.join(KEY_FILE)).map_err(|e| e.to_string())?;
        VerdictClient::new(&settings.pki_dir, name, addresses).map_err(|e| e.to_string())
    };
    // The fault that splits the site may also cut the resolver off.
    for address in &settings.addresses {
        Resolver::global().cached_targets(address);
    }
    let (mut cached_client, mut current_lease, mut is_failing) = (None, None, false);
    loop {
        let ring = *tied_ring.borrow_and_update();
        let Some(ring) = ring else {
            match tied_ring.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        };
        let (sent_at, name) = (boottime(), ring.to_string());
        let is_renewal = || {
            current_lease
                .is_some_and(|(leased_ring, until)| leased_ring == ring && boottime() < until)
        };
        let verdict = match cached_client.take().map_or_else(&open, Ok) {
            Ok(mut client) => {
                let verdict =
                    client.request_verdict(&name, is_renewal).await.map_err(|e| e.to_string());
                // The client is dropped after a failure, so that the next attempt reloads the
                // certificate, which may have been renewed.
                cached_client = Some(client).filter(|_| verdict.is_ok());
                verdict
            }
            Err(reason) => Err(reason),
        };
        let delay = match &verdict {
            Ok(Verdict::Granted(_)) => VERDICT_GRANT_DURATION / 3,
            Ok(Verdict::Denied(time)) => *time.min(&(VERDICT_GRANT_DURATION / 3)),
            Err(reason) => {
                if !is_failing {
                    tracing::warn!(
                        reason = %reason,
                        "only half of the site is reachable, and the arbitrator does not answer \
                         to break the tie"
                    );
                }
                ARBITRATOR_RETRY_DELAY
            }
        };
        is_failing = verdict.is_err();
        if let Some(until) = verdict.ok().and_then(|verdict| verdict.valid_until(sent_at)) {
            current_lease = Some((ring, until));
            let until = Time::from_nanos(u64::try_from(until.as_nanos()).unwrap_or(u64::MAX));
            if verdict_tx.send(Input::ArbitratorVote { ring, expires_at: until }).await.is_err() {
                return;
            }
        }
        tokio::select! {
            changed = tied_ring.changed() => if changed.is_err() { return },
            () = sleep(delay) => {}
        }
    }
}
