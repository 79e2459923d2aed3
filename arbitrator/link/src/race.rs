//! Runs connection attempts concurrently, so that a dead address does not hide a working one.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

/// Starts the attempts `stagger` apart. Returns the first success with its index and cancels the
/// rest, or returns all errors in the order of the attempts. Each attempt needs its own timeout.
pub(crate) async fn first_success<T, E, F>(
    attempts: Vec<F>,
    stagger: Duration,
) -> Result<(usize, T), Vec<E>>
where
    T: Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let mut running = JoinSet::new();
    for (index, attempt) in attempts.into_iter().enumerate() {
        let delay = stagger * index as u32;
        running.spawn(async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            (index, attempt.await)
        });
    }
    let mut errors = BTreeMap::new();
    while let Some(Ok((index, result))) = running.join_next().await {
        match result {
            Ok(value) => return Ok((index, value)),
            Err(error) => {
                errors.insert(index, error);
            }
        }
    }
    Err(errors.into_values().collect())
}
