//! Zero-copy sends and low-water receives for the io_uring backend. The shared send and receive modes select when they
//! are used.

use io_uring::cqueue::{more, notif};
use nix::errno::Errno;

use crate::buffers::Span;
use crate::proactor::Options;
use crate::proactor::handles::{Entry, Handle};
use crate::proactor::io_mode::{IoModes, LARGE_BYTES, LOW_WATER_BYTES, ReceiveMode, SendMode};
use crate::proactor::op_table::OpTable;
use crate::proactor::operations::{Key, Kind, Operation};
use crate::proactor::spares::SpareDemand;
use crate::socket;

pub(super) struct Streams {
    paths: IoModes,
    /// Whether the kernel supports SEND_ZC with usage reports.
    supports_zero_copy: bool,
    detached: Vec<Detached>,
    /// The number of connections on which the kernel avoids the copy.
    effective_count: usize,
}

/// A completed zero-copy send whose memory the kernel still holds. It can outlive its descriptor.
struct Detached {
    key: Key,
    handle: Handle,
    span: Span,
}

impl Streams {
    pub(super) fn new(options: &Options, supports_zero_copy: bool) -> Streams {
        let detached = Vec::with_capacity(options.large_count as usize);
        Streams { paths: options.paths.clone(), supports_zero_copy, detached, effective_count: 0 }
    }

    pub(super) fn spare_demand(&self) -> SpareDemand {
        match self.effective_count {
            _ if !self.supports_zero_copy => SpareDemand::None,
            0 => SpareDemand::Probe,
            _ => SpareDemand::ZeroCopy,
        }
    }

    pub(super) fn forget(&mut self, entry: &Entry) {
        self.effective_count -= usize::from(entry.zero_copy.is_effective);
    }

    /// Whether a send should use zero-copy.
    pub(super) fn uses_zero_copy(&self, table: &mut OpTable, key: Key, operation: &Operation) -> bool {
        if !self.supports_zero_copy || operation.must_copy {
            return false;
        }
        match self.paths.send() {
            SendMode::Copy => false,
            SendMode::Measured if operation.rest().length < LARGE_BYTES => false,
            // Without a spare, the connection's next send would have to wait for an RTT.
            SendMode::Measured => {
                table.handles.entry(operation.slot).zero_copy.is_due() && table.reserve_spare(key)
            }
            SendMode::ZeroCopy => true,
        }
    }

    /// Sets the socket's low-water mark for this receive, and returns whether it is above one byte.
    pub(super) fn set_low_water(&self, table: &mut OpTable, operation: &Operation) -> bool {
        let rest = operation.rest().length;
        let is_large = operation.kind == Kind::RecvAll && rest >= LARGE_BYTES;
        let entry = table.handles.entry(operation.slot);
        let wanted = match self.paths.receive() {
            // Never wait for more than the receive needs, because no further data may follow.
            ReceiveMode::LowWater if is_large => rest.min(LOW_WATER_BYTES),
            ReceiveMode::LowWater | ReceiveMode::WaitAll => 1,
        };
        if entry.low_water != wanted {
            if socket::set_receive_low_water(&entry.fd, wanted).is_err() {
                return false;
            }
            entry.low_water = wanted;
        }
        wanted > 1
    }

    /// Converts a completion into the result of a step, or `None` if there is no step. A zero-copy send completes
    /// twice: when its bytes are queued, and when its memory is released. The `raw_result` of the second reports
    /// whether the kernel copied.
    pub(super) fn handle_completion(
        &mut self,
        table: &mut OpTable,
        key: Key,
        result: Result<u32, Errno>,
        raw_result: i32,
        flags: u32,
    ) -> Option<Result<u32, Errno>> {
        if notif(flags) {
            return self.on_released(table, key, raw_result as u32);
        }
        if !more(flags) {
            return Some(or_copy(table, key, result));
        }
        let operation = table.operations.at(key)?;
        operation.lent = Some(result);
        let slot = operation.slot;
        if result == Ok(operation.rest().length)
            && let Some(span) = table.detach(key)
        {
            self.detached.push(Detached { key, handle: table.handles.handle_of(slot), span });
        } else if table.operations.at(key)?.cancelled {
            abandon(table, slot);
        }
        None
    }

    fn on_released(&mut self, table: &mut OpTable, key: Key, usage: u32) -> Option<Result<u32, Errno>> {
        if let Some(index) = self.detached.iter().position(|send| send.key == key) {
            let Detached { handle, span, .. } = self.detached.swap_remove(index);
            table.release_detached(span);
            let slot = table.handles.slot_of(handle)?;
            self.record_usage(table, slot, span.length, usage);
            return None;
        }
        let operation = table.operations.at(key)?;
        let result = operation.lent.take()?;
        let slot = operation.slot;
        self.record_usage(table, slot, result.unwrap_or(0), usage);
        Some(or_copy(table, key, result))
    }

    fn record_usage(&mut self, table: &mut OpTable, slot: u16, bytes: u32, usage: u32) {
        let state = &mut table.handles.entry(slot).zero_copy;
        self.effective_count -= usize::from(state.is_effective);
        state.is_effective = usage & USAGE_COPIED == 0;
        if state.is_effective {
            self.effective_count += 1;
            table.counters.zero_copy_bytes += u64::from(bytes);
        } else {
            state.pause();
            table.counters.copied += 1;
        }
    }
}

/// Without CAP_IPC_LOCK, zero-copy buffers count against RLIMIT_MEMLOCK, and Unix sockets have no zero-copy send. A
/// refused send resumes as a copying send. If that fails too, the error is final.
fn or_copy(table: &mut OpTable, key: Key, result: Result<u32, Errno>) -> Result<u32, Errno> {
    let Err(Errno::ENOMEM | Errno::ENOBUFS | Errno::EOPNOTSUPP) = result else { return result };
    let sending = table.operations.at(key).filter(|operation| operation.kind == Kind::SendAll);
    let Some(operation) = sending.filter(|operation| !operation.must_copy) else { return result };
    operation.must_copy = true;
    let slot = operation.slot;
    table.handles.entry(slot).zero_copy.pause();
    Err(Errno::EAGAIN)
}

/// Aborts a connection so that the kernel releases its zero-copy buffers. Otherwise a peer that acknowledges nothing
/// could hold them indefinitely.
pub(super) fn abandon(table: &mut OpTable, slot: u16) {
    if let Some(Err(error)) = table.handles.fd(slot).map(socket::disconnect) {
        tracing::debug!(%error, "cannot abort a connection that holds zero-copy buffers");
    }
}

/// include/uapi/linux/io_uring.h: IORING_RECVSEND_POLL_FIRST, IORING_SEND_ZC_REPORT_USAGE,
/// IORING_NOTIF_USAGE_ZC_COPIED.
pub(super) const POLL_FIRST: u16 = 1;
pub(super) const REPORT_USAGE: u16 = 8;
const USAGE_COPIED: u32 = 1 << 31;

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::buffers::{BufferId, Pool, Preference};

    use crate::proactor::op_table::Request;

    /// include/uapi/linux/io_uring.h: IORING_CQE_F_MORE, IORING_CQE_F_NOTIF.
    const MORE: u32 = 2;
    const NOTIF: u32 = 8;
    const PART: u32 = 64 << 10;

    /// A large send that is partly complete.
    fn begun() -> (OpTable, Key) {
        let options = Options { large_count: 2, small_count: 1, ..Options::default() };
        let pool = Pool::map(options.large(), options.small(), Preference::Never, Preference::Never).unwrap();
        let mut table = OpTable::new(pool, &options);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (handle, _) = table.handles.insert(near.into()).unwrap();
        let span = Span { buffer: BufferId(0), start: 0, length: 3 * PART };
        table.begin_discarding(Kind::SendAll, handle, span, 7);
        let key = started(&mut table);
        table.step(key, Ok(PART));
        assert_eq!(started(&mut table), key);
        (table, key)
    }

    fn started(table: &mut OpTable) -> Key {
        let Some(Request::Start(key)) = table.next_request() else { panic!("nothing is started") };
        key
    }

    #[test]
    fn the_kernels_report_decides_whether_zero_copy_continues() {
        for (usage, demand) in [(0, SpareDemand::ZeroCopy), (i32::MIN, SpareDemand::Probe)] {
            let mut streams = Streams::new(&Options::default(), true);
            let (mut table, key) = begun();
            let operation = *table.operations.at(key).unwrap();
            assert!(!streams.uses_zero_copy(&mut table, key, &operation), "there is no spare");
            table.spares.add(BufferId(1));
            assert!(streams.uses_zero_copy(&mut table, key, &operation));
            streams.handle_completion(&mut table, key, Ok(2 * PART), 0, MORE);
            assert!(table.has_ready(), "the send does not wait for the peer");
            assert_eq!(table.spares.free(), 0);
            streams.handle_completion(&mut table, key, Ok(0), usage, NOTIF);
            assert_eq!(table.spares.free(), 1);
            assert_eq!(streams.spare_demand(), demand);
            assert_eq!(table.handles.entry(operation.slot).zero_copy.is_due(), usage == 0);
            streams.forget(table.handles.entry(operation.slot));
            assert_eq!(streams.spare_demand(), SpareDemand::Probe);
        }
    }

    #[test]
    fn forced_zero_copy_also_falls_back_to_copying() {
        let paths = IoModes::new(SendMode::ZeroCopy, ReceiveMode::WaitAll);
        let mut streams = Streams::new(&Options { paths, ..Options::default() }, true);
        let (mut table, key) = begun();
        let before = *table.operations.at(key).unwrap();
        assert!(streams.uses_zero_copy(&mut table, key, &before));
        // On loopback, the kernel reports every send as copied.
        table.handles.entry(before.slot).zero_copy.pause();
        assert_eq!(
            streams.handle_completion(&mut table, key, Err(Errno::ENOMEM), -12, 0),
            Some(Err(Errno::EAGAIN))
        );
        let after = *table.operations.at(key).unwrap();
        assert!(!streams.uses_zero_copy(&mut table, key, &after));
    }

    #[test]
    fn zero_copy_falls_back_to_copying_on_enomem() {
        for completes_twice in [true, false] {
            let (mut table, key) = begun();
            let mut streams = Streams::new(&Options::default(), true);
            let refused = Err(Errno::ENOMEM);
            let end = if completes_twice {
                assert_eq!(streams.handle_completion(&mut table, key, refused, -12, MORE), None);
                // The kernel reports a send that pinned nothing as copied.
                streams.handle_completion(&mut table, key, Err(Errno::UnknownErrno), i32::MIN, NOTIF)
            } else {
                streams.handle_completion(&mut table, key, refused, -12, 0)
            };
            table.step(key, end.unwrap());
            assert_eq!(started(&mut table), key, "the send resumes");
            let operation = *table.operations.at(key).unwrap();
            assert_eq!(operation.rest().start, PART, "with what is left");
            let zero_copy = &mut table.handles.entry(operation.slot).zero_copy;
            assert!(!zero_copy.is_due(), "by a copy");
            // A copying send has no fallback.
            assert_eq!(streams.handle_completion(&mut table, key, refused, -12, 0), Some(refused));
        }
    }
}
