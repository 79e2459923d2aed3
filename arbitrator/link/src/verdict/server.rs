//! One question, one answer, then the connection ends.

use std::sync::Mutex;
use std::time::Instant;

use tokio::time::timeout;

use super::{Question, TieBreaker};
use crate::error::Refusal;
use crate::identity::Identity;
use crate::limits::{MAX_VERDICT_MESSAGE_BYTES, VERDICT_TIMEOUT};
use crate::sync::lock;

/// Serves one connection of a site whose certificate the handshake has checked.
pub(crate) async fn serve(
    conn: quinn::Connection,
    site: &Identity,
    tie_breaker: &Mutex<TieBreaker>,
) {
    let answered = timeout(VERDICT_TIMEOUT, answer(&conn, site, tie_breaker)).await;
    if let Ok(Some(())) = answered {
        // The client closes when it has the answer.
        let _ = timeout(VERDICT_TIMEOUT, conn.closed()).await;
    }
    conn.close(Refusal::Garbage.code(), b"a connection for a verdict carries one question");
}

async fn answer(
    conn: &quinn::Connection,
    site: &Identity,
    tie_breaker: &Mutex<TieBreaker>,
) -> Option<()> {
    let (mut send, mut recv) = conn.accept_bi().await.ok()?;
    let question = recv.read_to_end(MAX_VERDICT_MESSAGE_BYTES).await.ok()?;
    let question: Question = postcard::from_bytes(&question).ok()?;
    let verdict = lock(tie_breaker).decide(Instant::now(), site, &question);
    send.write_all(&postcard::to_stdvec(&verdict).ok()?).await.ok()?;
    send.finish().ok()
}
