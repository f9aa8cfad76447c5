//! The rates that the egress program enforces on DWCP's own traffic. Workers write them as rate control decides. The
//! maps are never pinned, because lanes end with their process.
use super::{Class, aggregate};

/// The limits of a path: an entry of [`PATH_RATES_MAP`]. Rates count TCP payload in bytes per second; 0 = none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(C)]
pub struct PathRates {
    /// The limit of all lanes of the path.
    pub path_bytes_per_s: u64,
    /// The aggregate of the path's uplink; see [`uplink_aggregate`].
    pub uplink: u64,
    /// The limit of all of DWCP's traffic on that uplink.
    pub uplink_bytes_per_s: u64,
    /// When the program last scheduled a packet of the path, in nanoseconds of the monotonic clock; 0 = never.
    pub enforced_ns: u64,
}

/// The representation of [`PathRates`] in the map.
pub type PathRatesWords = [u64; 4];

const _: () = assert!(size_of::<PathRates>() == size_of::<PathRatesWords>());

impl PathRates {
    /// The representation in the map.
    #[must_use]
    pub const fn words(&self) -> PathRatesWords {
        [self.path_bytes_per_s, self.uplink, self.uplink_bytes_per_s, self.enforced_ns]
    }
}

impl From<PathRatesWords> for PathRates {
    fn from([path_bytes_per_s, uplink, uplink_bytes_per_s, enforced_ns]: PathRatesWords) -> Self {
        Self { path_bytes_per_s, uplink, uplink_bytes_per_s, enforced_ns }
    }
}

/// The aggregate of the lanes of a peer's path.
#[must_use]
pub const fn path_aggregate(peer: u32, path: u32) -> u64 {
    aggregate(&[peer, path, 0, 0], Class::COUNT as u32)
}

/// The aggregate of an uplink, by its position in the configuration.
#[must_use]
pub const fn uplink_aggregate(index: u32) -> u64 {
    aggregate(&[index, 0, 0, 0], Class::COUNT as u32 + 1)
}

/// The key under which tunnels and the cluster's messages find the uplink of their source address.
#[inline(always)]
#[must_use]
pub const fn source_key(source: &[u32; 4]) -> u64 {
    aggregate(source, Class::COUNT as u32 + 2)
}

/// Hash from the [`FlowKey`](super::FlowKey) of a lane to its [`path_aggregate`].
pub const PATH_LANES_MAP: &str = "DWCP_LANES";
/// Capacity of [`PATH_LANES_MAP`]. Further lanes are paced only by their sockets.
pub const PATH_LANES_LENGTH_MAX: u32 = 4096;
/// Hash from a [`path_aggregate`] or a [`source_key`] to [`PathRates`].
pub const PATH_RATES_MAP: &str = "DWCP_PATHS";
/// Capacity of [`PATH_RATES_MAP`].
pub const PATH_RATES_LENGTH_MAX: u32 = 1024;
