//! Sets up and tears down a link: two network namespaces, a TUN device and addresses in each, and the relay thread.
//! Further links can join the same two namespaces.
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU8;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

pub use dwcp_sys::tun::Offload;
use dwcp_sys::tun::Tun;
use thiserror::Error;

use crate::counters::Snapshot;
use crate::direction::Direction;
use crate::namespace::Namespace;
use crate::relay::{Channel, Relay, Shared};
use crate::spec::{Spec, SpecError};

/// A link between two ends.
#[derive(Debug, Clone)]
pub struct LinkSpec {
    /// From the first end to the second.
    pub there: Spec,
    /// From the second end to the first.
    pub back: Spec,
    /// Random seed. The same seed and sequence of segments give the same losses.
    pub seed: u64,
    /// Largest IP packet on the wire in bytes.
    pub mtu_bytes: u16,
    /// Whether to enable segmentation offload on the devices. Disabling it is slower but otherwise equivalent.
    pub offload: Offload,
}

impl LinkSpec {
    /// Uses the same specification for both directions.
    ///
    /// # Errors
    /// Fails if `spec` is invalid.
    pub fn both_ways(spec: &str) -> Result<Self, SpecError> {
        let spec: Spec = spec.parse()?;
        Ok(Self { there: spec.clone(), back: spec, seed: 1, mtu_bytes: 1_500, offload: Offload::On })
    }

    /// The base RTT in nanoseconds.
    #[must_use]
    pub fn round_trip_ns(&self) -> u64 {
        self.there.delay_ns + self.back.delay_ns
    }
}

/// Why a link could not be created.
#[derive(Debug, Error)]
pub enum StartError {
    /// Creating a network namespace failed. It requires CAP_SYS_ADMIN.
    #[error("no network namespace: {0}")]
    Namespace(io::Error),
    /// Opening a TUN device failed. It requires `/dev/net/tun` and CAP_NET_ADMIN.
    #[error("no TUN device: {0}")]
    Device(io::Error),
    /// The device cannot be configured.
    #[error("cannot configure the link: {0}")]
    Configuration(io::Error),
}

/// Returns the reason if this user cannot create a link on this machine.
#[must_use]
pub fn unavailable() -> Option<String> {
    let probe = LinkSpec::both_ways("").map(|link| Emulator::start(&link).map(drop));
    probe.ok()?.err().map(|error| error.to_string())
}

/// The packets that a link drops in both directions, without an ICMP error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlackHole {
    /// The link works.
    Off,
    /// Every packet.
    All,
    /// IP packets of more than this many bytes, as in a path MTU black hole (RFC 2923).
    LargerThan(u16),
}

/// A running link. Dropping it stops the relay and releases both namespaces.
#[derive(Debug)]
pub struct Emulator {
    ends: [Namespace; 2],
    number: u8,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<io::Result<Snapshot>>>,
}

impl Emulator {
    /// Addresses of the first end and of the second, on link 0.
    pub const ADDRESSES: [IpAddr; 2] =
        [IpAddr::V4(Ipv4Addr::new(10, 78, 0, 1)), IpAddr::V4(Ipv4Addr::new(10, 78, 0, 2))];
    /// The IPv6 addresses of both ends.
    pub const ADDRESSES_6: [IpAddr; 2] = [
        IpAddr::V6(Ipv6Addr::new(0xfd78, 0, 0, 0, 0, 0, 0, 1)),
        IpAddr::V6(Ipv6Addr::new(0xfd78, 0, 0, 0, 0, 0, 0, 2)),
    ];

    /// Creates the link.
    ///
    /// # Errors
    /// Fails if a namespace or device cannot be created or configured.
    pub fn start(link: &LinkSpec) -> Result<Self, StartError> {
        let ends = [
            Namespace::new().map_err(StartError::Namespace)?,
            Namespace::new().map_err(StartError::Namespace)?,
        ];
        Self::between(ends, 0, link)
    }

    /// Creates another link between the same ends. Link `N` has the device `wanN` and the addresses `10.78.N.1` and
    /// `10.78.N.2`; the link of [`Self::start`] is link 0.
    ///
    /// # Errors
    /// Fails if the number is in use, or if a device cannot be created or configured.
    pub fn add_link(&self, number: NonZeroU8, link: &LinkSpec) -> Result<Self, StartError> {
        let share = |end: &Namespace| end.try_clone().map_err(StartError::Namespace);
        Self::between([share(self.first())?, share(self.second())?], number.get(), link)
    }

    fn between(ends: [Namespace; 2], number: u8, link: &LinkSpec) -> Result<Self, StartError> {
        let device = device_name(number);
        let open = |end: &Namespace| end.run(|| Tun::open(&device, link.offload)).map_err(StartError::Device);
        let tuns = [open(&ends[0])?, open(&ends[1])?];
        for (side, end) in ends.iter().enumerate() {
            configure(end, side, number, link.mtu_bytes).map_err(StartError::Configuration)?;
        }
        let channel = |spec: &Spec, seed: u64| {
            let direction = Direction::new(spec.clone(), link.round_trip_ns(), seed);
            Channel::new(direction, arena_bytes(spec, link.round_trip_ns()))
        };
        // Use independent random streams for the two directions.
        let channels = [channel(&link.there, link.seed), channel(&link.back, !link.seed)];
        let shared = Arc::new(Shared::default());
        let relay = Relay::new(tuns, channels, Arc::clone(&shared));
        let thread = std::thread::Builder::new().name("wan".to_owned()).spawn(move || relay.run());
        Ok(Self { ends, number, shared, thread: Some(thread.map_err(StartError::Configuration)?) })
    }

    /// The name of this link's device at both ends.
    #[must_use]
    pub fn device(&self) -> String {
        device_name(self.number)
    }

    /// This link's IPv4 addresses at the first end and at the second.
    #[must_use]
    pub fn addresses(&self) -> [IpAddr; 2] {
        [1, 2].map(|host| Ipv4Addr::new(10, 78, self.number, host).into())
    }

    /// Selects the packets that are dropped from now on. Packets in flight are still delivered.
    pub fn set_black_hole(&self, black_hole: BlackHole) {
        let bytes_max = match black_hole {
            BlackHole::Off => u64::MAX,
            BlackHole::All => 0,
            BlackHole::LargerThan(bytes) => bytes.into(),
        };
        self.shared.segment_bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// The first end.
    #[must_use]
    pub fn first(&self) -> &Namespace {
        &self.ends[0]
    }

    /// The second end.
    #[must_use]
    pub fn second(&self) -> &Namespace {
        &self.ends[1]
    }

    /// Returns the counters, at most a few milliseconds old.
    ///
    /// # Panics
    /// Panics if the relay has panicked.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        self.shared.latest.lock().expect("the relay has not panicked").clone()
    }

    /// Stops the link and returns the final counters.
    ///
    /// # Errors
    /// Fails if the relay stopped earlier because of a system error.
    ///
    /// # Panics
    /// Panics if the relay has panicked.
    pub fn stop(mut self) -> io::Result<Snapshot> {
        let mut drops = 0;
        for end in &self.ends {
            drops += end.device_drops(&self.device())?;
        }
        self.shared.stop.store(true, Ordering::Relaxed);
        let Some(thread) = self.thread.take() else { return Err(io::ErrorKind::NotFound.into()) };
        let mut snapshot = thread.join().expect("the relay does not panic")?;
        // Packets that a device dropped never reached the model, so they also invalidate the run.
        snapshot.there.refused += drops;
        Ok(snapshot)
    }
}

impl Drop for Emulator {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The final counters are not needed.
            drop(thread.join());
        }
    }
}

fn device_name(number: u8) -> String {
    format!("wan{number}")
}

fn configure(end: &Namespace, side: usize, number: u8, mtu_bytes: u16) -> io::Result<()> {
    let device = device_name(number);
    let own = side + 1;
    let peer = 2 - side;
    end.ip(&format!("link set dev {device} mtu {mtu_bytes} txqueuelen {DEVICE_PACKETS} up"))?;
    end.ip(&format!("address add 10.78.{number}.{own} peer 10.78.{number}.{peer}/32 dev {device}"))?;
    // IPv6 is optional.
    if std::path::Path::new("/proc/sys/net/ipv6").exists() && mtu_bytes >= IPV6_MTU_BYTES_MIN {
        end.ip(&format!(
            "address add fd78:{number}::{own} peer fd78:{number}::{peer}/128 dev {device} nodad"
        ))?;
    }
    Ok(())
}

/// Capacity for the packets in flight and in the buffer. The factor covers the headers of small packets, and the dropped
/// segments of large ones: a packet is stored whole if any of its segments fits into a full buffer.
fn arena_bytes(spec: &Spec, round_trip_ns: u64) -> usize {
    let peak = spec.scaled_trace().map(|trace| trace.peak_bits_per_s());
    let Some(rate_bits_per_s) = peak.or(spec.rate_bits_per_s) else { return ARENA_BYTES_UNLIMITED };
    let held_ns = spec.reorder.map_or(0, |reorder| reorder.delay_ns);
    let recorded_ns = spec.delays.as_ref().map_or(0, crate::DelayTrace::max_ns);
    let in_flight =
        (spec.delay_ns + recorded_ns + spec.jitter_ns + held_ns) as f64 / 1e9 * rate_bits_per_s as f64 / 8.0;
    let buffered = spec.buffer_bytes(round_trip_ns).unwrap_or(0) as f64;
    ((in_flight + buffered) * 3.0) as usize + ARENA_BYTES_SPARE
}

pub(crate) const DEVICE: &str = "wan0";
/// Device queue length. The relay drains it at least every 0.5 ms.
pub(crate) const DEVICE_PACKETS: u32 = 10_000;
const IPV6_MTU_BYTES_MIN: u16 = 1_280;
const ARENA_BYTES_SPARE: usize = 4 << 20;
const ARENA_BYTES_UNLIMITED: usize = 256 << 20;
