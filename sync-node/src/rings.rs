//! The owner's ends of the rings of a node's workers: commands in, events out.
use std::future::poll_fn;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::task::{Context, Poll};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::{Command, Event, ForgetIncoming};
use dwcp_abi::shm::{Consumer, Producer, RECORD_BYTES_MAX};
use dwcp_job_adapter::LossAdvice;
use dwcp_job_adapter::encode::encode;
use dwcp_sys::doorbell::Doorbell;
use dwcp_sys::ipc::WorkerLink;
use dwcp_sys::shm::MappedSection;
use tokio::net::unix::pipe;

use crate::Failure;

/// The rings of all workers.
pub struct Rings {
    workers: Vec<Worker>,
    record: Vec<u8>,
    /// It is `None` unless the user wants notes.
    loss_advice: Option<LossAdvice>,
}

struct Worker {
    commands: Producer<MappedSection>,
    command_doorbell: Doorbell,
    events: Consumer<MappedSection>,
    /// A non-blocking eventfd, which is read like a pipe.
    event_doorbell: pipe::Receiver,
}

impl Rings {
    pub(crate) fn open(links: &[WorkerLink]) -> io::Result<Self> {
        let workers = links.iter().map(Worker::open).collect::<io::Result<_>>()?;
        Ok(Self { workers, record: vec![0; RECORD_BYTES_MAX], loss_advice: None })
    }

    /// Prints a note on standard error if this node sends slowly for lack of BBR. ssh forwards the far node's note.
    pub fn enable_notes(&mut self) {
        self.loss_advice = Some(LossAdvice::default());
    }

    /// Sends encoded commands to a job's home worker. That worker is woken only after the last one, so that it has a
    /// job's rate limit before the job starts sending.
    ///
    /// # Errors
    /// The worker does not read its ring.
    pub fn send(&mut self, job: u64, commands: &[Vec<u8>]) -> Result<(), Failure> {
        let home = job % self.workers.len() as u64;
        self.workers[home as usize].send(commands)
    }

    /// Passes the events of all workers to `handle`, and waits first if there are none. If this future is dropped, no
    /// event is lost.
    ///
    /// # Errors
    /// A ring is damaged.
    pub async fn receive(&mut self, mut handle: impl FnMut(Event<'_>)) -> Result<(), Failure> {
        while self.workers.iter().all(|worker| worker.events.prepare_sleep()) {
            let is_rung = |cx: &mut Context<'_>| self.workers.iter().any(|worker| worker.poll_doorbell(cx));
            poll_fn(|cx| if is_rung(cx) { Poll::Ready(()) } else { Poll::Pending }).await;
        }
        for worker in &mut self.workers {
            worker.events.wake();
            while let Some(length) = worker.events.pop(&mut self.record).map_err(broken)? {
                match Event::decode(&self.record[..length]).map_err(broken)? {
                    // A temporary node keeps no record of its peer's jobs, but the worker waits for this answer.
                    Event::IncomingEnded(ended) => {
                        let forget = Command::ForgetIncoming(ForgetIncoming { serial: ended.job.serial });
                        worker.send(&[encode(&forget).map_err(broken)?])?;
                    }
                    Event::Path(path) => {
                        if self.loss_advice.as_mut().is_some_and(|advice| advice.handle_stats(&path)) {
                            // A closed standard error must not end the transfer.
                            drop(writeln!(io::stderr(), "dwcp: note: {}", LossAdvice::TEXT));
                        }
                        handle(Event::Path(path));
                    }
                    event => handle(event),
                }
            }
        }
        Ok(())
    }

    /// Serves the rings of a node that starts no jobs. Completes only if they fail.
    pub async fn drain(&mut self) -> Failure {
        loop {
            if let Err(failure) = self.receive(|_| {}).await {
                return failure;
            }
        }
    }
}

impl Worker {
    fn open(link: &WorkerLink) -> io::Result<Self> {
        let event_doorbell = link.event_doorbell.as_fd().try_clone_to_owned()?;
        Ok(Self {
            commands: link.region.command_producer().map_err(io::Error::other)?,
            command_doorbell: link.command_doorbell.try_clone()?,
            events: link.region.event_consumer().map_err(io::Error::other)?,
            event_doorbell: pipe::Receiver::from_owned_fd_unchecked(event_doorbell)?,
        })
    }

    /// Resets the event doorbell, and returns whether it may have rung. Otherwise the task is woken when it rings.
    fn poll_doorbell(&self, cx: &mut Context<'_>) -> bool {
        let is_ready = self.event_doorbell.poll_read_ready(cx).is_ready();
        if is_ready {
            // A read that would block clears the readiness, so the next call waits.
            drop(self.event_doorbell.try_read(&mut [0; 8]));
        }
        is_ready
    }

    fn send(&mut self, commands: &[Vec<u8>]) -> Result<(), Failure> {
        for command in commands {
            self.commands.push(command).map_err(broken)?;
        }
        self.command_doorbell.ring().map_err(broken)
    }
}

fn broken(error: impl std::fmt::Display) -> Failure {
    Failure::general(format!("cannot communicate with a worker: {error}"))
}
