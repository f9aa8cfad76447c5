//! Turns a sample of the finished transfers into OpenTelemetry traces, in the JSON encoding of OTLP/HTTP. A trace has a
//! span for the transfer, with one child for its time in the queue and one for its time in progress.
pub(crate) mod export;

use std::sync::Mutex;

use dwcp_api::TransferState;
use dwcp_config::Tracing;
use serde_json::{Value, json};

use crate::jobs::JobRecord;
use crate::util::lock;

/// The spans that await export.
#[derive(Debug, Default)]
pub(crate) struct Traces(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    spans: Vec<Value>,
    /// The number of sampled transfers for which it had no room.
    overflow: u64,
}

impl Traces {
    /// Records a finished transfer if it is sampled, and if the queue has room.
    pub(crate) fn record(&self, settings: &Tracing, node: &str, job: &JobRecord) {
        if !settings.enabled {
            return;
        }
        // The IDs are derived from the job, so a collector can recognise a trace that is exported twice.
        let hash = blake3::hash(format!("{node}/{}/{}", job.id, job.created_ms).as_bytes());
        if !is_sampled(&hash, settings.sample_rate.0) {
            return;
        }
        let mut queue = lock(&self.0);
        if queue.spans.len() < SPANS_MAX {
            queue.spans.extend(spans(&hash.to_hex(), job));
        } else {
            queue.overflow += 1;
        }
    }

    /// The number of sampled transfers that were not traced since the last call.
    fn take_overflow(&self) -> u64 {
        std::mem::take(&mut lock(&self.0).overflow)
    }

    /// Takes the queued spans as one export request.
    pub(crate) fn take_request(&self, node: &str) -> Option<Value> {
        let spans = std::mem::take(&mut lock(&self.0).spans);
        let attributes = [
            text("service.name", "dwcp"),
            text("service.version", env!("CARGO_PKG_VERSION")),
            text("service.instance.id", node),
        ];
        (!spans.is_empty()).then(|| {
            let scope = json!({"scope": {"name": "dwcp"}, "spans": spans});
            json!({"resourceSpans": [{"resource": {"attributes": attributes}, "scopeSpans": [scope]}]})
        })
    }
}

fn is_sampled(hash: &blake3::Hash, rate: f64) -> bool {
    let [a, b, c, d, ..] = *hash.as_bytes();
    f64::from(u32::from_be_bytes([a, b, c, d])) < rate * 2_f64.powi(32)
}

/// `digits` has 64 hexadecimal digits. File names and error texts are left out, because they may be confidential.
fn spans(digits: &str, job: &JobRecord) -> Vec<Value> {
    let (trace, root) = (&digits[..32], &digits[32..48]);
    let finished_ms = job.finished_ms.unwrap_or_default().max(job.created_ms);
    let started_ms = job.started_ms.unwrap_or(finished_ms).clamp(job.created_ms, finished_ms);
    let span = |name: &str, id: &str, parent: &str, from_ms: u64, to_ms: u64| {
        json!({
            "traceId": trace, "spanId": id, "parentSpanId": parent, "name": name, "kind": KIND_INTERNAL,
            "startTimeUnixNano": format!("{from_ms}000000"), "endTimeUnixNano": format!("{to_ms}000000"),
        })
    };
    let mut transfer = span(job.request.direction.name(), root, "", job.created_ms, finished_ms);
    transfer["attributes"] = json!([
        number("dwcp.transfer.id", job.id),
        text("dwcp.peer", &job.request.peer),
        text("dwcp.state", job.state.name()),
        number("dwcp.attempts", job.attempt.into()),
        number("dwcp.entries", job.counts.entries_done),
        number("dwcp.bytes", job.counts.bytes_done),
        number("dwcp.bytes_wire", job.counts.bytes_wire),
        number("dwcp.failures", job.counts.failures),
    ]);
    if matches!(job.state, TransferState::Failed | TransferState::Partial) {
        transfer["status"] = json!({"code": STATUS_ERROR});
    }
    let child = |number: u8| format!("{}{number}", &digits[48..63]);
    let mut spans = vec![transfer, span("queued", &child(1), root, job.created_ms, started_ms)];
    spans.extend(job.started_ms.map(|_| span("running", &child(2), root, started_ms, finished_ms)));
    spans
}

fn text(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}

/// OTLP writes 64-bit integers as strings.
fn number(key: &str, value: u64) -> Value {
    json!({"key": key, "value": {"intValue": value.to_string()}})
}

const KIND_INTERNAL: u8 = 1;
const STATUS_ERROR: u8 = 2;
const SPANS_MAX: usize = 3000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sampled_share_is_the_rate() {
        let sampled =
            |rate| (0..2000_u32).filter(|id| is_sampled(&blake3::hash(&id.to_le_bytes()), rate)).count();
        assert_eq!((sampled(0.0), sampled(1.0)), (0, 2000));
        assert!((160..240).contains(&sampled(0.1)), "{}", sampled(0.1));
    }
}
