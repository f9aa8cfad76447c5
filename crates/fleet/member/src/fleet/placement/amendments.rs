//! Keeps the changes of data sets' rules across a loss of the cluster's state.
//!
//! A pool stores only the original rule, and a holder that lists a data set again must not choose its policy. Each
//! member therefore remembers the amendments that it has seen, and follows one as long as the entry has none. A
//! lifetime is the exception: a member may have missed its extension, so it applies only once the entry has it again.
use std::collections::BTreeMap;
use std::io::{self};

use dwcp_orchestration::placement::{Catalog, Entry, Policy};

use super::datasets::replace_entry;
use super::view::view;
use crate::fleet::Fleet;
use crate::ports::FileChange;
use crate::ports::LocalMember;

/// Reads the remembered amendments. The holder must not act before this.
pub(crate) async fn load_amendments(fleet: &Fleet) -> io::Result<()> {
    let amendments = match fleet.outbox.read_file(FILE).await? {
        Some(bytes) => serde_json::from_slice(&bytes)?,
        None => BTreeMap::new(),
    };
    let mut state = fleet.pools.state_mut();
    state.amendments = amendments;
    state.cached = None;
    Ok(())
}

/// Remembers the amendments in `catalog`, and forgets the data sets that were deleted since the `previous` one.
pub(crate) async fn store_amendments(fleet: &Fleet, previous: &Catalog, catalog: &Catalog) -> io::Result<()> {
    let stored = fleet.pools.state().amendments.clone();
    let mut amendments: BTreeMap<String, Policy> = stored.clone();
    // A data set that this cluster has never listed may still return with a rescan.
    let is_full = amendments.len() >= AMENDMENTS_MAX;
    amendments.retain(|id, _| catalog.sets.contains_key(id) || !(is_full || previous.sets.contains_key(id)));
    let amended = catalog.sets.values().filter(|set| set.is_amended);
    amendments.extend(amended.map(|set| (set.id.clone(), set.policy.clone())));
    if amendments == stored {
        return Ok(());
    }
    fleet
        .outbox
        .change_files(vec![FileChange::Replace(FILE.to_owned(), serde_json::to_vec(&amendments)?)])
        .await?;
    fleet.pools.state_mut().amendments = amendments;
    Ok(())
}

/// Writes the remembered amendments to their entries, so that new members follow them too. Returns the failures.
pub(super) async fn record_amendments(fleet: &Fleet, local: &LocalMember) -> Vec<String> {
    let view = view(fleet, local);
    let mut errors = Vec::new();
    for set in view.catalog.sets.values() {
        let amendment = fleet.pools.state().amendments.get(&set.id).cloned();
        if set.is_amended || set.is_removed || amendment.is_none() {
            continue;
        }
        let entry = Entry {
            rule: set.rule.clone(),
            manifest: set.manifest.clone(),
            removed_ms: None,
            amendment,
            is_from_rescan: false,
        };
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

const FILE: &str = "amendments.json";

/// A member that was down misses deletions, so the file could otherwise grow without limit.
const AMENDMENTS_MAX: usize = 65_536;
