//! Changes a data set's policy. It only writes the entry: the holders then add, move and delete copies as usual.
use std::rc::Rc;

use dwcp_api::DatasetChange;
use dwcp_config::MemberSelector;
use dwcp_orchestration::placement::{COPIES_MAX, DataSet, Entry, Policy, View};

use super::clocks::read_clocks;
use super::datasets::replace_entry;
use super::store::{LIFETIME_S_MAX, selector, spread};
use super::view::view;
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// Applies a change as the data set's author, or with the owner key.
pub async fn change(fleet: &Fleet, set: &DataSet, change: &DatasetChange) -> Result<(), OrderError> {
    let local = orders::writable_member(fleet).await?;
    let view = view(fleet, &local);
    // The author still has to complete the entry, which would discard an amendment by the owner key.
    if set.manifest.is_none() || view.is_storing(set) {
        let text = format!("{} is still being stored; retry when its first copies exist", set.rule.name);
        return Err(OrderError::Conflict(text));
    }
    let policy = changed_policy(fleet, &local, &set.policy, change).await?;
    let selected = selected_members(fleet, &selector("where", &policy.holders)?);
    if change.holders.is_some() || change.copies.is_some() {
        check_pools(&view, &policy, &selected)?;
    }
    let amendment = Some(policy);
    let entry = Entry {
        rule: set.rule.clone(),
        manifest: set.manifest.clone(),
        removed_ms: None,
        amendment,
        is_from_rescan: false,
    };
    replace_entry(fleet, &local, set, &entry, change.owner_key.as_deref()).await
}

async fn changed_policy(
    fleet: &Fleet,
    local: &Rc<LocalMember>,
    current: &Policy,
    change: &DatasetChange,
) -> Result<Policy, OrderError> {
    let mut policy = current.clone();
    if let Some(text) = &change.holders {
        policy.holders = selector("where", text)?.to_string();
    }
    match change.readers.as_deref() {
        None => {}
        Some("") => policy.readers.clear(),
        Some(text) => policy.readers = selector("readers", text)?.to_string(),
    }
    policy.copies = change.copies.unwrap_or(policy.copies);
    if !(1..=COPIES_MAX).contains(&policy.copies) {
        return Err(OrderError::Invalid(format!("copies must be from 1 to {COPIES_MAX}")));
    }
    policy.spread = change.spread.map_or(policy.spread, spread);
    match change.lifetime_s {
        None => {}
        Some(0) => policy.expires_ms = None,
        Some(seconds @ ..=LIFETIME_S_MAX) => {
            // If this node's clock is behind, the other members would end the lifetime early.
            let median_ms = read_clocks(local).await.median_ms().unwrap_or(0);
            policy.expires_ms = Some(median_ms.max(fleet.now().unix_ms).saturating_add(seconds * 1000));
        }
        Some(_) => return Err(OrderError::Invalid("the lifetime must be at most 100 years".into())),
    }
    Ok(policy)
}

fn selected_members(fleet: &Fleet, selector: &MemberSelector) -> Vec<String> {
    let mesh = fleet.host.mesh();
    let selected = mesh.membership().members.iter().filter(|member| member.matches(selector));
    selected.map(|member| member.name.clone()).collect()
}

/// A misspelled selector would otherwise make every copy misplaced.
fn check_pools(view: &View, policy: &Policy, selected: &[String]) -> Result<(), OrderError> {
    let has_pool = |name: &&String| view.nodes.get(*name).is_some_and(|node| node.pool_bytes > 0);
    let pools = selected.iter().filter(has_pool).count();
    let Policy { holders, copies, .. } = policy;
    if pools >= usize::from(*copies) {
        return Ok(());
    }
    Err(OrderError::NoSpace(vec![format!(
        "{pools} of the members that `{holders}` selects have a pool, but the rule needs {copies}; see \
         `dwcp datasets pools`"
    )]))
}
