//! The emulated links of the benchmarks `wan`, `first` and `versions`: their parameters, the host settings at both
//! ends, and the counters for a measurement.
use std::fmt;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Result;
use dwcp_testkit::{Process, try_until};
use dwcp_wan::{Counters, Emulator, LinkSpec, Namespace, Snapshot};

use crate::scratch::Scratch;

/// The parameters of a symmetric link.
#[derive(Debug)]
pub struct LinkProfile {
    /// The label in tables.
    pub name: &'static str,
    /// Its rate.
    pub rate_bits_per_s: u64,
    /// One-way delay.
    delay_ms: u64,
    /// Maximum extra delay.
    jitter_ms: u64,
    /// Fraction of segments lost.
    pub loss: f64,
}

impl LinkProfile {
    /// The mean RTT in seconds.
    #[must_use]
    pub fn rtt_s(&self) -> f64 {
        (2 * self.delay_ms + self.jitter_ms) as f64 / 1e3
    }

    /// The emulator's specification of one direction.
    fn spec(&self) -> String {
        let Self { rate_bits_per_s, delay_ms, jitter_ms, loss, .. } = self;
        format!("rate={rate_bits_per_s}bit,delay={delay_ms}ms,jitter={jitter_ms}ms,loss={}%", loss * 100.0)
    }
}

/// The link for new versions of the data set.
pub const VERSIONS_LINK: LinkProfile = LinkProfile {
    name: "100 Mbit/s 40 ms",
    rate_bits_per_s: GBIT / 10,
    delay_ms: 20,
    jitter_ms: 0,
    loss: 0.0,
};

/// The link for first transfers of the data set.
pub const SLOW_LINK: LinkProfile = LinkProfile {
    name: "200 Mbit/s 50 ms",
    rate_bits_per_s: GBIT / 5,
    delay_ms: 25,
    jitter_ms: 0,
    loss: 0.0,
};

/// The link for fairness measurements.
pub const SHARED_LINK: LinkProfile = LinkProfile {
    name: "100 Mbit/s 80 ms 0%",
    rate_bits_per_s: GBIT / 10,
    delay_ms: 40,
    jitter_ms: 0,
    loss: 0.0,
};

/// Each bottleneck has a buffer of one BDP.
pub const LINKS: &[LinkProfile] = &[
    LinkProfile { name: "1 Gbit/s 20 ms 0%", rate_bits_per_s: GBIT, delay_ms: 10, jitter_ms: 0, loss: 0.0 },
    LinkProfile { name: "1 Gbit/s 100 ms 0%", rate_bits_per_s: GBIT, delay_ms: 50, jitter_ms: 0, loss: 0.0 },
    LinkProfile {
        name: "1 Gbit/s 100 ms 0.1%",
        rate_bits_per_s: GBIT,
        delay_ms: 50,
        jitter_ms: 0,
        loss: 0.001,
    },
    LinkProfile { name: "1 Gbit/s 100 ms 1%", rate_bits_per_s: GBIT, delay_ms: 50, jitter_ms: 0, loss: 0.01 },
    LinkProfile {
        name: "100 Mbit/s 200 ms 2%",
        rate_bits_per_s: GBIT / 10,
        delay_ms: 100,
        jitter_ms: 0,
        loss: 0.02,
    },
    // Like a radio link: the one-way delay varies between 20 and 40 ms.
    LinkProfile {
        name: "100 Mbit/s 40-80 ms 0.1%",
        rate_bits_per_s: GBIT / 10,
        delay_ms: 20,
        jitter_ms: 20,
        loss: 0.001,
    },
];

/// Small files use the loss-free 100 ms link.
pub const LINK_FOR_TREES: &LinkProfile = &LINKS[1];

const GBIT: u64 = 1_000_000_000;

/// Congestion control of a row's sockets.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Congestion {
    /// RFC 9438.
    Cubic,
    /// Version 1 of BBR.
    Bbr,
}

impl Congestion {
    /// The kernel's name for it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Cubic => "cubic",
            Self::Bbr => "bbr",
        }
    }
}

impl fmt::Display for Congestion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// Host tuning.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Tuning {
    /// The kernel's defaults.
    None,
    /// TCP buffers may grow to 64 MiB at both ends.
    LargeBuffers,
}

impl fmt::Display for Tuning {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::None => ", untuned",
            Self::LargeBuffers => ", tuned",
        })
    }
}

/// A running emulated link.
pub struct EmulatedLink {
    /// Its parameters.
    pub link: &'static LinkProfile,
    emulator: Emulator,
}

/// Kernel and link counters for one measurement.
#[derive(Debug, Clone)]
pub struct LinkCounters {
    /// Fraction of the first end's TCP segments that were retransmissions.
    pub resent: f64,
    /// The forward direction after [`SETTLED`], or the whole measurement if it was shorter.
    pub settled: Counters,
    /// The forward direction for the whole measurement.
    pub all: Counters,
    /// The reverse direction for the whole measurement.
    pub back: Counters,
}

impl EmulatedLink {
    /// Creates a link.
    ///
    /// # Errors
    /// Fails without the required capabilities or a TUN device.
    pub fn create(link: &'static LinkProfile) -> Result<Self> {
        Ok(Self { link, emulator: Emulator::start(&LinkSpec::both_ways(&link.spec())?)? })
    }

    /// The sending end.
    #[must_use]
    pub fn first(&self) -> &Namespace {
        self.emulator.first()
    }

    /// The receiving end.
    #[must_use]
    pub fn second(&self) -> &Namespace {
        self.emulator.second()
    }

    /// Applies `tuning` to both ends.
    ///
    /// # Errors
    /// Fails if a sysctl cannot be set.
    pub fn tune(&self, tuning: Tuning) -> io::Result<()> {
        if tuning == Tuning::LargeBuffers {
            allow_large_buffers(&self.emulator)?;
        }
        Ok(())
    }

    /// Applies `tuning`, and sets the route's congestion control for programs that do not select one (ip-route(8),
    /// `congctl`).
    ///
    /// # Errors
    /// Fails if a setting cannot be applied.
    pub fn prepare(&self, congestion: Congestion, tuning: Tuning) -> io::Result<()> {
        self.tune(tuning)?;
        for (end, peer) in [(self.first(), SECOND), (self.second(), FIRST)] {
            end.ip(&format!("route change {peer} dev wan0 congctl {}", congestion.name()))?;
        }
        Ok(())
    }

    /// Runs `work` and returns its result with the counters for that period.
    ///
    /// # Errors
    /// Fails if `work` fails.
    pub fn count<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(T, LinkCounters)> {
        let tcp = self.first().tcp_totals()?;
        let (over, is_over) = mpsc::channel::<()>();
        let before = self.emulator.snapshot();
        let (done, settled) = std::thread::scope(|scope| {
            let at_settled = scope.spawn(move || match is_over.recv_timeout(SETTLED) {
                Err(mpsc::RecvTimeoutError::Timeout) => Some(self.emulator.snapshot()),
                Ok(()) | Err(mpsc::RecvTimeoutError::Disconnected) => None,
            });
            let done = work();
            drop(over);
            (done, at_settled.join().unwrap_or_default())
        });
        let (tcp_end, end) = (self.first().tcp_totals()?, self.emulator.snapshot());
        let (sent, resent) = (tcp_end.sent - tcp.sent, tcp_end.resent - tcp.resent);
        let resent = resent as f64 / (sent + resent).max(1) as f64;
        Ok((
            done?,
            LinkCounters {
                resent,
                settled: end.there.since(&settled.unwrap_or_else(|| before.clone()).there),
                all: end.there.since(&before.there),
                back: end.back.since(&before.back),
            },
        ))
    }

    /// Stops the link and returns its final counters.
    ///
    /// # Errors
    /// Fails if the emulator has failed.
    pub fn close(self) -> Result<Snapshot> {
        Ok(self.emulator.stop()?)
    }
}

/// Lets TCP buffers grow to 64 MiB at both ends.
///
/// # Errors
/// Fails if a sysctl cannot be set.
pub fn allow_large_buffers(emulator: &Emulator) -> io::Result<()> {
    for end in [emulator.first(), emulator.second()] {
        end.set("net/ipv4/tcp_rmem", "4096 131072 67108864")?;
        end.set("net/ipv4/tcp_wmem", "4096 65536 67108864")?;
    }
    Ok(())
}

/// Starts a program at one end.
///
/// # Errors
/// Fails if the program cannot be started.
pub fn start(end: &Namespace, command: &mut Command) -> Result<Process> {
    end.run(|| Process::spawn(command))
}

/// Waits until a port is listening at one end. It does not connect, because some servers accept only one client.
///
/// # Errors
/// Fails on timeout.
pub fn await_listener(end: &Namespace, port: u16) -> Result<()> {
    // `sl local_address rem_address st …`; state 0A is LISTEN.
    let wanted = format!(":{port:04X}");
    let read = |name| fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
    end.run(|| {
        try_until(&format!("port {port} is open"), || {
            let tables = read("tcp") + &read("tcp6");
            let listens = |line: &str| {
                let mut fields = line.split_whitespace().skip(1);
                fields.next().is_some_and(|local| local.ends_with(&wanted)) && fields.nth(1) == Some("0A")
            };
            tables.lines().any(listens)
        })
    })
}

/// Starts an rsync daemon at the second end, and returns it with its target directory.
///
/// # Errors
/// Fails if it does not start.
pub fn rsync_daemon(wan: &EmulatedLink, scratch: &Scratch, port: u16) -> Result<(Process, PathBuf)> {
    rsync_daemon_at(wan.second(), scratch, port)
}

/// As [`rsync_daemon`], in any namespace.
///
/// # Errors
/// Fails if it does not start.
pub fn rsync_daemon_at(end: &Namespace, scratch: &Scratch, port: u16) -> Result<(Process, PathBuf)> {
    let to = scratch.fresh("to")?;
    let configuration = scratch.path().join("rsyncd.conf");
    // The timeout ends a session whose client was killed.
    let text = format!(
        "use chroot = no\nuid = 0\ngid = 0\ntimeout = 30\n[data]\npath = {}\nread only = no\n",
        to.display()
    );
    fs::write(&configuration, text)?;
    let mut daemon = Command::new("rsync");
    daemon.args(["--daemon", "--no-detach", &format!("--port={port}")]);
    daemon.arg(format!("--config={}", configuration.display()));
    let daemon = start(end, daemon.stdin(Stdio::null()))?;
    await_listener(end, port)?;
    Ok((daemon, to))
}

/// Length of a stream's startup phase.
pub const SETTLED: Duration = Duration::from_secs(2);
/// Address of the sending end.
pub const FIRST: &str = "10.78.0.1";
/// Address of the receiving end.
pub const SECOND: &str = "10.78.0.2";
