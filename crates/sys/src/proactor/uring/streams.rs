//! Zero-copy sends and low-water receives for the io_uring backend. The shared send and receive modes select when they
//! are used.

use std::time::{Duration, Instant};

use io_uring::cqueue::{more, notif};
use nix::errno::Errno;

use crate::proactor::io_mode::{IoModes, LARGE_BYTES, LOW_WATER_BYTES, ReceiveMode, SendMode};
use crate::proactor::op_table::OpTable;
use crate::proactor::operations::{Key, Kind, Operation};
use crate::socket;

pub(super) struct Streams {
    paths: IoModes,
    /// Whether the kernel supports SEND_ZC with usage reports.
    supports_zero_copy: bool,
}

impl Streams {
    pub(super) fn new(paths: IoModes, supports_zero_copy: bool) -> Streams {
        Streams { paths, supports_zero_copy }
    }

    /// Whether a send should use zero-copy.
    pub(super) fn uses_zero_copy(&self, table: &mut OpTable, operation: &Operation) -> bool {
        if !self.supports_zero_copy || operation.must_copy {
            return false;
        }
        match self.paths.send() {
            SendMode::Copy => false,
            SendMode::Measured if operation.rest().length < LARGE_BYTES => false,
            SendMode::Measured => {
                let entry = table.handles.entry(operation.slot);
                let fd = &entry.fd;
                entry.zero_copy.is_due(|| {
                    let stats = socket::tcp_stats(fd).ok()?;
                    Some(Duration::from_micros(stats.rtt_us.into()))
                })
            }
            // Only TCP sockets support it.
            SendMode::ZeroCopy => socket::tcp_stats(&table.handles.entry(operation.slot).fd).is_ok(),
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
}

/// Converts a completion into the result of a step, or `None` if the step is not finished. A zero-copy send completes
/// twice: when its bytes are queued, and when the buffer is released. The `raw_result` of the second reports whether
/// the kernel copied.
pub(super) fn handle_completion(
    table: &mut OpTable,
    key: Key,
    result: Result<u32, Errno>,
    raw_result: i32,
    flags: u32,
) -> Option<Result<u32, Errno>> {
    if notif(flags) {
        let operation = table.operations.at(key)?;
        let (result, since) = operation.lent.take()?;
        let (slot, copied) = (operation.slot, raw_result as u32 & USAGE_COPIED != 0);
        let result = or_copy(table, key, result);
        table.counters.copied += u64::from(copied);
        if !copied {
            table.counters.zero_copy_bytes += u64::from(result.unwrap_or(0));
        }
        table.handles.entry(slot).zero_copy.done(copied, Instant::now().duration_since(since));
        return Some(result);
    }
    if more(flags) {
        let operation = table.operations.at(key)?;
        operation.lent = Some((result, Instant::now()));
        if operation.cancelled {
            let slot = operation.slot;
            abandon(table, slot);
        }
        return None;
    }
    Some(or_copy(table, key, result))
}

/// Without CAP_IPC_LOCK, zero-copy buffers count against RLIMIT_MEMLOCK. A zero-copy send that hits the limit resumes
/// as a copying send. If that fails too, the error is final.
fn or_copy(table: &mut OpTable, key: Key, result: Result<u32, Errno>) -> Result<u32, Errno> {
    let Err(Errno::ENOMEM | Errno::ENOBUFS) = result else { return result };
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
    use crate::buffers::{BufferId, Pool, Preference, Span};
    use crate::proactor::Options;
    use crate::proactor::op_table::Request;

    /// include/uapi/linux/io_uring.h: IORING_CQE_F_MORE, IORING_CQE_F_NOTIF.
    const MORE: u32 = 2;
    const NOTIF: u32 = 8;
    const PART: u32 = 64 << 10;

    /// A large send that is partly complete.
    fn begun() -> (OpTable, Key) {
        let options = Options { large_count: 1, small_count: 1, ..Options::default() };
        let pool = Pool::map(options.large(), options.small(), Preference::Never, Preference::Never).unwrap();
        let mut table = OpTable::new(pool, &options);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (handle, _) = table.handles.insert(near.into()).unwrap();
        let span = Span { buffer: BufferId(0), start: 0, length: 3 * PART };
        table.begin(Kind::SendAll, handle, 0, span, 7);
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
    fn forced_zero_copy_also_falls_back_to_copying() {
        let streams = Streams::new(IoModes::new(SendMode::ZeroCopy, ReceiveMode::WaitAll), true);
        let (mut table, key) = begun();
        let before = *table.operations.at(key).unwrap();
        assert!(streams.uses_zero_copy(&mut table, &before));
        // On loopback, the kernel reports every send as copied.
        table.handles.entry(before.slot).zero_copy.done(true, Duration::ZERO);
        assert_eq!(handle_completion(&mut table, key, Err(Errno::ENOMEM), -12, 0), Some(Err(Errno::EAGAIN)));
        let after = *table.operations.at(key).unwrap();
        assert!(!streams.uses_zero_copy(&mut table, &after));
    }

    #[test]
    fn zero_copy_falls_back_to_copying_on_enomem() {
        for completes_twice in [true, false] {
            let (mut table, key) = begun();
            let refused = Err(Errno::ENOMEM);
            let end = if completes_twice {
                assert_eq!(handle_completion(&mut table, key, refused, -12, MORE), None);
                // The kernel reports a send that pinned nothing as copied.
                handle_completion(&mut table, key, Err(Errno::UnknownErrno), i32::MIN, NOTIF)
            } else {
                handle_completion(&mut table, key, refused, -12, 0)
            };
            table.step(key, end.unwrap());
            assert_eq!(started(&mut table), key, "the send resumes");
            let operation = *table.operations.at(key).unwrap();
            assert_eq!(operation.rest().start, PART, "with what is left");
            let zero_copy = &mut table.handles.entry(operation.slot).zero_copy;
            assert!(!zero_copy.is_due(|| panic!("not asked for")), "by a copy");
            // A copying send has no fallback.
            assert_eq!(handle_completion(&mut table, key, refused, -12, 0), Some(refused));
        }
    }
}
