//! The load generator: keeps a fixed number of transactions in flight at each replica, and tracks how many transactions
//! each replica has applied.
use std::collections::VecDeque;
use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::row::{Row, Signed};
use super::{PAYLOAD_BYTES, signatures, wire};
use crate::harness::measure::{Cost, process_cpu};
use crate::runner::statistics::latency_stats;
use crate::runner::{Stats, setting};

/// The client's view of one replica.
#[derive(Default)]
struct Progress {
    applied: AtomicU64,
    batches: AtomicU64,
    refused: AtomicU64,
    latencies: Mutex<Vec<f64>>,
}

/// Drives all replicas for one window, each over its own connection.
///
/// # Errors
/// Fails if a replica exits or rejects transactions, which invalidates the measurement.
pub(super) fn drive(
    row: &Row,
    window: Duration,
    connect: impl Fn(u16) -> Result<TcpStream>,
    cpu: impl Fn() -> Result<Duration>,
) -> Result<Stats> {
    let mut all = Vec::new();
    for number in 0..row.replicas {
        let progress = Arc::new(Progress::default());
        let (stream, row, writer) = (connect(number)?, *row, Arc::clone(&progress));
        // The thread ends when the replica closes the connection.
        std::thread::spawn(move || serve(stream, number, row, &writer));
        all.push(progress);
    }
    std::thread::sleep(Duration::from_secs(2));
    all.iter().for_each(|progress| progress.latencies.lock().unwrap_or_else(PoisonError::into_inner).clear());
    // Count only voters: non-voting replicas fetch and apply later.
    let voters: Vec<_> =
        row.epoch_config()?.committee.iter().map(|voter| Arc::clone(&all[usize::from(voter.0)])).collect();
    let slowest =
        || voters.iter().map(|progress| progress.applied.load(Ordering::Relaxed)).min().unwrap_or(0);
    let batches = || voters[0].batches.load(Ordering::Relaxed);
    let own = || process_cpu(std::process::id());
    let (begin, before, cpu_before) = (Instant::now(), (slowest(), batches()), cpu()? + own()?);
    std::thread::sleep(window);
    let (seconds, after, cpu_after) =
        (begin.elapsed().as_secs_f64(), (slowest(), batches()), cpu()? + own()?);
    let refused: u64 = all.iter().map(|progress| progress.refused.load(Ordering::Relaxed)).sum();
    ensure!(refused == 0, "{refused} transactions were refused");
    let mut latencies: Vec<f64> = Vec::new();
    for progress in &all {
        latencies.extend(progress.latencies.lock().unwrap_or_else(PoisonError::into_inner).iter());
    }

    let transactions = after.0 - before.0;
    let batch = transactions as f64 / (after.1 - before.1).max(1) as f64;
    let cost = Cost { wall_s: seconds, cpu_s: (cpu_after - cpu_before).as_secs_f64() };
    Ok(super::throughput(transactions as f64, cost)?
        .join(latency_stats(&latencies, None))
        .and("tx a batch", batch))
}

/// Transactions in flight per replica: enough to fill three quarters of the allowed batches, but no more than can
/// complete within the window.
fn in_flight(row: &Row) -> u64 {
    const BATCHES: u64 = 48;
    let per_batch = row.batch_bytes as u64 / (PAYLOAD_BYTES as u64 + 20);
    // If a frame needs several batches, its last one may close partly filled. Counting that batch as full would exceed
    // the allowed batches, and the replica would refuse transactions.
    let transactions =
        if per_batch < FRAME { BATCHES / FRAME.div_ceil(per_batch) * FRAME } else { BATCHES * per_batch };
    transactions.min(if row.signed == Signed::Each { 1024 } else { 16_384 })
}

/// Fills the in-flight window, then waits for the replica's progress report.
fn serve(mut stream: TcpStream, replica: u16, row: Row, progress: &Progress) -> Result<()> {
    let in_flight = setting("DWCP_BENCH_IN_FLIGHT", in_flight(&row));
    let mut reports = BufReader::new(stream.try_clone()?);
    let mut frame = Vec::new();
    wire::write_frame(&mut frame, &[7; PAYLOAD_BYTES * FRAME as usize])?;
    let (mut sent, mut own) = (0, 0);
    // Each frame's cumulative transaction count and send time.
    let mut times = VecDeque::new();
    loop {
        while sent + FRAME <= own + in_flight {
            let payloads = &mut frame[wire::LENGTH_BYTES..];
            // Make each payload unique.
            for (number, payload) in (sent..).zip(payloads.chunks_mut(PAYLOAD_BYTES)) {
                payload[..8].copy_from_slice(&(u64::from(replica) << 48 | number).to_le_bytes());
            }
            match row.signed {
                Signed::Nothing => {}
                Signed::Frames => signatures::sign_frame(replica, sent, payloads),
                Signed::Each => {
                    for (number, payload) in (sent..).zip(payloads.chunks_mut(PAYLOAD_BYTES)) {
                        payload.copy_from_slice(&signatures::signed(replica, number));
                    }
                }
            }
            sent += FRAME;
            times.push_back((sent, Instant::now()));
            stream.write_all(&frame)?;
        }
        let mut bytes = [0; 32];
        reports.read_exact(&mut bytes)?;
        let count = |index: usize| {
            bytes[8 * index..8 * index + 8].iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
        };
        progress.applied.store(count(0), Ordering::Relaxed);
        progress.batches.store(count(1), Ordering::Relaxed);
        progress.refused.store(count(3), Ordering::Relaxed);
        own = count(2);
        // One author's batches are applied in order, so the applied transactions are a prefix of those sent.
        while times.front().is_some_and(|(last, _)| *last <= own) {
            let took = times.pop_front().map(|(_, at): (u64, Instant)| at.elapsed().as_secs_f64());
            progress.latencies.lock().unwrap_or_else(PoisonError::into_inner).extend(took);
        }
    }
}

/// Transactions per frame.
pub(super) const FRAME: u64 = 128;
