//! Finds the members that need an upgrade. Their votes count, but the dataplane refuses their lanes. A lane's handshake
//! tells that only to the two nodes that try to exchange data, so control reads the versions that the members gossip.
use std::collections::BTreeMap;

use dwcp_member::ports::OLDEST_VERSION;
use serde::Deserialize;

use super::node_state::PRESENCE;
use super::{Gossip, GossipState};
use crate::util::clean;

impl Gossip {
    /// The version of each member that needs an upgrade, by its name. A member whose version is unknown is not listed.
    pub(crate) fn outdated_versions(&self) -> BTreeMap<String, String> {
        self.lock().as_ref().map(|state| state.outdated_versions.clone()).unwrap_or_default()
    }
}

/// Reads the versions of all other members, of which there may be thousands.
pub(super) fn outdated(state: &GossipState) -> BTreeMap<String, String> {
    #[derive(Deserialize)]
    struct Presence<'a> {
        version: &'a str,
    }
    let mut versions = BTreeMap::new();
    for member in state.others() {
        let Some(value) = state.value(member, PRESENCE) else { continue };
        if let Ok(Presence { version }) = serde_json::from_slice(value)
            && needs_upgrade(version)
        {
            let version = &version[..version.floor_char_boundary(VERSION_BYTES_MAX)];
            versions.insert(member.name.clone(), clean(version.as_bytes()));
        }
    }
    versions
}

fn needs_upgrade(version: &str) -> bool {
    major_and_minor(version).is_some_and(|numbers| Some(numbers) < major_and_minor(OLDEST_VERSION))
}

fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

const VERSION_BYTES_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_that_is_known_to_be_too_old_needs_an_upgrade() {
        assert!(["0.3.0-dev", "0.5.0-dev", "0.5.12"].into_iter().all(needs_upgrade));
        for version in ["0.6.0", "0.10.0", "1.0.0", env!("CARGO_PKG_VERSION"), "", "unknown"] {
            assert!(!needs_upgrade(version), "{version}");
        }
    }
}
