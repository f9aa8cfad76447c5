//! Keeps the changes of data sets' rules across a loss of the cluster's state.
//!
//! A pool stores only the original rule, and a holder that lists a data set again must not choose its policy. Each
//! member therefore remembers the amendments that it has seen, and follows one as long as the entry has none.
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use dwcp_cluster::LocalMember;
use dwcp_orchestration::placement::{Catalog, Entry, Policy};
use dwcp_sys::fs::Durability;

use super::datasets::replace_entry;
use super::view::view;
use crate::fleet::Fleet;

/// Reads the remembered amendments. The holder must not act before this.
pub(crate) async fn load_amendments(fleet: &Fleet) -> io::Result<()> {
    let path = file(fleet);
    let amendments = match tokio::task::spawn_blocking(|| std::fs::read(path)).await? {
        Ok(bytes) => serde_json::from_slice(&bytes)?,
        Err(error) if error.kind() == ErrorKind::NotFound => BTreeMap::new(),
        Err(error) => return Err(error),
    };
    let mut state = fleet.pools.lock();
    state.amendments = amendments;
    state.cached = None;
    Ok(())
}

/// Remembers the amendments in `catalog`, and forgets the data sets that were deleted since the `previous` one.
pub(crate) async fn store_amendments(fleet: &Fleet, previous: &Catalog, catalog: &Catalog) -> io::Result<()> {
    let stored = fleet.pools.lock().amendments.clone();
    let mut amendments: BTreeMap<String, Policy> = stored.clone();
    // A data set that this cluster has never listed may still return with a rescan.
    let is_full = amendments.len() >= AMENDMENTS_MAX;
    amendments.retain(|id, _| catalog.sets.contains_key(id) || !(is_full || previous.sets.contains_key(id)));
    let amended = catalog.sets.values().filter(|set| set.is_amended);
    amendments.extend(amended.map(|set| (set.id.clone(), set.policy.clone())));
    if amendments == stored {
        return Ok(());
    }
    let path = file(fleet);
    let bytes = serde_json::to_vec(&amendments)?;
    let write = move || dwcp_sys::fs::replace(&path, &bytes, 0o600, Durability::Synced);
    tokio::task::spawn_blocking(write).await??;
    fleet.pools.lock().amendments = amendments;
    Ok(())
}

/// Writes the remembered amendments to their entries, so that new members follow them too. Returns the failures.
pub(super) async fn record_amendments(fleet: &Fleet, local: &LocalMember) -> Vec<String> {
    let view = view(fleet, local);
    let mut errors = Vec::new();
    for set in view.catalog.sets.values() {
        if set.is_amended || set.is_removed || set.policy == set.rule.policy() {
            continue;
        }
        let amendment = Some(set.policy.clone());
        let entry =
            Entry { rule: set.rule.clone(), manifest: set.manifest.clone(), removed_ms: None, amendment };
        if let Err(error) = replace_entry(fleet, local, set, &entry, None).await {
            tracing::debug!(component = "itp", dataset = set.rule.name, %error, "cannot record an amendment");
            errors.push(format!(
                "{}: new members do not know its changed rule yet; repeat the rescan on the member that stored it, \
                 or on one that has the owner key",
                set.rule.name
            ));
        }
    }
    errors
}

fn file(fleet: &Fleet) -> PathBuf {
    fleet.node.files.state_dir.join("amendments.json")
}

/// A member that was down misses deletions, so the file could otherwise grow without limit.
const AMENDMENTS_MAX: usize = 65_536;
