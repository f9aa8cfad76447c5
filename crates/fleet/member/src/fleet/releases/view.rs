//! Lists each destination with the state of its sites. It makes no calls to other members.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_api::{
    OrderPart, OrderPartState, ReleaseDestination, ReleaseList, ReleaseSite, ReleaseSiteState as SiteState,
    ReleaseState, Timestamp,
};
use dwcp_orchestration::order::{End, OrderId, Progress};
use dwcp_orchestration::release::{Advice, Condition, Group, Origin, Release, Tree, Verdict};
use dwcp_outcome::text::clean;

use super::status::{describe, describe_candidate, notice};
use super::store::Snapshot;
use super::words::{command, label, shell_word, unnamed};
use crate::fleet::{Fleet, orders};
use crate::ports::SILENT_AFTER;

/// All destinations.
pub fn list(fleet: &Fleet) -> ReleaseList {
    let snapshot = Snapshot::current(fleet);
    let groups = snapshot.catalog.groups().iter();
    let mut destinations: Vec<_> = groups.filter_map(|group| destination(fleet, &snapshot, group)).collect();
    destinations.sort_by_cached_key(|it| {
        (
            it.state != ReleaseState::Halted,
            it.sites_current == it.sites_total,
            it.path.clone(),
            it.desired.order,
        )
    });
    let stale_s = fleet.stale_s();
    ReleaseList { schema: ReleaseList::SCHEMA, destinations, stale_s }
}

fn destination(fleet: &Fleet, snapshot: &Snapshot, group: &Group) -> Option<ReleaseDestination> {
    let catalog = &snapshot.catalog;
    let record = &group.record;
    let verdicts = catalog.verdicts(group, snapshot.now_ms);
    // A halt stays in sight if its last site has left the group.
    if verdicts.is_empty() && !(record.candidate.is_some() && group.sites.is_empty()) {
        return None;
    }
    let desired = record.releases().next()?;
    let history = catalog.history(group);
    let view = View::new(fleet, snapshot, group, &verdicts);
    let mut sites: Vec<ReleaseSite> = verdicts.iter().map(|verdict| view.site(verdict)).collect();
    sites.sort_by(|a, b| (a.state, &a.name).cmp(&(b.state, &b.name)));
    let earlier = history.iter().filter(|release| release.id != desired.id).take(HISTORY_MAX);
    Some(ReleaseDestination {
        path: record.path.clone(),
        selector: desired.order.selector().map(|selector| clean(selector.as_bytes())),
        author: group.author.clone(),
        state: match &record.candidate {
            Some(candidate) if candidate.halt.is_some() => ReleaseState::Halted,
            Some(candidate) if candidate.held_at_ms.is_some() => ReleaseState::Held,
            Some(_) => ReleaseState::Advancing,
            None if record.stable.is_some() => ReleaseState::Stable,
            None => ReleaseState::Ended,
        },
        desired: describe(group, desired),
        stable: record.stable.as_ref().map(|stable| describe(group, stable)),
        candidate: record.candidate.as_ref().map(describe_candidate),
        notice: destination_notice(fleet, snapshot, group, desired),
        sites_total: sites.len() as u64,
        sites_current: sites.iter().filter(|site| site.state == SiteState::Current).count() as u64,
        sites,
        history: earlier.map(|release| describe(group, release)).collect(),
        failed: None,
        unselected: Vec::new(),
    })
}

fn destination_notice(
    fleet: &Fleet,
    snapshot: &Snapshot,
    group: &Group,
    desired: &Release,
) -> Option<String> {
    let catalog = &snapshot.catalog;
    if let Some(finding) = fleet.cluster.member().ok().and_then(|local| local.replica.outdated()) {
        return Some(finding.detail);
    }
    if group.record.desired().is_none() {
        let remove = if group.author.is_empty() {
            "dwcp cluster purge".into()
        } else {
            command(catalog, group, "remove")
        };
        return Some(format!(
            "the release has ended, but has left sites broken or on a rejected tree; send one that works, or stop listing them with `{remove}`"
        ));
    }
    let carrier =
        catalog.carrier(group, desired).filter(|it| it.is_in_force() || group.origin == Origin::Once);
    let Some(ledger) = carrier else {
        let fix = match &desired.tree {
            Some(_) => {
                format!("`{} {}` lets the sites supply it", command(catalog, group, "rollback"), desired.id)
            }
            None => "send it again".to_owned(),
        };
        return Some(format!("no order delivers the release to new sites any more; {fix}"));
    };
    let undone =
        desired.order.options.undone().and_then(|id| group.record.history.iter().find(|it| it.id == id));
    if undone.is_some_and(|release| release.order.watched().is_some()) {
        return Some("the rollback has ended the watch of the source; repeat the command with --watch to start it again".into());
    }
    orders::standing_notice(fleet, ledger).or_else(|| notice(fleet, snapshot, group, desired))
}

/// Everything that is known about the sites of one destination.
struct View<'a> {
    snapshot: &'a Snapshot,
    /// The releases by which trees are named: the group's own, and then those of the others at its path.
    releases: Vec<&'a Release>,
    /// The orders in which sites are unfinished.
    deliveries: BTreeMap<OrderId, Delivery>,
    ages: BTreeMap<String, Duration>,
    /// The members that run on several machines.
    duplicates: Vec<String>,
}

/// The receivers of one order, by name.
struct Delivery {
    parts: BTreeMap<String, OrderPart>,
    progress: BTreeMap<String, Progress>,
}

impl<'a> View<'a> {
    fn new(fleet: &Fleet, snapshot: &'a Snapshot, group: &'a Group, verdicts: &[Verdict<'_>]) -> Self {
        let mut deliveries = BTreeMap::new();
        for verdict in verdicts.iter().filter(|verdict| verdict.condition == Condition::Unfinished) {
            deliveries.entry(verdict.offer.release.id).or_insert_with_key(|id| {
                let parts = orders::status(fleet, *id).into_iter().flat_map(|order| order.receivers);
                Delivery {
                    parts: parts.map(|part| (part.name.clone(), part)).collect(),
                    progress: orders::progress(fleet, *id),
                }
            });
        }
        let others = snapshot.catalog.groups().iter().rev().filter(|it| it.record.path == group.record.path);
        Self {
            snapshot,
            releases: [group].into_iter().chain(others).flat_map(|it| it.record.releases()).collect(),
            deliveries,
            ages: fleet.gossip.ages(),
            duplicates: fleet.cluster.member().map(|local| local.replica.duplicates()).unwrap_or_default(),
        }
    }

    fn site(&self, verdict: &Verdict<'_>) -> ReleaseSite {
        let kept = verdict.trees.kept.iter().map(|digest| Tree { order: 0, digest: Some(digest.clone()) });
        let mut site = ReleaseSite {
            name: verdict.site.to_owned(),
            state: match verdict.condition {
                Condition::Current => SiteState::Current,
                Condition::Unfinished => SiteState::Loading,
                Condition::HookFailed => SiteState::HookFailed,
                Condition::Edited | Condition::OtherRelease | Condition::OtherContent => SiteState::Edited,
                Condition::Failed => SiteState::Failed,
                Condition::Withdrawn | Condition::Held | Condition::Undelivered => SiteState::Blocked,
            },
            reachable: self.ages.get(verdict.site).is_none_or(|age| *age < SILENT_AFTER),
            has: verdict.trees.runs.as_ref().and_then(|tree| self.name_of(tree)),
            reason: self.reason(verdict),
            hook_output: self.failed_end(verdict).and_then(|end| end.report.hook_output.clone()),
            command: verdict.advice.map(|advice| self.command(verdict, advice)),
            on_stable: verdict.is_on_schedule,
            held: verdict.held_at_ms.is_some(),
            keeps: kept.filter_map(|tree| self.name_of(&tree)).collect(),
        };
        if self.duplicates.contains(&site.name) {
            site.state = SiteState::Blocked;
            site.reason = Some("several machines have this identity, and only one of them reports".into());
            site.command = Some("dwcp doctor".into());
            site.on_stable = false;
        } else if verdict.condition == Condition::Unfinished {
            self.add_progress(&mut site, verdict.offer.release);
            site.on_stable &= matches!(site.state, SiteState::Loading | SiteState::Ready | SiteState::Absent);
        }
        site
    }

    /// The end of the part whose hook has failed. It may belong to a release that has since been cancelled or replaced.
    fn failed_end(&self, verdict: &Verdict<'_>) -> Option<&'a End> {
        let id = verdict
            .trees
            .failed
            .filter(|_| matches!(verdict.condition, Condition::HookFailed | Condition::OtherRelease))?;
        self.snapshot.catalog.order(id)?.ends.get(verdict.site)
    }

    fn reason(&self, verdict: &Verdict<'_>) -> Option<String> {
        let end = verdict.offer.end(verdict.site);
        let error = end.and_then(|end| end.error.clone());
        let difference = end.and_then(|end| Some(end.report.difference.as_ref()?.text.clone()));
        let hold = verdict
            .held_at_ms
            .map(|at_ms| format!("an operator holds it since {}", Timestamp::from_unix_ms(at_ms)));
        let name = label(verdict.offer.release);
        match verdict.condition {
            Condition::Current => hold.or(error).or_else(|| end?.report.notes.first().cloned()),
            Condition::Held => hold,
            Condition::HookFailed => {
                let error = error.or_else(|| self.failed_end(verdict)?.error.clone());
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
            OrderPartState::Pending if progress.is_none() && !release.plan().is_empty() => {
                site.reason = Some("it has not reported yet; if that lasts, check its version".into());
                SiteState::Loading
            }
            OrderPartState::Waiting if progress.is_some_and(|it| it.is_ready) => SiteState::Ready,
            OrderPartState::Waiting => SiteState::Blocked,
            // `Done` means that the part has ended, or was reopened, at this very moment.
            OrderPartState::Pending | OrderPartState::Running | OrderPartState::Done => SiteState::Loading,
            _ => SiteState::Failed,
        };
    }

    /// A tree has the name of its order unless its content differs, or else that of any release with its content.
    fn name_of(&self, tree: &Tree) -> Option<String> {
        let digest = tree.digest.as_deref();
        let fits = |other: Option<&str>| digest.zip(other).is_none_or(|(own, other)| own == other);
        let own = self.releases.iter().find(|it| it.id == tree.order && fits(it.digest()));
        let equal = self.releases.iter().filter(|it| digest.is_some() && it.digest() == digest);
        let archived = || {
            self.snapshot
                .catalog
                .order(tree.order)
                .filter(|it| fits(it.digest()))?
                .order
                .options
                .release
                .name
                .clone()
        };
        let name =
            own.into_iter().chain(equal).find_map(|release| release.plan().name.clone()).or_else(archived);
        name.or_else(|| (tree.order > 0 || digest.is_some()).then(|| unnamed(tree.order, digest)))
    }
}

const HISTORY_MAX: usize = 10;
