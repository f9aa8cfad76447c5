//! Receives the dataplane's events on behalf of control.
use std::time::Instant;

use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::ipc::{BaselineObject, Counts, Event, JobProgress, Outcome, TunnelState};
use dwcp_abi::shm::{Consumer, RECORD_BYTES_MAX};
use dwcp_outcome::{list, released};

use crate::pair::node::{Control, Node, TIMEOUT};

/// How a job ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) attempt: u32,
    pub(crate) outcome: Outcome,
    pub(crate) text: String,
    pub(crate) counts: Counts,
    pub(crate) lanes: u16,
    /// [`dwcp_abi::wire::JobChanges`] or empty.
    pub(crate) changes: Vec<u8>,
}

/// An owned copy of an event.
#[derive(Debug, Clone)]
pub(crate) enum ObservedEvent {
    Progress(JobProgress),
    Finished(u64),
    /// The reason why a lane closed or failed.
    Lane(String),
    /// The number of established lanes.
    Lanes(u16),
    Path,
    Incoming,
    Selector,
    SnapshotEnd(u64),
    RingReset,
    Tunnel {
        listen: String,
        state: TunnelState,
        bytes_sent: u64,
        text: String,
    },
    TunnelPeer {
        lanes: u16,
        lanes_lost: u64,
        initiated_open: u32,
    },
    Pong(u64, u64, String),
    /// The token, the number of deleted versions, and each file's path, version count and size.
    Baselines(u64, u32, Vec<(String, u32, u64)>),
}

impl End {
    /// Asserts that the job completed without failures.
    #[track_caller]
    pub(crate) fn assert_done(&self) {
        assert_eq!((self.outcome, self.text.as_str(), self.counts.failures), (Outcome::Done, "", 0));
        assert_eq!(self.counts.bytes_done, self.counts.bytes_total);
    }

    #[track_caller]
    pub(crate) fn assert_outcome(&self, outcome: Outcome, words: &[&str]) {
        assert_eq!(self.outcome, outcome, "{self:?}");
        for word in words {
            assert!(self.text.contains(word), "{word:?} is missing in {:?}", self.text);
        }
    }
}

impl Node {
    /// Waits for a job's end.
    #[track_caller]
    pub(crate) fn end_of(&mut self, job: u64) -> End {
        if !self.ends.contains_key(&job) {
            self.receive(
                &format!("the end of job {job}"),
                |observed| matches!(observed, ObservedEvent::Finished(id) if *id == job),
            );
        }
        self.ends.remove(&job).unwrap()
    }

    /// Waits until a job has transferred some bytes.
    pub(crate) fn progress_of(&mut self, job: u64) -> JobProgress {
        let observed = self.receive(
            "progress",
            |observed| matches!(observed, ObservedEvent::Progress(at) if at.job == job && at.counts.bytes_done > 0),
        );
        match observed {
            ObservedEvent::Progress(progress) => progress,
            other => unreachable!("{other:?}"),
        }
    }

    /// Waits for the first event that satisfies the condition. Job results seen meanwhile are recorded.
    #[track_caller]
    pub(crate) fn receive(
        &mut self,
        what: &str,
        condition: impl Fn(&ObservedEvent) -> bool,
    ) -> ObservedEvent {
        let deadline = Instant::now() + TIMEOUT;
        let mut record = vec![0; RECORD_BYTES_MAX];
        loop {
            for worker in 0..self.control().events.len() {
                while let Some(length) = self.control().events[worker].pop(&mut record).unwrap() {
                    let observed = self.note(&Event::decode(&record[..length]).unwrap());
                    if condition(&observed) {
                        return observed;
                    }
                }
            }
            assert!(Instant::now() < deadline, "not in time: {what}");
            self.assert_alive();
            self.control().wait_for_event();
        }
    }

    fn note(&mut self, event: &Event<'_>) -> ObservedEvent {
        match event {
            Event::Finished(end) => {
                let text = released::write(&list::decode(end.text, released::Origin::Failures));
                let (attempt, outcome, counts, lanes) = (end.attempt, end.outcome, end.counts, end.lanes);
                let changes = end.changes.to_vec();
                self.ends.insert(end.job, End { attempt, outcome, text, counts, lanes, changes });
                ObservedEvent::Finished(end.job)
            }
            Event::Progress(progress) => ObservedEvent::Progress(*progress),
            Event::Lane(lane) if lane.up => ObservedEvent::Lanes(lane.lanes),
            Event::Lane(lane) => ObservedEvent::Lane(String::from_utf8_lossy(lane.text).into_owned()),
            Event::Path(_)
            | Event::Decision(_)
            | Event::PathReport(_)
            | Event::PeerOutdated(_)
            | Event::CurrentFile(_) => ObservedEvent::Path,
            Event::CodecTrial(_) | Event::SelectorCounts(_) => ObservedEvent::Selector,
            Event::Incoming(_) | Event::IncomingEnded(_) | Event::Urgency(_) | Event::Grant(_) => {
                ObservedEvent::Incoming
            }
            Event::Tunnel(tunnel) => ObservedEvent::Tunnel {
                listen: String::from_utf8_lossy(tunnel.listen).into_owned(),
                state: tunnel.state,
                bytes_sent: tunnel.bytes_sent,
                text: String::from_utf8_lossy(tunnel.text).into_owned(),
            },
            Event::Pong(pong) => {
                ObservedEvent::Pong(pong.token, pong.rtt_ns, String::from_utf8_lossy(pong.text).into_owned())
            }
            Event::Baselines(part) => {
                let (mut reader, mut files) = (Reader::new(part.objects), Vec::new());
                while reader.remaining() > 0 {
                    let object = BaselineObject::read(&mut reader).unwrap();
                    let path = String::from_utf8_lossy(object.path).into_owned();
                    files.push((path, object.versions, object.bytes));
                }
                ObservedEvent::Baselines(part.token, part.deleted, files)
            }
            Event::TunnelPeer(peer) => ObservedEvent::TunnelPeer {
                lanes: peer.lanes,
                lanes_lost: peer.lanes_lost,
                initiated_open: peer.initiated_open,
            },
            Event::SnapshotEnd(end) => ObservedEvent::SnapshotEnd(end.token),
            Event::RingReset(_) => ObservedEvent::RingReset,
        }
    }
}

impl Control {
    fn wait_for_event(&self) {
        use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
        use std::os::fd::AsFd;
        let idle = self.events.iter().all(Consumer::prepare_sleep);
        if idle {
            let doorbells = self.link.workers.iter().map(|worker| worker.event_doorbell.as_fd());
            let mut polled: Vec<PollFd<'_>> =
                doorbells.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            poll(&mut polled, PollTimeout::from(1000u16)).unwrap();
        }
        for (worker, events) in self.link.workers.iter().zip(&self.events) {
            events.wake();
            worker.event_doorbell.reset().unwrap();
        }
    }
}
