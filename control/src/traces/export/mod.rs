//! Sends the queued spans to the collector, with OTLP/HTTP's rules for retries, throttling and partial success
//! (<https://opentelemetry.io/docs/specs/otlp/>). Spans that wait count as blocked work, and lost ones as failed work.
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_outcome::CauseKind;
use dwcp_resilience::Backoff;
use hyper::StatusCode;
use serde_json::Value;

use super::Traces;
use crate::node::Node;
use crate::util::http_post::{Accepted, UnexpectedStatus, post_json};
use crate::util::{printable, ticks};
use crate::work::{Obstacle, Work, WorkLog};

/// Runs until the process ends.
pub(crate) async fn run(node: Arc<Node>, traces: Arc<Traces>) {
    let mut exporter = Exporter::new(traces, node.node_id.clone(), node.work.clone());
    loop {
        ticks::until_next(INTERVAL).await;
        if !node.settings().config.tracing.enabled {
            exporter.discard();
            continue;
        }
        let endpoint = node.settings().config.tracing.endpoint.0.clone();
        exporter.export(endpoint.expose(), Instant::now()).await;
    }
}

/// Has at most one request in progress. Later spans wait in the queue meanwhile.
struct Exporter {
    traces: Arc<Traces>,
    node_id: String,
    work: WorkLog,
    retry: Option<Retry>,
    /// The log has a line about a problem, and no request has fully succeeded since then.
    has_warned: bool,
}

/// The spans of one request.
struct Batch {
    request: Value,
    first_attempt: Instant,
    backoff: Backoff,
}

/// A batch that waits for its next attempt.
struct Retry {
    batch: Batch,
    due: Instant,
    /// The pause does not apply to another collector.
    endpoint: String,
    _obstacle: Obstacle,
}

impl Exporter {
    fn new(traces: Arc<Traces>, node_id: String, work: WorkLog) -> Self {
        Self { traces, node_id, work, retry: None, has_warned: false }
    }

    /// Drops the spans that have not been sent.
    fn discard(&mut self) {
        self.retry = None;
        drop(self.traces.take_request(&self.node_id));
    }

    /// Sends one request, if one is due.
    async fn export(&mut self, endpoint: &str, now: Instant) {
        let untraced = self.traces.take_overflow();
        if untraced > 0 {
            self.report_loss(CauseKind::Busy, &format!("the queue was full for {untraced} transfers"));
        }
        // The previous obstacle stays until this attempt has ended, so that the blocked work has no gap.
        let (batch, _obstacle) = match self.retry.take() {
            Some(retry) if now < retry.due && retry.endpoint == endpoint => {
                self.retry = Some(retry);
                return;
            }
            Some(Retry { batch, _obstacle: obstacle, .. }) => (batch, Some(obstacle)),
            None => {
                let Some(request) = self.traces.take_request(&self.node_id) else { return };
                (Batch { request, first_attempt: now, backoff: Backoff::new(&BACKOFF) }, None)
            }
        };
        let started = Instant::now();
        match post_json(endpoint, &batch.request, TIMEOUT).await {
            Ok(response) => self.handle_accepted(response).await,
            Err(error) => self.handle_error(batch, endpoint, &error, now + started.elapsed()),
        }
    }

    /// The request is never repeated now, even if the collector has rejected some of its spans.
    async fn handle_accepted(&mut self, mut response: Accepted) {
        let body = response.json(TIMEOUT).await.unwrap_or_default();
        let partial = field(&body, "partialSuccess", "partial_success");
        let rejected = field(partial, "rejectedSpans", "rejected_spans");
        // Protobuf's JSON mapping writes a 64-bit integer as a string, but also allows a number.
        let rejected = rejected.as_u64().or_else(|| rejected.as_str()?.parse().ok()).unwrap_or(0);
        let message = response.redact(field(partial, "errorMessage", "error_message").as_str().unwrap_or(""));
        let message: String = printable(&message).take(MESSAGE_CHARS_MAX).collect();
        if rejected > 0 {
            let reason = if message.is_empty() { "it gave no reason" } else { &message };
            self.report_loss(
                CauseKind::Forbidden,
                &format!("the collector rejected {rejected} spans: {reason}"),
            );
        } else if !message.is_empty() {
            self.warn("the collector accepts traces with a warning", &message);
        } else {
            self.has_warned = false;
        }
    }

    fn handle_error(&mut self, mut batch: Batch, endpoint: &str, error: &anyhow::Error, now: Instant) {
        let reason = format!("{error:#}");
        // Without a status, the collector was unreachable or has closed the connection, and a retry is due.
        let refusal = error.downcast_ref::<UnexpectedStatus>();
        if refusal.is_some_and(|refusal| !RETRYABLE.contains(&refusal.status)) {
            return self.report_loss(CauseKind::Forbidden, &reason);
        }
        let requested = refusal.and_then(|refusal| refusal.retry_after).unwrap_or_default();
        let due = now + with_jitter(batch.backoff.next_pause()).max(requested.min(RETRY_PERIOD));
        if now >= batch.first_attempt + RETRY_PERIOD {
            let minutes = RETRY_PERIOD.as_secs() / 60;
            return self.report_loss(CauseKind::Unreachable, &format!("{reason}, for {minutes} minutes"));
        }
        if batch.backoff.tries() == 1 {
            let next = "check monitoring.tracing_endpoint";
            tracing::warn!(component = "control", error = reason, next, "cannot export traces; retrying");
        }
        let trouble = Work::Traces.trouble(CauseKind::Unreachable, format!("cannot export traces: {reason}"));
        self.retry =
            Some(Retry { batch, due, endpoint: endpoint.to_owned(), _obstacle: self.work.block(trouble) });
    }

    fn report_loss(&mut self, cause: CauseKind, reason: &str) {
        self.warn("traces are lost; check monitoring.tracing_endpoint and the collector", reason);
        self.work.fail(Work::Traces.trouble(cause, format!("cannot export traces: {reason}")));
    }

    /// Logs only the first problem of a series, because every transfer would repeat it.
    fn warn(&mut self, summary: &str, error: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(component = "control", error, "{summary}");
        }
    }
}

/// OTLP prescribes the first spelling, but Protobuf's JSON encoders can also write the second.
fn field<'a>(object: &'a Value, camel_case: &str, snake_case: &str) -> &'a Value {
    object.get(camel_case).unwrap_or(&object[snake_case])
}

/// Adds up to a quarter, so that the nodes of a fleet do not all return to a collector at once.
fn with_jitter(pause: Duration) -> Duration {
    let random = RandomState::new().hash_one(()) as u8;
    pause + pause * u32::from(random) / 1024
}

/// OTLP/HTTP forbids a retry after any other status.
const RETRYABLE: [StatusCode; 4] = [
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::BAD_GATEWAY,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];
const BACKOFF: [Duration; 5] = [
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(6),
    Duration::from_secs(12),
    Duration::from_secs(24),
];
/// How long a batch is retried, and the longest `Retry-After` that is honoured.
const RETRY_PERIOD: Duration = Duration::from_secs(3600);
const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(10);
const MESSAGE_CHARS_MAX: usize = 300;

#[cfg(test)]
mod tests;
