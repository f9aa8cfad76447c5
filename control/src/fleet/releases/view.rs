//! Lists each destination with the sites that differ from its desired release. It makes no calls to other members.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_api::{
    OrderPart, OrderPartState, ReleaseDestination, ReleaseList, ReleaseSite, ReleaseSiteState as SiteState,
};
use dwcp_fleet::order::{
    End, Ledger, Ledgers, OrderId, Outcome, Progress, desired, history, normalized, path_history,
    releases_by_path,
};

use crate::cluster::gossip::facts::SILENT_AFTER;
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::util::clean;

/// All destinations. It may verify signatures, so prefer a blocking thread.
pub(crate) fn list(fleet: &Fleet) -> ReleaseList {
    let ledgers = fleet.orders.ledgers();
    let known = fleet.orders.all();
    let mesh = fleet.node.mesh();
    let mut destinations = Vec::new();
    for releases in releases_by_path(&ledgers).values() {
        let mut sites = BTreeMap::<OrderId, Vec<&str>>::new();
        for member in &mesh.membership().members {
            if let Some(ledger) = desired(releases, &member.name) {
                sites.entry(ledger.id).or_default().push(&member.name);
            }
        }
        destinations
            .extend(sites.iter().filter_map(|(id, names)| describe(fleet, &ledgers[id], names, &known)));
    }
    destinations.sort_by_key(|destination| destination.sites_current == destination.sites_total);
    let stale_s = fleet.orders.lock().stale_s();
    ReleaseList { schema: ReleaseList::SCHEMA, destinations, stale_s }
}

/// The destinations at a path that an operator has typed. There is at least one.
pub(super) fn at_path(fleet: &Fleet, path: &str) -> Result<Vec<ReleaseDestination>, OrderError> {
    let mut destinations = list(fleet).destinations;
    destinations.retain(|destination| destination.path == normalized(path));
    if destinations.is_empty() {
        return Err(OrderError::Invalid(format!(
            "no release is desired at '{}'; `dwcp releases` lists the paths",
            clean(path.as_bytes())
        )));
    }
    Ok(destinations)
}

fn describe(fleet: &Fleet, recorded: &Ledger, names: &[&str], known: &Ledgers) -> Option<ReleaseDestination> {
    let order = orders::status(fleet, recorded.id)?;
    let ledger = orders::with_unrecorded_ends(fleet, recorded);
    let path = ledger.release_path()?;
    let view = View {
        ledger: &ledger,
        path: orders::shell_word(&path),
        history: path_history(&ledger, known).collect(),
        progress: orders::progress(fleet, ledger.id),
        ages: fleet.gossip.ages(),
        duplicates: fleet.cluster.member().map(|local| local.duplicates()).unwrap_or_default(),
    };
    let parts: BTreeMap<&str, &OrderPart> =
        order.receivers.iter().map(|part| (part.name.as_str(), part)).collect();
    let mut sites: Vec<ReleaseSite> =
        names.iter().filter_map(|name| Some(view.site(parts.get(name)?))).collect();
    sites.sort_by(|a, b| (a.state, &a.name).cmp(&(b.state, &b.name)));
    let outdated =
        fleet.cluster.member().ok().and_then(|local| local.outdated()).map(|finding| finding.detail);
    let has_lapsed = ledger.order.selector().is_some() && !ledger.is_in_force();
    let lapse = has_lapsed.then(|| {
        "the order is no longer in force, because its source has failed or left; send the release again"
            .to_owned()
    });
    Some(ReleaseDestination {
        path,
        selector: order.in_force_for.as_ref().map(|selector| clean(selector.as_bytes())),
        desired: orders::describe_release(fleet, &ledger),
        notice: outdated
            .or(lapse)
            .or_else(|| orders::standing_notice(fleet, &ledger))
            .or_else(|| orders::wave_notice(fleet, &ledger)),
        sites_total: sites.len() as u64,
        sites_current: sites.iter().filter(|site| site.state == SiteState::Current).count() as u64,
        sites,
        history: history(&ledger, known)
            .take(HISTORY_MAX)
            .map(|earlier| orders::describe_release(fleet, earlier))
            .collect(),
    })
}

/// Everything that is known about one destination.
struct View<'a> {
    ledger: &'a Ledger,
    /// Quoted for a shell.
    path: String,
    /// It includes the releases of other groups, because a site may have come from one.
    history: Vec<&'a Ledger>,
    progress: BTreeMap<String, Progress>,
    ages: BTreeMap<String, Duration>,
    /// The members that run on several machines.
    duplicates: Vec<String>,
}

impl View<'_> {
    fn site(&self, part: &OrderPart) -> ReleaseSite {
        let name = &part.name;
        let end = self.ledger.ends.get(name);
        let site = ReleaseSite {
            name: name.clone(),
            state: SiteState::Current,
            reachable: self.ages.get(name).is_none_or(|age| *age < SILENT_AFTER),
            has: self.release_at(name, end),
            reason: part.error.clone(),
            hook_output: None,
            command: None,
        };
        if self.duplicates.contains(name) {
            let reason = Some("several machines have this identity, and only one of them reports".into());
            return ReleaseSite {
                state: SiteState::Blocked,
                reason,
                command: Some("dwcp doctor".into()),
                ..site
            };
        }
        match end {
            Some(end) => self.ended(site, end),
            None => self.unfinished(site, part.state),
        }
    }

    fn ended(&self, site: ReleaseSite, end: &End) -> ReleaseSite {
        let command = |verb| format!("dwcp releases {verb} {} --sites {}", self.path, site.name);
        let repair = if self.ledger.is_in_force() {
            command("repair")
        } else {
            format!("dwcp releases rollback {} {}", self.path, self.ledger.id)
        };
        let difference = end.report.difference.as_ref().map(|difference| difference.text.clone());
        if end.report.has_hook_failed {
            let reason = end
                .error
                .iter()
                .cloned()
                .chain(difference)
                .reduce(|error, difference| format!("{error}; {difference}"));
            let hook_output = end.report.hook_output.clone();
            return ReleaseSite {
                state: SiteState::HookFailed,
                reason,
                hook_output,
                command: Some(command("rerun-hook")),
                ..site
            };
        }
        if difference.is_some() {
            return ReleaseSite {
                state: SiteState::Edited,
                reason: difference,
                command: Some(repair),
                ..site
            };
        }
        match end.outcome {
            Outcome::Done if self.ledger.has_other_content(end) => {
                let reason = Some("it got other content than most sites; send the release again".to_owned());
                ReleaseSite { state: SiteState::Edited, reason, ..site }
            }
            Outcome::Done => ReleaseSite {
                reason: end.error.clone().or_else(|| end.report.notes.first().cloned()),
                ..site
            },
            Outcome::Withdrawn => {
                ReleaseSite { state: SiteState::Blocked, reason: end.error.clone(), ..site }
            }
            _ => {
                let command = Some(format!("dwcp orders retry {}", self.ledger.id));
                ReleaseSite { state: SiteState::Failed, reason: end.error.clone(), command, ..site }
            }
        }
    }

    fn unfinished(&self, site: ReleaseSite, state: OrderPartState) -> ReleaseSite {
        let progress = self.progress.get(&site.name);
        let state = match state {
            OrderPartState::Unreachable => SiteState::Absent,
            OrderPartState::Paused => {
                let command = Some(format!("dwcp orders resume {}", self.ledger.id));
                return ReleaseSite {
                    state: SiteState::Blocked,
                    reason: Some("the order is paused".into()),
                    command,
                    ..site
                };
            }
            OrderPartState::Pending
                if progress.is_none() && !self.ledger.order.options.release.is_empty() =>
            {
                let reason =
                    Some("it has not reported yet; if that lasts, check that it runs 0.4.0 or later".into());
                return ReleaseSite { state: SiteState::Loading, reason, ..site };
            }
            OrderPartState::Waiting if progress.is_some_and(|it| it.is_ready) => SiteState::Ready,
            OrderPartState::Waiting => SiteState::Blocked,
            // `Done` means that the part has ended, or was reopened, at this very moment.
            OrderPartState::Pending | OrderPartState::Running | OrderPartState::Done => SiteState::Loading,
            _ => SiteState::Failed,
        };
        ReleaseSite { state, ..site }
    }

    /// The release that a site has reported last.
    fn release_at(&self, name: &str, end: Option<&End>) -> Option<String> {
        let releases = || [self.ledger].into_iter().chain(self.history.iter().copied());
        let last = releases().find(|ledger| ledger.has_arrived_at(name));
        let last_end = last.and_then(|ledger| ledger.ends.get(name));
        let Some(difference) = end.into_iter().chain(last_end).find_map(|end| end.report.difference.as_ref())
        else {
            return last.map(|ledger| label(ledger, name));
        };
        let id = difference.order?;
        Some(
            releases()
                .find(|ledger| ledger.id == id)
                .map_or_else(|| format!("order {id}"), |ledger| label(ledger, name)),
        )
    }
}

/// The name of the release that an order has delivered to a site.
fn label(ledger: &Ledger, site: &str) -> String {
    let end = ledger.ends.get(site);
    let name = ledger
        .order
        .options
        .release
        .name
        .clone()
        .filter(|_| !end.is_some_and(|end| ledger.has_other_content(end)));
    let digest = end.and_then(|end| end.report.digest.as_deref()).or(ledger.digest());
    name.or_else(|| Some(digest?.get(..LABEL_DIGITS)?.to_owned()))
        .unwrap_or_else(|| format!("order {}", ledger.id))
}

const HISTORY_MAX: usize = 10;
const LABEL_DIGITS: usize = 12;
