//! Describes the state of each site of a destination, with its reason and the command that helps.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_api::{OrderPart, OrderPartState, ReleaseSite, ReleaseSiteState as SiteState, Timestamp};
use dwcp_orchestration::order::{End, OrderId, Progress};
use dwcp_orchestration::release::{Advice, Condition, Group, Release, Tree, Trees, Verdict};

use super::store::Snapshot;
use super::words::{TreeNames, command, label, shell_word};
use crate::fleet::{Fleet, orders};
use crate::ports::SILENT_AFTER;

/// Everything that is known about the sites of one destination.
pub(super) struct View<'a> {
    fleet: &'a Fleet,
    snapshot: &'a Snapshot,
    names: TreeNames<'a>,
    /// The orders in which sites are unfinished, and those for which they wait.
    deliveries: BTreeMap<OrderId, Delivery>,
    ages: BTreeMap<String, Duration>,
    clock_offsets: BTreeMap<String, i64>,
    /// The members that run on several machines.
    duplicates: Vec<String>,
}

/// The receivers of one order, by name.
struct Delivery {
    parts: BTreeMap<String, OrderPart>,
    progress: BTreeMap<String, Progress>,
}

impl Delivery {
    fn read(fleet: &Fleet, id: OrderId) -> Self {
        let parts = orders::status(fleet, id).into_iter().flat_map(|order| order.receivers);
        Self {
            parts: parts.map(|part| (part.name.clone(), part)).collect(),
            progress: orders::progress(fleet, id),
        }
    }
}

impl<'a> View<'a> {
    pub(super) fn new(
        fleet: &'a Fleet,
        snapshot: &'a Snapshot,
        group: &'a Group,
        verdicts: &[Verdict<'_>],
    ) -> Self {
        let mut deliveries = BTreeMap::new();
        for verdict in verdicts.iter().filter(|verdict| verdict.condition == Condition::Unfinished) {
            let read = |id: &OrderId| Delivery::read(fleet, *id);
            let delivery = deliveries.entry(verdict.offer.release.id).or_insert_with_key(read);
            if let Some(earlier) = delivery.progress.get(verdict.site).and_then(|it| it.waits_for) {
                deliveries.entry(earlier).or_insert_with_key(read);
            }
        }
        Self {
            fleet,
            snapshot,
            names: TreeNames::new(&snapshot.catalog, group),
            deliveries,
            ages: fleet.gossip.ages(),
            clock_offsets: fleet.gossip.clock_offsets(),
            duplicates: fleet.cluster.member().map(|local| local.replica.duplicates()).unwrap_or_default(),
        }
    }

    pub(super) fn site(&self, verdict: &Verdict<'_>) -> ReleaseSite {
        let kept = verdict.trees.kept.iter().map(|digest| Tree { order: 0, digest: Some(digest.clone()) });
        let mut site = ReleaseSite {
            name: verdict.site.to_owned(),
            state: match verdict.condition {
                Condition::Current => SiteState::Current,
                Condition::Unfinished | Condition::Returning => SiteState::Loading,
                Condition::HookFailed => SiteState::HookFailed,
                Condition::Edited | Condition::OtherRelease | Condition::OtherContent => SiteState::Edited,
                Condition::Failed => SiteState::Failed,
                Condition::Withdrawn | Condition::Held | Condition::Undelivered => SiteState::Blocked,
            },
            reachable: self.is_reachable(verdict.site),
            has: verdict.trees.runs.as_ref().and_then(|tree| self.names.of(tree)),
            reason: self.reason(verdict),
            hook_output: self.failed_end(verdict).and_then(|end| end.report.hook_output),
            command: verdict.advice.map(|advice| self.command(verdict, advice)),
            on_stable: verdict.is_on_schedule,
            held: verdict.held_at_ms.is_some(),
            keeps: kept.filter_map(|tree| self.names.of(&tree)).collect(),
        };
        if self.duplicates.contains(&site.name) {
            site.state = SiteState::Blocked;
            site.reason = Some("several machines have this identity, and only one of them reports".into());
            site.command = Some("dwcp doctor".into());
            site.on_stable = false;
        } else if verdict.condition == Condition::Unfinished {
            self.add_progress(&mut site, verdict.offer.release);
            site.on_stable &= matches!(site.state, SiteState::Loading | SiteState::Ready | SiteState::Absent);
            site.reason = self.wait_reason(verdict, &site).or(site.reason);
        } else if verdict.condition == Condition::Returning && !site.reachable {
            site.state = SiteState::Absent;
        }
        site
    }

    pub(super) fn unselected_site(&self, name: &str, trees: &Trees) -> ReleaseSite {
        ReleaseSite {
            name: name.to_owned(),
            state: SiteState::Blocked,
            reachable: self.is_reachable(name),
            has: trees.runs.as_ref().and_then(|tree| self.names.of(tree)),
            reason: Some("no release selects it any more; check its labels".to_owned()),
            hook_output: None,
            command: Some("dwcp cluster list".to_owned()),
            on_stable: false,
            held: self.snapshot.catalog.holders(&trees.path, name).next().is_some(),
            keeps: Vec::new(),
        }
    }

    fn is_reachable(&self, site: &str) -> bool {
        self.ages.get(site).is_none_or(|age| *age < SILENT_AFTER)
    }

    /// Why a site has not switched, if its part does not tell.
    fn wait_reason(&self, verdict: &Verdict<'_>, site: &ReleaseSite) -> Option<String> {
        let offset_ms = self.clock_offsets.get(verdict.site).copied().unwrap_or(0);
        if site.state == SiteState::Ready && offset_ms.unsigned_abs() >= CLOCK_OFFSET_MS_MAX {
            let direction = if offset_ms < 0 { "behind" } else { "ahead of" };
            return Some(format!(
                "it is ready, but its clock is {} s {direction} this node's; correct the wrong clock",
                offset_ms.unsigned_abs() / 1000
            ));
        }
        if site.state == SiteState::Blocked && verdict.trees.runs_tree_of(verdict.offer.release) {
            return Some(format!(
                "{}; it runs this tree, but has not verified it yet",
                site.reason.as_ref()?
            ));
        }
        if site.reachable { self.running_hook(&verdict.trees) } else { None }
    }

    fn running_hook(&self, trees: &Trees) -> Option<String> {
        let tree = trees
            .runs
            .as_ref()
            .filter(|tree| trees.switching == Some(tree.order) && trees.has_hook == Some(true))?;
        Some(format!(
            "its hook is still running for {}, until it ends or reaches its time limit",
            self.names.of(tree)?
        ))
    }

    /// The end of the part whose hook has failed. It may belong to a release that has since been cancelled or replaced.
    fn failed_end(&self, verdict: &Verdict<'_>) -> Option<End> {
        if !matches!(verdict.condition, Condition::HookFailed | Condition::OtherRelease) {
            return None;
        }
        let id = verdict.trees.failed?;
        let end = self.snapshot.catalog.order(id)?.ends.get(verdict.site)?;
        Some(orders::details::restored(self.fleet, id, verdict.site, end))
    }

    fn reason(&self, verdict: &Verdict<'_>) -> Option<String> {
        let restore =
            |end| orders::details::restored(self.fleet, verdict.offer.release.id, verdict.site, end);
        let end = verdict.offer.end(verdict.site).map(restore);
        let end = end.as_ref();
        let error = end.and_then(|end| end.error.clone());
        let difference = end.and_then(|end| Some(end.report.difference.as_ref()?.text.clone()));
        let hold = verdict
            .held_at_ms
            .map(|at_ms| format!("an operator holds it since {}", Timestamp::from_unix_ms(at_ms)));
        let name = label(verdict.offer.release);
        match verdict.condition {
            Condition::Current => hold.or(error).or_else(|| end?.report.notes.first().cloned()),
            Condition::Held => hold,
            Condition::Returning => {
                self.running_hook(&verdict.trees).or_else(|| Some(format!("it returns to {name}")))
            }
            Condition::HookFailed => {
                let error = error.or_else(|| self.failed_end(verdict)?.error);
                let error = error.unwrap_or_else(|| "its last hook has not succeeded".to_owned());
                Some(difference.map_or_else(|| error.clone(), |difference| format!("{error}; {difference}")))
            }
            Condition::Edited => {
                difference.or_else(|| Some("the release or its marker was removed".to_owned()))
            }
            Condition::OtherRelease => Some(format!("it has another release than {name}")),
            Condition::OtherContent => {
                Some("it got other content than most sites; send the release again".to_owned())
            }
            Condition::Undelivered => Some(format!("no order delivers or checks {name} any more")),
            Condition::Unfinished | Condition::Failed | Condition::Withdrawn => error,
        }
    }

    fn command(&self, verdict: &Verdict<'_>, advice: Advice) -> String {
        let group = verdict.offer.group;
        let id = verdict.offer.release.id;
        let for_site = |verb| {
            format!(
                "dwcp releases {verb} {} --sites {}",
                shell_word(&group.record.path),
                shell_word(verdict.site)
            )
        };
        match advice {
            Advice::RerunHook => for_site("rerun-hook"),
            Advice::Repair => for_site("repair"),
            Advice::Unhold => for_site("unhold"),
            Advice::Retry => format!("dwcp orders retry {id}"),
            Advice::Redeliver => format!("{} {id}", command(&self.snapshot.catalog, group, "rollback")),
        }
    }

    /// Refines the state of a site whose part has not ended.
    fn add_progress(&self, site: &mut ReleaseSite, release: &Release) {
        let Some(delivery) = self.deliveries.get(&release.id) else { return };
        let Some(part) = delivery.parts.get(&site.name) else { return };
        let progress = delivery.progress.get(&site.name);
        site.reason.clone_from(&part.error);
        site.state = match part.state {
            OrderPartState::Unreachable => SiteState::Absent,
            OrderPartState::Paused => {
                site.reason = Some("the order is paused".into());
                site.command = Some(format!("dwcp orders resume {}", release.id));
                SiteState::Blocked
            }
            OrderPartState::Pending if progress.is_none() => {
                site.reason = Some("it has not reported yet; if that lasts, check its version".into());
                SiteState::Loading
            }
            OrderPartState::Waiting if progress.is_some_and(|it| it.is_ready) => SiteState::Ready,
            OrderPartState::Waiting if progress.is_some_and(|it| self.follows_live_order(&site.name, it)) => {
                SiteState::Loading
            }
            OrderPartState::Waiting => SiteState::Blocked,
            // `Done` means that the part has ended, or was reopened, at this very moment.
            OrderPartState::Pending | OrderPartState::Running | OrderPartState::Done => SiteState::Loading,
            _ => SiteState::Failed,
        };
    }

    /// Whether a site waits only for an earlier order that it is finishing, or has just finished. That needs no operator.
    fn follows_live_order(&self, site: &str, progress: &Progress) -> bool {
        let earlier = progress.waits_for.and_then(|id| self.deliveries.get(&id)?.parts.get(site));
        earlier.is_some_and(|part| {
            part.state.is_final() || matches!(part.state, OrderPartState::Pending | OrderPartState::Running)
        })
    }
}

const CLOCK_OFFSET_MS_MAX: u64 = 60_000;
