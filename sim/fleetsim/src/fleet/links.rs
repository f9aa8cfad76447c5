//! What a simulated core reads about its links.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_config::{Transport, WeekTime};
use dwcp_member::ports::Links;
use dwcp_orchestration::calendar::{Forecast, PromisedTransfer};
use dwcp_orchestration::quote::Direction;

use super::host::SimulatedHost;

/// A simulated node has one uplink, and no transfers outside orders.
impl Links for SimulatedHost {
    fn forecast(&self, _: Direction) -> Option<Forecast> {
        None
    }

    fn uplinks(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn uplink_limit(&self, _: &BTreeSet<String>, _: &Transport, _: WeekTime) -> Option<u64> {
        None
    }

    fn promised_transfers(&self) -> Vec<PromisedTransfer> {
        Vec::new()
    }

    fn unscheduled_bytes(&self) -> BTreeMap<u64, u64> {
        BTreeMap::new()
    }

    fn peer_error(&self, _: &str, _: u64) -> Option<String> {
        None
    }
}
