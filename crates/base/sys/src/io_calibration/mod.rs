//! Calibrates I/O modes by sending the same stream over loopback in each mode. `dwcp bench io` shows all modes. The
//! dataplane measures only the two receive modes that it chooses between, and caches the result.
//!
//! Loopback predicts the receiver's CPU cost on a real NIC, but not the benefit of zero-copy. That is measured on each
//! connection at run time ([`crate::proactor::SendMode::Measured`]).

mod cache;
mod file;

use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use nix::time::ClockId;

pub use self::cache::{remember, remembered};

use crate::proactor::{
    BackendChoice, BufferId, Handle, IoModes, Options, Proactor, ReceiveMode, SendMode, Span, Wait,
};

/// An I/O mode to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IoMode {
    /// Plain copying sends and receives.
    Plain,
    /// Zero-copy sends.
    ZeroCopy,
    /// Receives with a low-water mark.
    LowWater,
    /// A file is read into buffers, which are sent.
    FileRead,
}

impl IoMode {
    /// All modes.
    pub const ALL: [Self; 4] = [Self::Plain, Self::ZeroCopy, Self::LowWater, Self::FileRead];

    /// The display name, which lists the operations used.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "SEND, RECV",
            Self::ZeroCopy => "SEND_ZC, RECV",
            Self::LowWater => "SEND, RECV with SO_RCVLOWAT",
            Self::FileRead => "file: READ, SEND",
        }
    }
}

/// The measured performance of a mode.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Measurement {
    /// Bytes per second.
    pub bytes_per_s: f64,
    /// CPU seconds per GiB, for sender and receiver together.
    pub cpu_s_per_gib: f64,
    /// Whether the kernel reported copying a zero-copy send.
    pub copied: bool,
}

/// A mode could not be measured.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    /// The kernel lacks or refuses the mode, for this one-line reason.
    #[error("{0}")]
    NotOffered(String),
    /// A socket, file or thread operation failed.
    #[error("{0}")]
    System(#[from] io::Error),
}

/// Sends `bytes` bytes in the given mode and waits until they have arrived.
///
/// # Errors
/// [`TrialError`].
pub fn measure(mode: IoMode, bytes: u64) -> Result<Measurement, TrialError> {
    let count = bytes.div_ceil(u64::from(SPAN_BYTES));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    let began = Instant::now();
    let receiver = thread::Builder::new()
        .name("trial".into())
        .spawn(move || carry(far, &options(mode), count, Proactor::recv_all))?;
    let sent = match mode {
        IoMode::FileRead => file::read_and_send(near, &options(mode), count).map(Spent::uncopied),
        _ => carry(near, &options(mode), count, Proactor::send_all),
    };
    let received = receiver.join().map_err(|_| io::Error::other("the receiver panicked"))?;
    // If both sides fail, the sender's error is the cause.
    let (sent, received) = (sent?, received?);
    let seconds = began.elapsed().as_secs_f64();
    let cpu = sent.time + received.time;
    let moved = (count * u64::from(SPAN_BYTES)) as f64;
    Ok(Measurement {
        bytes_per_s: moved / seconds.max(1e-9),
        cpu_s_per_gib: cpu.as_secs_f64() * f64::from(1 << 30) / moved,
        copied: sent.copied,
    })
}

/// The resources that one side used.
struct Spent {
    /// CPU time of its thread.
    time: Duration,
    copied: bool,
}

impl Spent {
    /// For modes without zero-copy.
    fn uncopied(time: Duration) -> Self {
        Self { time, copied: false }
    }
}

/// Selects the receive mode for this host from the medians of a few rounds, which takes a few tenths of a second.
/// Returns `None` if the host was too busy for a valid measurement.
///
/// # Errors
/// [`TrialError`].
pub fn choose_receive_path() -> Result<Option<ReceiveMode>, TrialError> {
    let (mut plain, mut low_water) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        plain.push(measure(IoMode::Plain, ROUND_BYTES)?);
        low_water.push(measure(IoMode::LowWater, ROUND_BYTES)?);
    }
    let is_alone = |stats: &Measurement| {
        // Threads that had to wait for a core use less CPU time than the elapsed time.
        stats.cpu_s_per_gib * stats.bytes_per_s / f64::from(1 << 30) > ALONE_CORES_MIN
    };
    if !plain.iter().chain(&low_water).any(is_alone) {
        return Ok(None);
    }
    Ok(Some(decide(median(&plain), median(&low_water))))
}

/// Selects the receive mode from measurements of the plain and low-water modes.
#[must_use]
pub fn decide(plain: Measurement, low_water: Measurement) -> ReceiveMode {
    let saves = low_water.cpu_s_per_gib <= plain.cpu_s_per_gib * CPU_SHARE_MAX;
    let keeps_up = low_water.bytes_per_s >= plain.bytes_per_s * RATE_SHARE_MIN;
    if saves && keeps_up { ReceiveMode::LowWater } else { ReceiveMode::WaitAll }
}

/// The median of each metric.
#[must_use]
pub fn median(stats: &[Measurement]) -> Measurement {
    let middle = |of: fn(&Measurement) -> f64| {
        let mut values: Vec<f64> = stats.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or_default()
    };
    Measurement {
        bytes_per_s: middle(|stats| stats.bytes_per_s),
        cpu_s_per_gib: middle(|stats| stats.cpu_s_per_gib),
        copied: stats.iter().any(|stats| stats.copied),
    }
}

fn options(mode: IoMode) -> Options {
    let send = if mode == IoMode::ZeroCopy { SendMode::ZeroCopy } else { SendMode::Copy };
    let receive = if mode == IoMode::LowWater { ReceiveMode::LowWater } else { ReceiveMode::WaitAll };
    Options {
        backend: BackendChoice::IoUring,
        large_count: BUFFERS,
        large_bytes: SPAN_BYTES,
        small_count: 0,
        paths: IoModes::new(send, receive),
        // The reserved hugepages are for the workers, which may start at the same time.
        hugepages: crate::buffers::Preference::Never,
        ..Options::default()
    }
}

fn open(options: &Options) -> Result<Proactor, TrialError> {
    let proactor = Proactor::open(options).map_err(|error| TrialError::NotOffered(error.to_string()))?;
    if options.paths.send() == SendMode::ZeroCopy
        && let Some(feature) = proactor.features().iter().find(|feature| feature.name == "SEND_ZC")
        && let Some(refusal) = &feature.refusal
    {
        return Err(TrialError::NotOffered(refusal.clone()));
    }
    Ok(proactor)
}

/// An operation of [`Proactor`] on a stream.
type Operation = fn(&mut Proactor, Handle, Span, u64);

/// Keeps all buffers busy until `count` operations have completed.
fn carry(
    stream: TcpStream,
    options: &Options,
    count: u64,
    operation: Operation,
) -> Result<Spent, TrialError> {
    let began = thread_time();
    let mut proactor = open(options)?;
    let handle = proactor.add(stream.into()).map_err(io::Error::other)?;
    let mut begun = u64::from(BUFFERS).min(count);
    for buffer in 0..begun {
        operation(&mut proactor, handle, span(buffer), buffer);
    }
    let (mut done, mut completions) = (0, Vec::new());
    while done < count {
        proactor.turn(Wait::Until(TIMEOUT), &mut completions).map_err(io::Error::other)?;
        if completions.is_empty() {
            return Err(io::Error::from(io::ErrorKind::TimedOut).into());
        }
        for completion in completions.drain(..) {
            whole(completion.result)?;
            done += 1;
            if begun < count {
                operation(&mut proactor, handle, span(completion.token), completion.token);
                begun += 1;
            }
        }
    }
    Ok(Spent { time: thread_time().saturating_sub(began), copied: proactor.counters().copied > 0 })
}

/// Fails on a short transfer, which means that the other side has closed.
fn whole(result: Result<u32, nix::errno::Errno>) -> Result<(), io::Error> {
    if result? < SPAN_BYTES { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

fn span(buffer: u64) -> Span {
    Span { buffer: BufferId(buffer as u32), start: 0, length: SPAN_BYTES }
}

fn thread_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from)
}

/// The size of one span, which equals that of a chunk.
const SPAN_BYTES: u32 = 512 << 10;
/// The number of buffers that a busy lane cycles through.
const BUFFERS: u32 = 4;
const TIMEOUT: Duration = Duration::from_secs(10);
const ROUNDS: usize = 3;
const ROUND_BYTES: u64 = 64 << 20;
/// If both sides together used fewer cores than this, other processes were competing for them.
const ALONE_CORES_MIN: f64 = 0.8;
/// The low-water mode must save at least 10% of CPU time and lose at most 10% of throughput.
const CPU_SHARE_MAX: f64 = 0.9;
const RATE_SHARE_MIN: f64 = 0.9;

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn every_mode_transfers_or_reports_why_not() {
        for mode in IoMode::ALL {
            match measure(mode, 8 << 20) {
                Ok(stats) => {
                    assert!(stats.bytes_per_s > 0.0 && stats.cpu_s_per_gib > 0.0, "{mode:?}: {stats:?}");
                }
                Err(TrialError::NotOffered(why)) => println!("{}: not offered here: {why}", mode.name()),
                Err(error) => panic!("{mode:?}: {error}"),
            }
        }
    }

    #[test]
    fn low_water_must_save_cpu_and_keep_throughput() {
        let stats = |bytes_per_s, cpu_s_per_gib| Measurement { bytes_per_s, cpu_s_per_gib, copied: false };
        let plain = stats(4e9, 0.5);
        assert_eq!(decide(plain, stats(3.9e9, 0.4)), ReceiveMode::LowWater);
        assert_eq!(decide(plain, stats(3.9e9, 0.48)), ReceiveMode::WaitAll);
        assert_eq!(decide(plain, stats(2.9e9, 0.3)), ReceiveMode::WaitAll);
        assert_eq!(median(&[stats(1.0, 9.0), stats(3.0, 7.0), stats(2.0, 8.0)]), stats(2.0, 8.0));
    }
}
