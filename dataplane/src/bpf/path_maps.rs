//! The maps through which workers give the egress program their lanes and the rates of their paths.
use std::sync::{Mutex, MutexGuard, PoisonError};

use aya::Ebpf;
use aya::maps::{HashMap, MapData, MapError};
use dwcp_abi::bpf::{FlowKey, FlowKeyWords, PATH_LANES_MAP, PATH_RATES_MAP, PathRates, PathRatesWords};

use super::tables::open;

/// The two maps. A failed update is only logged, because each socket still paces its lane.
pub struct PathMaps {
    lanes: Mutex<HashMap<MapData, FlowKeyWords, u64>>,
    rates: Mutex<HashMap<MapData, u64, PathRatesWords>>,
}

impl PathMaps {
    /// Returns `None` for the object of an older release, which lacks the maps.
    pub(super) fn take(ebpf: &mut Ebpf) -> Option<Self> {
        let lanes = open(PATH_LANES_MAP, ebpf.take_map(PATH_LANES_MAP)).ok()?;
        let rates = open(PATH_RATES_MAP, ebpf.take_map(PATH_RATES_MAP)).ok()?;
        Some(Self { lanes: Mutex::new(lanes), rates: Mutex::new(rates) })
    }

    pub(super) fn add_lane(&self, lane: &FlowKey, path: u64) {
        log_failure(locked(&self.lanes).insert(lane.words(), path, 0));
    }

    pub(super) fn remove_lane(&self, lane: &FlowKey) {
        log_failure(locked(&self.lanes).remove(&lane.words()));
    }

    /// Returns [`PathRates::enforced_ns`], which stays as the program wrote it.
    pub(super) fn set_rates(&self, key: u64, rates: PathRates) -> u64 {
        let mut map = locked(&self.rates);
        let current = map.get(&key, 0).map(PathRates::from).unwrap_or_default();
        let wanted = PathRates { enforced_ns: current.enforced_ns, ..rates };
        if wanted != current {
            log_failure(map.insert(key, wanted.words(), 0));
        }
        current.enforced_ns
    }

    pub(super) fn remove_rates(&self, key: u64) {
        // Another worker of the same path may have removed the entry.
        let _missing = locked(&self.rates).remove(&key);
    }
}

impl std::fmt::Debug for PathMaps {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PathMaps").finish_non_exhaustive()
    }
}

fn locked<T>(map: &Mutex<T>) -> MutexGuard<'_, T> {
    map.lock().unwrap_or_else(PoisonError::into_inner)
}

fn log_failure(result: Result<(), MapError>) {
    if let Err(error) = result {
        tracing::debug!(%error, "cannot update the eBPF maps of a path");
    }
}
