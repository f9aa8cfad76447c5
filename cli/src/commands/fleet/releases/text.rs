//! Destinations and their sites as text. Everything comes from other members, so control characters are escaped.
use std::collections::BTreeMap;

use dwcp_api::{
    Release, ReleaseCandidate, ReleaseDestination, ReleaseOutcome, ReleaseSite, ReleaseSiteState,
};

use crate::arguments::ReleasesList;
use crate::output::plain;
use crate::table::Align::{Left, Right};
use crate::table::Table;
use crate::{deadline, fit, release_text, units};

pub(super) fn destination(destination: &ReleaseDestination, wanted: &ReleasesList) -> String {
    let ReleaseDestination { path, selector, desired, notice, sites, history, .. } = destination;
    let scope =
        selector.as_ref().map_or_else(|| "(not in force)".to_owned(), |to| format!("for {}", plain(to)));
    let title = release_text::title(desired);
    let creator = desired.created_by.as_ref().map(|name| format!(", by {}", plain(name))).unwrap_or_default();
    let heading = format!("{} {scope}: {title}, order {}{creator}\n", plain(path), desired.order);
    let mut body = destination.candidate.as_ref().map(|it| candidate(destination, it)).unwrap_or_default();
    body.extend(destination.failed.as_ref().map(failed));
    body += &counts(sites);
    body.extend(versions(sites));
    body.extend(notice.as_ref().map(|notice| plain(notice) + "\n"));
    let listed: Vec<&ReleaseSite> = sites.iter().filter(|site| wanted.all || is_notable(site)).collect();
    body += &first_sites(&listed, wanted);
    if !destination.unselected.is_empty() {
        body += "members that no release selects any more:\n";
        body += &first_sites(&destination.unselected.iter().collect::<Vec<_>>(), wanted);
    }
    let is_listed = |name: &&String| sites.iter().any(|site| site.name == **name);
    let held =
        Vec::from_iter(destination.held_sites.iter().filter(|name| !is_listed(name)).map(|name| plain(name)));
    if !held.is_empty() {
        body += &format!("an operator also holds {} here\n", held.join(", "));
    }
    if wanted.path.is_some() && !history.is_empty() {
        body += "earlier releases:\n";
        body += &history_table(destination);
    }
    body.lines().fold(heading, |text, line| text + "  " + line + "\n")
}

/// `release v43, order 18, has failed; aborted by automatic rollback`, with the cause below it.
fn failed(release: &Release) -> String {
    let mut text = format!("{}, order {}, has failed", release_text::title(release), release.order);
    text.extend(ending(release).map(|ending| format!("; {ending}")));
    text + "\n" + &cause(release)
}

fn cause(release: &Release) -> String {
    release.failure.iter().flat_map(release_text::failure).map(|line| format!("  {line}\n")).collect()
}

fn first_sites(sites: &[&ReleaseSite], wanted: &ReleasesList) -> String {
    let shown = if wanted.all { sites.len() } else { sites.len().min(SITES_MAX) };
    let mut text = site_table(&sites[..shown]);
    if shown < sites.len() {
        text += &format!("… {} more; --all lists every site\n", sites.len() - shown);
    }
    text
}

/// `candidate in wave 1 of 3, halted since …; the stable release is v41`
fn candidate(destination: &ReleaseDestination, candidate: &ReleaseCandidate) -> String {
    let mut text = "candidate".to_owned();
    if !candidate.waves.is_empty() {
        text += &format!(" in wave {} of {}", candidate.wave, candidate.waves.len());
    }
    if candidate.max_failures > 0 {
        text += &format!(", {} of {} allowed failures", candidate.failures, candidate.max_failures);
    }
    text.extend(
        candidate.halt.as_ref().map(|halt| format!(", halted since {}", deadline::local_time(halt.at))),
    );
    text.extend(candidate.held_at.map(|at| format!(", held since {}", deadline::local_time(at))));
    match &destination.stable {
        Some(stable) => format!("{text}; the stable release is {}\n", release_text::label(stable)),
        None => format!("{text}; there is no stable release yet\n"),
    }
}

/// `sites per version: 197 on v41, 3 on v42`, if they have more than one.
fn versions(sites: &[ReleaseSite]) -> Option<String> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for site in sites {
        *counts.entry(site.has.as_deref().unwrap_or("none")).or_default() += 1;
    }
    let texts: Vec<String> =
        counts.iter().map(|(name, count)| format!("{count} on {}", plain(name))).collect();
    (texts.len() > 1).then(|| format!("sites per version: {}\n", texts.join(", ")))
}

/// The sites that were asked to verify, to repair or to run their hook.
pub(super) fn asked(sites: &[ReleaseSite]) -> String {
    if sites.is_empty() {
        return "no site had anything to do\n".to_owned();
    }
    counts(sites) + &site_table(&sites.iter().filter(|site| is_notable(site)).collect::<Vec<_>>())
}

/// A site that is current may still have a warning.
fn is_notable(site: &ReleaseSite) -> bool {
    site.state != ReleaseSiteState::Current || site.reason.is_some()
}

/// `197 of 200 sites current, 1 hook failed, 2 absent`
fn counts(sites: &[ReleaseSite]) -> String {
    let count = |state| sites.iter().filter(|site| site.state == state).count();
    let total = units::count(sites.len() as u64, "site", "sites");
    let mut text = format!("{} of {total} current", count(ReleaseSiteState::Current));
    let silent =
        sites.iter().filter(|site| site.state == ReleaseSiteState::Current && !site.reachable).count();
    if silent > 0 {
        text += &format!(" ({silent} of them unreachable)");
    }
    let mut others = BTreeMap::<_, usize>::new();
    for site in sites.iter().filter(|site| site.state != ReleaseSiteState::Current) {
        *others.entry((site.state, release_text::state(site))).or_default() += 1;
    }
    text.extend(others.iter().map(|((_, state), count)| format!(", {count} {state}")));
    text + "\n"
}

/// The hook's output and the command are below their site's row.
fn site_table(sites: &[&ReleaseSite]) -> String {
    if sites.is_empty() {
        return String::new();
    }
    let mut table =
        Table::new(&[("SITE", Left), ("STATE", Left), ("HAS", Left), ("KEEPS", Left), ("REASON", Left)])
            .dropping(&["KEEPS"]);
    for site in sites {
        let is_outdated = !site.reachable && site.state != ReleaseSiteState::Absent;
        table.row([
            plain(&site.name),
            release_text::state(site) + if is_outdated { ", unreachable" } else { "" },
            plain(site.has.as_deref().unwrap_or("-")),
            if site.keeps.is_empty() { "-".to_owned() } else { plain(&site.keeps.join(",")) },
            plain(site.reason.as_deref().unwrap_or_default()),
        ]);
    }
    let details = sites.iter().map(|site| {
        let command = site.command.as_ref().map(|command| format!("try: {}", plain(command)));
        let lines = release_text::hook_lines(site.hook_output.as_deref()).chain(command);
        lines.map(|line| format!("  {line}\n")).collect()
    });
    with_details(&table, details)
}

/// Renders a table with further lines below each row.
fn with_details(table: &Table, details: impl Iterator<Item = String>) -> String {
    // The caller may indent the table by two columns.
    let mut rows = table.wrapped_rows(fit::stdout_columns().saturating_sub(2)).into_iter();
    let heading = rows.next().unwrap_or_default();
    rows.zip(details).fold(heading, |text, (row, lines)| text + &row + &lines)
}

fn history_table(destination: &ReleaseDestination) -> String {
    let ReleaseDestination { history, stable, failed, .. } = destination;
    let mut table = Table::new(&[
        ("ORDER", Right),
        ("NAME", Left),
        ("DIGEST", Left),
        ("SUBMITTED", Left),
        ("BY", Left),
        ("FROM", Left),
        ("NOTE", Left),
    ])
    .dropping(&["BY", "DIGEST", "FROM", "SUBMITTED"]);
    for release in history {
        let notes = [
            release.restores.map(|order| format!("rollback to order {order}")),
            stable.as_ref().filter(|stable| stable.order == release.order).map(|_| "stable".to_owned()),
            ending(release),
            // After an abort, that is the earlier order of the stable release.
            release
                .rolled_back_by
                .filter(|order| *order > release.order)
                .map(|order| format!("rolled back by order {order}")),
        ];
        table.row([
            release.order.to_string(),
            plain(release.name.as_deref().unwrap_or("-")),
            release_text::short_digest(release).unwrap_or_else(|| "-".to_owned()),
            deadline::local_time(release.created_at),
            plain(release.created_by.as_deref().unwrap_or("-")),
            plain(&release.source),
            notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
        ]);
    }
    // The cause of the latest failure is already below the heading.
    let is_explained = |release: &Release| failed.as_ref().is_some_and(|it| it.order == release.order);
    with_details(&table, history.iter().map(|it| if is_explained(it) { String::new() } else { cause(it) }))
}

/// `aborted by uid 0`
fn ending(release: &Release) -> Option<String> {
    let event = release.outcome.and_then(outcome);
    match &release.ended_by {
        Some(actor) => Some(format!("{} by {}", event.unwrap_or("ended"), plain(actor))),
        None => event.map(str::to_owned),
    }
}

fn outcome(outcome: ReleaseOutcome) -> Option<&'static str> {
    match outcome {
        ReleaseOutcome::Superseded => Some("superseded"),
        ReleaseOutcome::Ended => Some("ended"),
        ReleaseOutcome::Replaced => Some("replaced as a candidate"),
        ReleaseOutcome::Aborted => Some("aborted"),
        ReleaseOutcome::Cancelled => Some("cancelled as a candidate"),
        // The note names the order of a rollback anyway.
        _ => None,
    }
}

const SITES_MAX: usize = 20;
