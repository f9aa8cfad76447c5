//! Finds the group that an operator means by a path and an optional selector.
use dwcp_config::MemberSelector;
use dwcp_orchestration::order::{OrderId, normalized};
use dwcp_orchestration::release::{Group, Origin, Record, canonical};
use dwcp_outcome::text::clean;

use super::store::{Snapshot, changed_meanwhile};
use super::words::{label, shell_word};
use crate::fleet::orders::OrderError;

/// The groups at one path that have or had releases. There is at least one.
pub(super) struct Choices<'a> {
    snapshot: &'a Snapshot,
    groups: Vec<&'a Group>,
}

impl<'a> Choices<'a> {
    pub(super) fn at(snapshot: &'a Snapshot, path: &str) -> Result<Self, OrderError> {
        let wanted = normalized(path);
        let exists = |it: &&Group| {
            it.record.desired().is_some() || (it.origin == Origin::Stored && !it.record.history.is_empty())
        };
        let groups = snapshot.catalog.groups().iter().filter(|it| it.record.path == wanted);
        let groups: Vec<&Group> = groups.filter(exists).collect();
        if groups.is_empty() {
            return Err(unknown_path(path));
        }
        Ok(Self { snapshot, groups })
    }

    pub(super) fn all(&self) -> &[&'a Group] {
        &self.groups
    }

    /// Keeps only the groups that `is_meant` accepts, unless it accepts none.
    pub(super) fn prefer(mut self, is_meant: impl Fn(&Group) -> bool) -> Self {
        if self.groups.iter().any(|group| is_meant(group)) {
            self.groups.retain(|group| is_meant(group));
        }
        self
    }

    /// The group with this selector. Among those of several authors, this node's own comes first while sites follow it.
    pub(super) fn with_selector(&self, selector: &str) -> Result<Option<&'a Group>, OrderError> {
        let parsed: MemberSelector =
            selector.parse().map_err(|error: String| OrderError::Invalid(clean(error.as_bytes())))?;
        let wanted = canonical(&parsed.to_string());
        let matching = self.groups.iter().copied().filter(|group| group.record.selector == wanted);
        Ok(matching.max_by_key(|group| self.rank(group)))
    }

    fn rank(&self, group: &Group) -> impl Ord + use<> {
        let Snapshot { catalog, name, now_ms, .. } = self.snapshot;
        let carrier =
            group.record.active().find_map(|release| catalog.carrier(group, release)).map(|it| it.id);
        let is_followed = carrier.is_some() && !catalog.verdicts(group, *now_ms).is_empty();
        (is_followed, group.author == *name, carrier)
    }

    /// The only group that sites follow.
    pub(super) fn only(self) -> Result<&'a Group, OrderError> {
        let Snapshot { catalog, now_ms, .. } = self.snapshot;
        let narrowed = self
            .prefer(|group| !catalog.verdicts(group, *now_ms).is_empty())
            .prefer(|group| group.record.desired().is_some());
        let best = narrowed.groups.iter().copied().max_by_key(|group| narrowed.rank(group));
        let is_only = |best: &&Group| {
            let is_same = |it: &&Group| {
                it.is(best) || (it.origin != Origin::Once && it.record.selector == best.record.selector)
            };
            narrowed.groups.iter().all(is_same)
        };
        best.filter(is_only).ok_or_else(|| narrowed.ambiguity())
    }

    /// It suggests no other selector, because a repeated command must not lead to another group.
    pub(super) fn unknown(&self, selector: &str) -> OrderError {
        let path = self.groups.first().map(|group| shell_word(&group.record.path)).unwrap_or_default();
        OrderError::Invalid(format!(
            "{path} has no release for `{}`; `dwcp releases` lists the selectors",
            clean(selector.as_bytes())
        ))
    }

    fn ambiguity(&self) -> OrderError {
        let describe = |group: &&Group| match group.origin {
            Origin::Once => format!("`dwcp orders revert {}`", group.record.last_order),
            Origin::Stored | Origin::Derived => format!("`--to {}`", shell_word(&group.record.selector)),
        };
        let choices: Vec<String> = self.groups.iter().map(describe).collect();
        OrderError::Invalid(format!(
            "the path has releases for several groups; choose the sites with {}",
            choices.join(" or ")
        ))
    }
}

pub(super) fn unknown_path(path: &str) -> OrderError {
    OrderError::Invalid(format!(
        "no release is desired at '{}'; `dwcp releases` lists the paths",
        clean(path.as_bytes())
    ))
}

/// Refuses a command unless the release that its operator has named or seen is still the desired one.
pub(super) fn check_seen(
    record: &Record,
    order: Option<OrderId>,
    name: Option<&str>,
) -> Result<(), OrderError> {
    let desired = record.releases().next();
    if order.is_some() && order != desired.map(|release| release.id) {
        return Err(changed_meanwhile(&record.path));
    }
    match name.map(str::trim).zip(desired) {
        Some((name, desired)) if !desired.is_called(name) => {
            let path = shell_word(&record.path);
            Err(OrderError::Conflict(format!(
                "the latest release at {path} is {}, not '{}'; nothing was changed. See `dwcp releases {path}`",
                label(desired),
                clean(name.as_bytes())
            )))
        }
        Some(_) | None => Ok(()),
    }
}
