//! Decides whether and when a request is repeated for a job that is already running. A failure to observe a job says
//! nothing about the job itself.
use std::time::Duration;

use tokio::time::Instant;

use super::ClientError;
use crate::Problem;

/// The failures since the last answer.
#[derive(Debug)]
pub(super) struct Retries {
    /// How long the daemon may be unreachable.
    return_timeout: Duration,
    away_since: Option<Instant>,
    pause: Duration,
}

impl Retries {
    pub(super) fn new(return_timeout: Duration) -> Self {
        Self { return_timeout, away_since: None, pause: Duration::ZERO }
    }

    pub(super) fn is_away(&self) -> bool {
        self.away_since.is_some()
    }

    pub(super) fn handle_answer(&mut self) {
        *self = Self::new(self.return_timeout);
    }

    /// Fails if the request must not be repeated.
    pub(super) fn handle_error(&mut self, error: ClientError) -> Result<(), ClientError> {
        if error.is_rate_limited() {
            // The daemon is there, and serves all its clients in time if each asks less often.
            self.away_since = None;
            self.pause = (self.pause * 2).clamp(LIMITED_PAUSE_MIN, LIMITED_PAUSE_MAX);
            return Ok(());
        }
        // A restarted daemon knows the cluster's jobs only once it has caught up.
        let is_behind = matches!(&error, ClientError::Refused(problem)
            if [Problem::UNKNOWN_ORDER, Problem::UNKNOWN_DATASET].contains(&problem.kind.as_str()));
        if error.is_passing() || is_behind && self.is_away() { self.handle_loss() } else { Err(error) }
    }

    /// Fails if the daemon has been away for too long. The pause grows until an answer arrives, so that a daemon that
    /// accepts and then hangs up is not retried in a tight loop.
    pub(super) fn handle_loss(&mut self) -> Result<(), ClientError> {
        if self.away_since.get_or_insert_with(Instant::now).elapsed() >= self.return_timeout {
            return Err(ClientError::Gone { seconds: self.return_timeout.as_secs_f64() });
        }
        self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        Ok(())
    }

    /// Waits until the next request is due.
    pub(super) async fn wait(&self) {
        if !self.pause.is_zero() {
            tokio::time::sleep(self.pause).await;
        }
    }
}

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const LIMITED_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The default rate limit then has room for a node's 1,000 unfinished transfers.
const LIMITED_PAUSE_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(kind: &str, status: u16) -> ClientError {
        ClientError::Refused(Box::new(Problem::new(kind, "", status, "")))
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_outage_has_a_time_limit() {
        let mut retries = Retries::new(Duration::from_secs(30));
        for _ in 0..100 {
            retries.handle_error(problem(Problem::RATE_LIMITED, 429)).unwrap();
            retries.wait().await;
        }
        assert!(retries.handle_error(problem(Problem::UNKNOWN_ORDER, 404)).is_err());
        retries.handle_loss().unwrap();
        retries.handle_error(problem(Problem::UNKNOWN_ORDER, 404)).unwrap();
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert!(matches!(retries.handle_error(problem("about:blank", 503)), Err(ClientError::Gone { .. })));
    }
}
