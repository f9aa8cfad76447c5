//! Follows the reports of a transfer or an order, across restarts of the daemon and past its limits. If the daemon has
//! no room for another stream of events, the job is polled.
use std::sync::Arc;
use std::time::Duration;

use super::events::Messages;
use super::retries::Retries;
use super::{Client, ClientError, TransferEvent};
use crate::{Document, Order, Problem, TransferId, paths};

/// The reports of one transfer, with automatic reconnection.
#[derive(Debug)]
pub struct Reports(Follower);

impl Reports {
    pub(super) fn new(client: &Client, id: TransferId, return_timeout: Duration) -> Self {
        Self(Follower::new(client, paths::transfer(id), return_timeout))
    }

    /// Also waits for a daemon that is unreachable from the start. It suits a transfer that is known to exist.
    #[must_use]
    pub fn tolerating_initial_outage(self) -> Self {
        Self(Follower { is_known: true, ..self.0 })
    }

    /// Returns the next report. Returns `None` once for each lost connection, and the next call then reconnects. If the
    /// future is dropped, the next call starts its waits again.
    ///
    /// # Errors
    /// [`ClientError::Gone`] if the daemon does not come back in time, or any other [`ClientError`].
    pub async fn next(&mut self) -> Result<Option<TransferEvent>, ClientError> {
        Ok(self.0.next().await?.map(TransferEvent::new))
    }
}

/// The reports of one order, with automatic reconnection. The last report has a final state.
#[derive(Debug)]
pub struct OrderReports(Follower);

impl OrderReports {
    pub(super) fn new(client: &Client, id: u64, return_timeout: Duration) -> Self {
        Self(Follower::new(client, paths::order(id), return_timeout))
    }

    /// As [`Reports::tolerating_initial_outage`].
    #[must_use]
    pub fn tolerating_initial_outage(self) -> Self {
        Self(Follower { is_known: true, ..self.0 })
    }

    /// As [`Reports::next`].
    ///
    /// # Errors
    /// As [`Reports::next`].
    pub async fn next(&mut self) -> Result<Option<Order>, ClientError> {
        self.0.next().await
    }
}

#[derive(Debug)]
struct Follower {
    client: Client,
    /// The route of the job.
    path: String,
    source: Source,
    retries: Retries,
    /// The job is known to exist at this daemon.
    is_known: bool,
}

#[derive(Debug)]
enum Source {
    Closed,
    Stream(Messages),
    /// The daemon has refused a stream. `pause` precedes the next request.
    Polling {
        refusal: Box<Problem>,
        pause: Duration,
    },
}

impl Follower {
    fn new(client: &Client, path: String, return_timeout: Duration) -> Self {
        let client = Client { return_timeout: None, ..client.clone() };
        Self { client, path, source: Source::Closed, retries: Retries::new(return_timeout), is_known: false }
    }

    async fn next<T: Document>(&mut self) -> Result<Option<T>, ClientError> {
        loop {
            self.retries.wait().await;
            let was_away = self.retries.is_away();
            match self.read().await {
                Ok(Some(report)) => {
                    self.is_known = true;
                    self.retries.handle_answer();
                    return Ok(Some(report));
                }
                Ok(None) => self.retries.handle_loss()?,
                // A user who names a job at a stopped or unusable daemon wants to learn that immediately.
                Err(error) if !self.is_known && !error.is_overload() => return Err(error),
                Err(error) => self.retries.handle_error(error)?,
            }
            if self.retries.is_away() {
                self.source = Source::Closed;
                if !was_away {
                    return Ok(None);
                }
            }
        }
    }

    /// Makes one attempt to get a report. Returns `None` if the daemon has closed the stream.
    async fn read<T: Document>(&mut self) -> Result<Option<T>, ClientError> {
        loop {
            match &mut self.source {
                Source::Closed => {
                    self.source = match self.client.open_events(&format!("{}/events", self.path)).await {
                        Ok(body) => Source::Stream(Messages::new(body)),
                        Err(ClientError::Refused(refusal)) if refusal.kind == Problem::REFUSED => {
                            Source::Polling { refusal, pause: Duration::ZERO }
                        }
                        Err(error) => return Err(error),
                    }
                }
                Source::Stream(messages) => return messages.next_report().await,
                Source::Polling { refusal, pause } => {
                    tokio::time::sleep(*pause).await;
                    *pause = (*pause * 2).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
                    let client = self.client.clone().reporting_partial_roster(Arc::default());
                    let report = client.document(&self.path).await?;
                    // An order would seem to end once the members that a non-voter knows have finished.
                    if client.has_partial_roster() {
                        return Err(ClientError::Refused(refusal.clone()));
                    }
                    return Ok(Some(report));
                }
            }
        }
    }
}

/// The interval grows, so that a short job ends promptly and many long ones cost the daemon little.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
