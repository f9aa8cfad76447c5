//! Follows a transfer's reports across restarts of the daemon.
use std::time::Duration;

use tokio::time::Instant;

use super::{Client, ClientError, TransferEvent, TransferEvents};
use crate::TransferId;

/// The reports of one transfer, with automatic reconnection.
#[derive(Debug)]
pub struct Reports {
    client: Client,
    id: TransferId,
    /// How long the daemon may be unreachable.
    return_timeout: Duration,
    stream: Option<TransferEvents>,
    /// Set from the loss of a stream until the next report.
    away: Option<Outage>,
}

/// When the connection was lost, and the next retry delay.
#[derive(Debug)]
struct Outage {
    since: Instant,
    pause: Duration,
}

impl Reports {
    pub(super) fn new(client: Client, id: TransferId, return_timeout: Duration) -> Self {
        Self { client, id, return_timeout, stream: None, away: None }
    }

    /// Also retries the first connection, for a daemon that is already unreachable.
    pub(super) fn tolerating_initial_outage(self) -> Self {
        // The first attempt is immediate.
        Self { away: Some(Outage { since: Instant::now(), pause: Duration::ZERO }), ..self }
    }

    /// Returns the next report. Returns `None` once for each lost connection, and the next call then reconnects. If the
    /// future is dropped, the next call starts its waits again.
    ///
    /// # Errors
    /// [`ClientError::Gone`] if the daemon does not come back in time, or any other [`ClientError`].
    pub async fn next(&mut self) -> Result<Option<TransferEvent>, ClientError> {
        loop {
            let Some(stream) = &mut self.stream else {
                self.connect().await?;
                continue;
            };
            match stream.next().await {
                Ok(Some(event)) => {
                    self.away = None;
                    return Ok(Some(event));
                }
                Ok(None) => {}
                Err(error) if error.is_passing() => {}
                Err(error) => return Err(error),
            }
            self.stream = None;
            if self.away.is_none() {
                self.away = Some(Outage { since: Instant::now(), pause: PAUSE_MIN });
                return Ok(None);
            }
        }
    }

    /// Makes one connection attempt. The backoff grows until a report arrives, so that a daemon that accepts and then
    /// hangs up is not retried in a tight loop.
    async fn connect(&mut self) -> Result<(), ClientError> {
        if let Some(away) = &mut self.away {
            if away.since.elapsed() >= self.return_timeout {
                return Err(ClientError::Gone { seconds: self.return_timeout.as_secs_f64() });
            }
            tokio::time::sleep(away.pause).await;
            away.pause = (away.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        }
        match self.client.follow_transfer(self.id).await {
            Ok(stream) => self.stream = Some(stream),
            Err(error) if self.away.is_some() && error.is_passing() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
