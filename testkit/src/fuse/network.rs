//! Makes the mock behave like an NFS mount: each request waits for a round trip, many may wait together, a listing
//! includes attributes, and the kernel caches those for a few seconds.
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use super::{
    BATCH_FORGET, BIG_WRITES, FLUSH, FORGET, INTERRUPT, Mock, Quirks, RELEASE, RELEASEDIR, SECOND_NS, State,
    WRITE_BYTES_MAX, answer, u32_at, u32s, u64s,
};

#[derive(Default)]
pub(super) struct Network {
    round_trip: Duration,
    /// The requests that are waiting, and the most that have since the round trip was set.
    in_flight: usize,
    in_flight_peak: usize,
}

impl Mock {
    /// As [`Mock::mount`], with [`Quirks::is_network`]. It has no delay yet, so that it can be filled quickly.
    #[must_use]
    pub fn mount_network(path: &Path) -> Option<Self> {
        Self::mount(path, Quirks { is_network: true, ..Quirks::default() })
    }

    /// Delays each request of a network mount from now on. The kernel caches nothing while the delay is zero, so the
    /// first delay starts with a cold cache. All ctimes move a day back, as if the previous night's job had left them.
    pub fn set_round_trip(&self, round_trip: Duration) {
        let mut state = self.state.lock().unwrap();
        state.network.round_trip = round_trip;
        state.network.in_flight_peak = 0;
        for node in &mut state.nodes {
            node.changed_ns = node.changed_ns.saturating_sub(86_400 * SECOND_NS);
        }
    }

    /// The largest number of requests that have waited together since [`Mock::set_round_trip`].
    #[must_use]
    pub fn concurrent_requests(&self) -> usize {
        self.state.lock().unwrap().network.in_flight_peak
    }
}

impl Network {
    /// The time for which the kernel may cache names and attributes.
    pub(super) fn cache_s(&self) -> u64 {
        if self.round_trip.is_zero() { 0 } else { CACHE_S }
    }
}

impl State {
    /// `fuse_direntplus` records. An entry's offset is its inode number, which stays valid if other entries are removed.
    pub(super) fn list_with_attributes(&self, node: usize, offset: usize, bytes_max: usize) -> Vec<u8> {
        let mut children: Vec<_> =
            self.nodes[node].children.iter().filter(|(_, child)| **child > offset).collect();
        children.sort_unstable_by_key(|(_, child)| **child);
        let mut listing = Vec::new();
        for (name, &child) in children {
            let kind = self.nodes[child].mode >> 12;
            let mut entry =
                [self.entry(child), u64s(&[child as u64; 2]), u32s(&[name.len() as u32, kind]), name.clone()]
                    .concat();
            entry.resize(entry.len().next_multiple_of(8), 0);
            if listing.len() + entry.len() > bytes_max {
                break;
            }
            listing.extend(entry);
        }
        listing
    }
}

/// The `fuse_init_out` for a `fuse_init_in`.
pub(super) fn init(request: &[u8]) -> Vec<u8> {
    let readahead_max = u32_at(request, 8);
    let flags = ASYNC_READ | BIG_WRITES | DO_READDIRPLUS | PARALLEL_DIROPS;
    // `max_background` and `congestion_threshold` have 16 bits each.
    let background_limits = THREADS << 16 | THREADS;
    [u32s(&[7, 31, readahead_max, flags, background_limits, WRITE_BYTES_MAX, 1]), vec![0; 36]].concat()
}

/// Serves requests until the file system is unmounted.
pub(super) fn serve(device: &File, state: &Mutex<State>) {
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| serve_in_turn(device, state));
        }
    });
}

fn serve_in_turn(mut device: &File, state: &Mutex<State>) {
    let mut buffer = vec![0; 2 * WRITE_BYTES_MAX as usize];
    loop {
        let request = match device.read(&mut buffer) {
            Ok(length) => &buffer[..length],
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(_) => return,
        };
        match u32_at(request, 4) {
            FORGET | BATCH_FORGET | INTERRUPT => continue,
            // Each write has already waited, so an NFSv3 client would send nothing when a file is closed.
            FLUSH | RELEASE | RELEASEDIR => {}
            _ => wait_for_round_trip(state),
        }
        // After an unmount, the next read fails too.
        answer(device, state, request);
    }
}

fn wait_for_round_trip(state: &Mutex<State>) {
    let round_trip = {
        let network = &mut state.lock().unwrap().network;
        network.in_flight += 1;
        network.in_flight_peak = network.in_flight_peak.max(network.in_flight);
        network.round_trip
    };
    std::thread::sleep(round_trip);
    state.lock().unwrap().network.in_flight -= 1;
}

const THREADS: u32 = 128;
/// The default of `acregmin` in nfs(5).
const CACHE_S: u64 = 3;
const ASYNC_READ: u32 = 1;
const DO_READDIRPLUS: u32 = 1 << 13;
const PARALLEL_DIROPS: u32 = 1 << 18;
