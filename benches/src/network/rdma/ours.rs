//! Our stream: two proactors, each on its own thread, connected by a queue pair.
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use dwcp_abi::wire::rdma::BULK_BYTES_MAX;
use dwcp_sys::proactor::{BufferId, Completion, Options, Proactor, Span, Wait};
use dwcp_sys::rdma::{Device, QueuePair, SharedReceives};

/// A chunk with its headers.
const SEND_BYTES: u32 = 512 * 1024;
/// The benchmark uses as many buffers as a dataplane worker keeps hot, and as many spares.
const BUFFERS: u32 = 4;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends `bytes` and waits until the other end has received them all.
pub(super) fn megabytes_per_s(bytes: u64) -> Result<f64> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let line = TcpStream::connect(listener.local_addr()?)?;
    let (far_line, _) = listener.accept()?;
    let near = Ipv4Addr::LOCALHOST.into();
    let [one, other] = [Device::open("rxe0", 1, &[])?, Device::open("rxe1", 1, &[])?];
    let first = one.prepare(near, None, SharedReceives::new(&one))?;
    let second = other.prepare(near, Some(first.end()), SharedReceives::new(&other))?;
    let (first_end, second_end) = (*first.end(), *second.end());
    let (pair, far_pair) = (first.connect(&second_end)?, second.connect(&first_end)?);
    let count = bytes.div_ceil(u64::from(SEND_BYTES));
    // As in perftest, timing starts when both ends are ready.
    let (signal_ready, is_ready) = sync_channel(1);
    let receiver = thread::spawn(move || {
        move_all(far_line, far_pair, count, Proactor::recv_all_discarding, || Ok(signal_ready.send(())?))
            .map(drop)
    });
    // The last sends complete before they have arrived, so their queue pair must outlive the receiver.
    let (started, _sender) = move_all(line, pair, count, Proactor::send_discarding, || Ok(is_ready.recv()?))?;
    receiver.join().map_err(|_| anyhow!("the receiver panicked"))??;
    Ok(count as f64 * f64::from(SEND_BYTES) / 1e6 / started.elapsed().as_secs_f64())
}

type Operation = fn(&mut Proactor, dwcp_sys::proactor::Handle, Span, u64);

/// Keeps all buffers busy until `count` operations are done. Returns the start time and the proactor.
fn move_all(
    line: TcpStream,
    pair: QueuePair,
    count: u64,
    operation: Operation,
    ready: impl FnOnce() -> Result<()>,
) -> Result<(Instant, Proactor)> {
    let options = Options {
        large_count: 2 * BUFFERS,
        large_bytes: BULK_BYTES_MAX,
        small_count: 0,
        ..Options::default()
    };
    let mut proactor = Proactor::open(&options)?;
    let handle = proactor.add_pair(line.into(), pair)?;
    let span = |buffer| Span { buffer: BufferId(buffer), start: 0, length: SEND_BYTES };
    (BUFFERS..2 * BUFFERS).for_each(|buffer| proactor.add_spare(BufferId(buffer)));
    // The first operation registers the memory.
    let mut completions = Vec::new();
    operation(&mut proactor, handle, span(0), 0);
    wait(&mut proactor, &mut completions)?;
    completions.remove(0).result?;
    ready()?;
    let (started, mut begun) = (Instant::now(), 0);
    while begun < count.min(u64::from(BUFFERS)) {
        operation(&mut proactor, handle, span(begun as u32), begun);
        begun += 1;
    }
    let mut done = 0;
    while done < count {
        wait(&mut proactor, &mut completions)?;
        for completion in completions.drain(..) {
            let error = proactor.pair_error(handle).unwrap_or("unknown error");
            let moved = completion.result.with_context(|| error.to_owned())?;
            ensure!(moved == SEND_BYTES, "short transfer");
            done += 1;
            if begun < count {
                operation(&mut proactor, handle, span(completion.token as u32), completion.token);
                begun += 1;
            }
        }
    }
    Ok((started, proactor))
}

fn wait(proactor: &mut Proactor, completions: &mut Vec<Completion>) -> Result<()> {
    let start = Instant::now();
    while completions.is_empty() {
        ensure!(start.elapsed() < TIMEOUT, "the stream is stalled");
        proactor.turn(Wait::Until(TIMEOUT), completions)?;
    }
    Ok(())
}
