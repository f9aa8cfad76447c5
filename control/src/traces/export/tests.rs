//! Exports to a collector on loopback that answers with fixed responses. The tests choose the time.
use std::sync::mpsc::Receiver;
use std::time::SystemTime;

use serde_json::json;

use super::*;
use crate::util::http_post::tests::{HANG_UP, server};
use crate::util::lock;

struct Fixture {
    exporter: Exporter,
    endpoint: String,
    requests: Receiver<String>,
    start: Instant,
}

impl Fixture {
    /// One span is queued.
    async fn new(replies: &[&str]) -> Self {
        let (address, requests) = server(replies).await;
        let exporter = Exporter::new(Arc::default(), "paris".to_owned(), WorkLog::default());
        lock(&exporter.traces.0).spans.push(json!({"name": "send"}));
        Self { exporter, endpoint: format!("http://{address}/s3cr3t"), requests, start: Instant::now() }
    }

    /// The number of requests that an export at this second makes.
    async fn requests_at(&mut self, second: u64) -> usize {
        self.exporter.export(&self.endpoint, self.start + Duration::from_secs(second)).await;
        self.requests.try_iter().count()
    }

    fn is_blocked(&self) -> bool {
        !self.exporter.work.blocked().reports().is_empty()
    }

    fn losses(&self) -> String {
        self.exporter.work.failed().reports().into_iter().map(|report| report.message).collect()
    }
}

fn reply(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test]
async fn spans_arrive_after_temporary_failures() {
    let replies = [reply(429, ""), reply(502, ""), reply(503, ""), reply(504, ""), reply(200, "{}")];
    let replies: Vec<&str> = [HANG_UP].into_iter().chain(replies.iter().map(String::as_str)).collect();
    let mut fixture = Fixture::new(&replies).await;
    // This port is bound, but nothing listens at it.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    fixture.exporter.export(&format!("http://{}/", closed.local_addr().unwrap()), fixture.start).await;
    for attempt in 1..=6 {
        assert!(fixture.is_blocked());
        assert_eq!(fixture.requests_at(attempt * 100).await, 1);
        assert_eq!(fixture.requests_at(attempt * 100).await, 0, "there was no pause");
    }
    assert_eq!((fixture.is_blocked(), fixture.losses()), (false, String::new()));
}

#[tokio::test]
async fn retry_after_is_honoured_as_seconds_and_as_a_date() {
    let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(900));
    for value in ["900", &date] {
        let busy = format!("HTTP/1.1 503 Busy\r\nretry-after: {value}\r\n\r\n");
        let mut fixture = Fixture::new(&[&busy, &reply(200, "")]).await;
        for (second, requests) in [(0, 1), (800, 0), (1000, 1)] {
            assert_eq!(fixture.requests_at(second).await, requests, "{value} at {second}");
        }
    }
}

#[tokio::test]
async fn a_final_answer_is_not_retried_and_its_loss_is_reported() {
    for (status, body, loss) in [
        (400, "", "answered 400"),
        (500, "", "answered 500"),
        (200, r#"{"partialSuccess":{"rejectedSpans":"1","errorMessage":"quota"}}"#, "1 spans: quota"),
        (200, r#"{"partialSuccess":{"rejectedSpans":2,"errorMessage":"no /s3cr3t"}}"#, "2 spans: no /***"),
        (200, r#"{"partialSuccess":{"errorMessage":"deprecated"}}"#, ""),
        (200, r#"{"partialSuccess":{}}"#, ""),
        (200, "not JSON", ""),
    ] {
        let mut fixture = Fixture::new(&[&reply(status, body), &reply(200, "")]).await;
        assert_eq!((fixture.requests_at(0).await, fixture.requests_at(100).await), (1, 0), "{body}");
        let losses = fixture.losses();
        assert!(losses.contains(loss) && losses.is_empty() == loss.is_empty(), "{body}: {losses}");
    }
}

#[tokio::test]
async fn spans_are_given_up_after_an_hour() {
    let mut fixture = Fixture::new(&[HANG_UP; 3]).await;
    for (second, is_blocked) in [(0, true), (3500, true), (3700, false)] {
        assert_eq!((fixture.requests_at(second).await, fixture.is_blocked()), (1, is_blocked));
    }
    assert!(fixture.losses().contains("for 60 minutes"), "{}", fixture.losses());
}
