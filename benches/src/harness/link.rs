//! Links between two network namespaces, the programs at their ends, and their counters during a measurement.
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::{LazyLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_testkit::{Process, Wait};
use dwcp_wan::{Counters, Emulator, LinkSpec, Namespace, TcpTotals};

use crate::runner::{Skipped, Stats};

/// Fails with [`Skipped`] if this machine cannot emulate links.
pub(crate) fn require_emulator() -> Result<()> {
    static REASON: LazyLock<Option<String>> = LazyLock::new(dwcp_wan::unavailable);
    REASON.clone().map_or(Ok(()), |reason| Err(Skipped(reason).into()))
}

/// Starts a symmetric link. The delay is one-way, and the bottleneck has a buffer of one BDP.
pub(crate) fn emulate(spec: &str) -> Result<Emulator> {
    require_emulator()?;
    Ok(Emulator::start(&LinkSpec::both_ways(spec)?)?)
}

/// Measures on a new link, so that no state carries over. The statistics are void if the emulator fell behind.
pub(crate) fn on_link(spec: &str, measure: impl FnOnce(&Emulator) -> Result<Stats>) -> Result<Stats> {
    let wan = emulate(spec)?;
    let stats = measure(&wan)?;
    Ok(stats.void(wan.stop()?.void()))
}

/// Two namespaces with the addresses [`FIRST`] and [`SECOND`], which a veth pair connects.
pub(crate) fn veth() -> Result<[Namespace; 2]> {
    let ends = [Namespace::new()?, Namespace::new()?];
    ends[1].run(|| {
        ends[0].ip(&format!("link add wan0 type veth peer name wan0 netns {}", nix::unistd::gettid()))
    })?;
    for (end, address) in ends.iter().zip([FIRST, SECOND]) {
        end.ip(&format!("address add {address}/24 dev wan0"))?;
        end.ip("link set wan0 up")?;
    }
    Ok(ends)
}

/// Lets TCP buffers grow to 64 MiB at both ends.
pub(crate) fn allow_large_buffers(wan: &Emulator) -> Result<()> {
    for end in [wan.first(), wan.second()] {
        end.set("net/ipv4/tcp_rmem", "4096 131072 67108864")?;
        end.set("net/ipv4/tcp_wmem", "4096 65536 67108864")?;
    }
    Ok(())
}

/// The result of some work, and the counters of the kernel and the link for its duration.
pub(crate) struct Counted<T> {
    pub(crate) result: T,
    pub(crate) seconds: f64,
    pub(crate) resent_percent: f64,
    /// The forward direction after [`SETTLED`], or the whole measurement if it was shorter.
    pub(crate) settled: Counters,
    /// The forward direction.
    pub(crate) there: Counters,
    /// The bytes of both directions, with all headers.
    pub(crate) wire_bytes: u64,
}

impl<T> Counted<T> {
    /// The same counters with another result.
    pub(crate) fn with<U>(self, result: U) -> Counted<U> {
        let Self { seconds, resent_percent, settled, there, wire_bytes, .. } = self;
        Counted { result, seconds, resent_percent, settled, there, wire_bytes }
    }
}

pub(crate) fn count<T>(wan: &Emulator, work: impl FnOnce() -> Result<T>) -> Result<Counted<T>> {
    let tcp = wan.first().tcp_totals()?;
    let (over, is_over) = mpsc::channel::<()>();
    let before = wan.snapshot();
    thread::scope(|scope| {
        let is_settled = move || is_over.recv_timeout(SETTLED) == Err(mpsc::RecvTimeoutError::Timeout);
        let settled = scope.spawn(move || is_settled().then(|| wan.snapshot()));
        let started = Instant::now();
        let result = work()?;
        let seconds = started.elapsed().as_secs_f64();
        drop(over);
        let settled = settled.join().unwrap_or_default();
        let end = wan.snapshot();
        let there = end.there.since(&before.there);
        Ok(Counted {
            result,
            seconds,
            resent_percent: resent_percent(wan.first(), Some(tcp))?,
            settled: end.there.since(&settled.as_ref().unwrap_or(&before).there),
            wire_bytes: there.bytes + end.back.since(&before.back).bytes,
            there,
        })
    })
}

/// The retransmitted share of an end's TCP segments since `before`, or since its creation.
pub(crate) fn resent_percent(end: &Namespace, before: Option<TcpTotals>) -> Result<f64> {
    let now = end.tcp_totals()?;
    let sent = now.sent - before.map_or(0, |before| before.sent);
    let resent = now.resent - before.map_or(0, |before| before.resent);
    Ok(100.0 * resent as f64 / (sent + resent).max(1) as f64)
}

/// Runs a program at one end. Returns false if it had to be killed at the limit.
pub(crate) fn finishes(end: &Namespace, command: &mut Command, limit: Duration) -> Result<bool> {
    let mut running = end.run(|| Process::spawn(command.stdout(Stdio::null())))?;
    let wait = Wait::up_to(limit).every(Duration::from_millis(2));
    let Ok(status) = wait.try_until("the program exits", || running.try_wait().transpose()) else {
        return Ok(false);
    };
    ensure!(status?.success(), "{command:?} failed");
    Ok(true)
}

/// Connects without Nagle's algorithm. It retries, because a listener may take a moment to start.
pub(crate) fn dial(address: impl std::net::ToSocketAddrs) -> Result<TcpStream> {
    let stream = Wait::up_to(Duration::from_secs(20))
        .try_until("the server accepts", || TcpStream::connect(&address))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// 1 Gbit/s with an RTT of 20 ms.
pub(crate) const GIGABIT: &str = "rate=1gbit,delay=10ms";
/// Length of a stream's startup phase.
pub(crate) const SETTLED: Duration = Duration::from_secs(2);
/// Address of the sending end.
pub(crate) const FIRST: &str = "10.78.0.1";
/// Address of the receiving end.
pub(crate) const SECOND: &str = "10.78.0.2";
/// IPv4 and TCP with timestamps take 52 of 1,500 bytes.
pub(crate) const PAYLOAD_SHARE: f64 = 1448.0 / 1500.0;
