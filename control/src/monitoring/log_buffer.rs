//! A bounded in-memory buffer of recent log records, for `dwcp logs` and `dwcp events`. A `tracing` layer fills it and
//! HTTP reads it. It is lost on restart; the system journal is the persistent log.
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use dwcp_api::{NodeEvent, Timestamp};
use dwcp_log::Fields;
use tokio::sync::Notify;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// Recent log lines and, separately, the subset that are events.
pub(crate) struct LogBuffer {
    inner: Mutex<Inner>,
    appended: Notify,
}

struct Inner {
    last_number: u64,
    lines: VecDeque<NodeEvent>,
    events: VecDeque<NodeEvent>,
}

/// Selects one of the two buffers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Buffer {
    /// All log records.
    Lines,
    /// Records of level info and above.
    Events,
}

impl LogBuffer {
    /// Numbers records from the start time in milliseconds. A process logs less than one record per millisecond on
    /// average, so numbers increase across restarts and a client that polls with `after` misses nothing.
    pub(crate) fn new(now: Timestamp) -> Self {
        let inner = Inner { last_number: now.unix_ms(), lines: VecDeque::new(), events: VecDeque::new() };
        Self { inner: Mutex::new(inner), appended: Notify::new() }
    }

    /// Returns at most `limit` records, oldest first, that satisfy `is_wanted`. With `after`, returns the first
    /// records above that number, so that a client can page through all of them; without it, the newest.
    pub(crate) fn read(
        &self,
        buffer: Buffer,
        after: Option<u64>,
        is_wanted: impl Fn(&NodeEvent) -> bool,
        limit: usize,
    ) -> Vec<NodeEvent> {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let buffer = match buffer {
            Buffer::Lines => &inner.lines,
            Buffer::Events => &inner.events,
        };
        let is_selected = |event: &&NodeEvent| is_wanted(event);
        if let Some(after) = after {
            // A cursor above our highest number was issued while the clock was ahead. No record would ever match it, so
            // start from the beginning.
            let after = if after > inner.last_number { 0 } else { after };
            let newer = buffer.iter().filter(|event| event.number > after);
            return newer.filter(is_selected).take(limit).cloned().collect();
        }
        let mut newest: Vec<NodeEvent> =
            buffer.iter().rev().filter(is_selected).take(limit).cloned().collect();
        newest.reverse();
        newest
    }

    /// Resolves when a record is added after this call, even if that happens before the first poll.
    pub(crate) fn wait_for_record(&self) -> impl Future<Output = ()> {
        self.appended.notified()
    }

    fn add(&self, level: Level, fields: Fields, location: Option<String>) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.last_number += 1;
        let event = NodeEvent {
            number: inner.last_number,
            timestamp: Timestamp::from(SystemTime::now()),
            level: level.as_str().to_ascii_lowercase(),
            component: fields.component.unwrap_or_else(|| "control".into()),
            message: fields.message,
            location,
            fields: fields
                .rest
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect::<BTreeMap<_, _>>(),
        };
        if level <= Level::INFO {
            push(&mut inner.events, event.clone(), EVENTS_MAX);
        }
        push(&mut inner.lines, event, LINES_MAX);
        drop(inner);
        self.appended.notify_waiters();
    }
}

fn push(buffer: &mut VecDeque<NodeEvent>, event: NodeEvent, max: usize) {
    if buffer.len() == max {
        buffer.pop_front();
    }
    buffer.push_back(event);
}

/// The `tracing` layer that fills the buffer.
pub(crate) struct LogBufferLayer(pub(crate) Arc<LogBuffer>);

impl<S: Subscriber> Layer<S> for LogBufferLayer {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let metadata = event.metadata();
        // The file of a library has an absolute path on the machine that built the program.
        let file = metadata.file().filter(|file| !file.starts_with('/'));
        let location = file.zip(metadata.line()).map(|(file, line)| format!("{file}:{line}"));
        self.0.add(*metadata.level(), fields, location);
    }
}

const LINES_MAX: usize = 2000;
const EVENTS_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    fn log(log_buffer: &LogBuffer, level: Level, component: &str, message: &str) {
        let fields = Fields { component: Some(component.into()), message: message.into(), rest: Vec::new() };
        log_buffer.add(level, fields, None);
    }

    fn messages(events: &[NodeEvent]) -> Vec<&str> {
        events.iter().map(|event| event.message.as_str()).collect()
    }

    #[test]
    fn keeps_newest_in_order_and_debug_lines_do_not_evict_events() {
        let log_buffer = LogBuffer::new(Timestamp::from_unix_ms(0));
        log(&log_buffer, Level::WARN, "health", "first");
        for _ in 0..LINES_MAX {
            log(&log_buffer, Level::DEBUG, "link", "noise");
        }
        log(&log_buffer, Level::INFO, "jobs", "last");
        assert_eq!(log_buffer.read(Buffer::Lines, None, |_| true, 5000).len(), LINES_MAX);
        let events = log_buffer.read(Buffer::Events, None, |_| true, 10);
        assert_eq!(messages(&events), ["first", "last"]);
        assert_eq!(log_buffer.read(Buffer::Events, Some(events[0].number), |_| true, 10).len(), 1);
        assert_eq!(log_buffer.read(Buffer::Events, None, |event| event.component == "health", 10).len(), 1);
        assert_eq!(log_buffer.read(Buffer::Events, None, |_| true, 1)[0].message, "last");
    }

    #[test]
    fn paging_returns_all_records_across_restarts() {
        let log_buffer = LogBuffer::new(Timestamp::from_unix_ms(5000));
        for message in ["first", "second", "third"] {
            log(&log_buffer, Level::INFO, "jobs", message);
        }
        let page = log_buffer.read(Buffer::Events, Some(0), |_| true, 2);
        assert_eq!(messages(&page), ["first", "second"]);
        let rest = log_buffer.read(Buffer::Events, Some(page[1].number), |_| true, 2);
        assert_eq!(messages(&rest), ["third"]);

        let next = LogBuffer::new(Timestamp::from_unix_ms(6000));
        log(&next, Level::INFO, "jobs", "fourth");
        for cursor in [rest[0].number, 9000] {
            assert_eq!(
                messages(&next.read(Buffer::Events, Some(cursor), |_| true, 2)),
                ["fourth"],
                "{cursor}"
            );
        }
    }

    #[test]
    fn record_added_before_the_first_poll_wakes_the_waiter() {
        let log_buffer = LogBuffer::new(Timestamp::from_unix_ms(0));
        let appended = std::pin::pin!(log_buffer.wait_for_record());
        log(&log_buffer, Level::INFO, "jobs", "just now");
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(appended.poll(&mut context).is_ready());
    }
}
