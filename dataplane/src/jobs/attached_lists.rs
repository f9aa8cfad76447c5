//! Moves a job's lists from its owner to the peer. One attachment carries the attached records, which a node holds in
//! memory, and then the long list, which stays in a file.
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::wire::{ErrorCode, LONG_LIST_BYTES_MAX, LongListId, SyncOptions};
use dwcp_fstree::{LongList, Spool, SyncSpec};
use dwcp_sys::roots::Attachments;
use dwcp_sys::state_files::{self, Access};

use super::mailbox::Mailbox;
use crate::runtime_config::Refusal;

/// What a job's options announce about the attachment.
#[derive(Debug, Clone, Copy)]
pub struct AttachedLists {
    /// The size of the records, which may be 0.
    record_bytes: usize,
    record_digest: [u8; 32],
    long_list: Option<LongListId>,
}

/// The attachment, which has not been validated yet.
#[derive(Debug, Default)]
pub(super) struct Content {
    records: Vec<u8>,
    long_list: Option<File>,
}

impl AttachedLists {
    /// Returns `None` if the job has no such attachment.
    pub(super) fn of(options: &SyncOptions<'_>) -> Result<Option<Self>, Refusal> {
        let long_list = options.long_list();
        if long_list.is_some_and(|id| id.bytes > LONG_LIST_BYTES_MAX) {
            let text = format!("the list of paths exceeds the limit of {} GiB", LONG_LIST_BYTES_MAX >> 30);
            return Err(Refusal::new(ErrorCode::Protocol, text));
        }
        let record_bytes = options.attached_bytes as usize;
        let attached = Self { record_bytes, record_digest: options.attached_digest, long_list };
        Ok((record_bytes > 0 || long_list.is_some()).then_some(attached))
    }

    /// Reads the attachment of a local job from the state directory, and sends it if there is a mailbox.
    pub(super) fn read_and_send(&self, state: &Path, mailbox: Option<Mailbox>) -> Result<Content, Refusal> {
        // After an error the peer gets an empty attachment, and refuses the job.
        let content = self.read(state).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the lists of a job");
            Content::default()
        });
        let long_bytes = if content.long_list.is_some() { self.long_bytes() } else { 0 };
        let total = content.records.len() as u64 + long_bytes;
        // The job's own timeout ends the wait for an unreachable peer.
        let send =
            |mailbox: Mailbox| mailbox.send(total, |buffer, at| content.read_at(buffer, at), Duration::MAX);
        mailbox.map_or(Ok(()), send).map_err(unsent)?;
        Ok(content)
    }

    fn read(&self, state: &Path) -> io::Result<Content> {
        let open = |digest| state_files::open(&Attachments::of(state).lists(&digest), Access::Read);
        let mut content = Content::default();
        if self.record_bytes > 0 {
            content.records =
                state_files::read_from(&open(self.record_digest)?, 0, self.record_bytes as u64)?;
        }
        if let Some(id) = self.long_list {
            let file = open(id.digest)?;
            if file.metadata()?.len() != id.bytes {
                return Err(io::Error::other("the long list has another size than the job states"));
            }
            content.long_list = Some(file);
        }
        Ok(content)
    }

    /// Receives the attachment of a peer's job.
    pub(super) fn receive(&self, state: &Path, mailbox: &Mailbox) -> Result<Content, Refusal> {
        let spool = Spool::of_node(state, self.long_bytes());
        let mut sink = Sink { records: Vec::new(), record_bytes: self.record_bytes, spool };
        let total =
            mailbox.receive(&mut sink, self.record_bytes as u64 + self.long_bytes()).map_err(unsent)?;
        mailbox.acknowledge(total, Some(""));
        let has_long_list = total > self.record_bytes as u64;
        let long_list = has_long_list.then(|| sink.spool.finish()).transpose();
        Ok(Content {
            records: sink.records,
            long_list: long_list.map_err(|error| unsent(error.to_string()))?,
        })
    }

    /// Validates the attachment, and adds it to a job's options.
    pub(super) fn add_to(&self, spec: &mut SyncSpec, content: Content) -> Result<(), Refusal> {
        let Content { mut records, long_list } = content;
        let lacks_records = self.record_bytes > 0 && blake3::hash(&records) != self.record_digest;
        if lacks_records || long_list.is_some() != self.long_list.is_some() {
            let text = "the transfer's patterns and paths are missing from the state directory of the node that started \
                it; start the transfer again";
            return Err(Refusal::new(ErrorCode::NotFound, text));
        }
        if let Some((file, id)) = long_list.zip(self.long_list) {
            let list = LongList::open(file, id).map_err(|error| {
                Refusal::new(
                    ErrorCode::Io,
                    format!("the list of paths cannot be used: {error}; start the transfer again"),
                )
            })?;
            spec.long_list = Some(Arc::new(list));
        }
        records.append(&mut spec.lists);
        spec.lists = records;
        Ok(())
    }

    fn long_bytes(&self) -> u64 {
        self.long_list.map_or(0, |id| id.bytes)
    }
}

impl Content {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        let records = usize::try_from(at).ok().and_then(|at| self.records.get(at..)).unwrap_or_default();
        let (front, back) = buffer.split_at_mut(records.len().min(buffer.len()));
        front.copy_from_slice(&records[..front.len()]);
        let offset = at.saturating_sub(self.records.len() as u64);
        self.long_list.as_ref().map_or(Ok(()), |file| file.read_exact_at(back, offset))
    }
}

/// Divides the arriving attachment.
struct Sink {
    records: Vec<u8>,
    record_bytes: usize,
    spool: Spool,
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (records, long_list) = bytes.split_at(bytes.len().min(self.record_bytes - self.records.len()));
        self.records.extend_from_slice(records);
        self.spool.write_all(long_list)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.spool.flush()
    }
}

fn unsent(why: String) -> Refusal {
    Refusal::new(ErrorCode::Again, format!("the transfer's patterns and paths did not reach the peer: {why}"))
}
