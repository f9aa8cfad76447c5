//! Destinations and their sites as text. Everything comes from other members, so control characters are escaped.
use dwcp_api::{Release, ReleaseDestination, ReleaseSite, ReleaseSiteState};

use crate::arguments::ReleasesList;
use crate::output::plain;
use crate::table::Align::{Left, Right};
use crate::table::Table;
use crate::{deadline, release_text, units};

pub(super) fn destination(destination: &ReleaseDestination, wanted: &ReleasesList) -> String {
    let ReleaseDestination { path, selector, desired, notice, sites, history, .. } = destination;
    let scope =
        selector.as_ref().map_or_else(|| "(not in force)".to_owned(), |to| format!("for {}", plain(to)));
    let title = release_text::title(desired);
    let heading = format!("{} {scope}: {title}, order {}\n", plain(path), desired.order);
    let mut body = counts(sites);
    body.extend(notice.as_ref().map(|notice| plain(notice) + "\n"));
    let listed: Vec<&ReleaseSite> = sites.iter().filter(|site| wanted.all || is_notable(site)).collect();
    let shown = if wanted.all { listed.len() } else { listed.len().min(SITES_MAX) };
    body += &site_table(&listed[..shown]);
    if shown < listed.len() {
        body += &format!("… {} more; --all lists every site\n", listed.len() - shown);
    }
    if wanted.path.is_some() && !history.is_empty() {
        body += "earlier releases:\n";
        body += &history_table(history);
    }
    body.lines().fold(heading, |text, line| text + "  " + line + "\n")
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
    release_text::differs(site) || site.reason.is_some()
}

/// `197 of 200 sites current, 1 hook failed, 2 absent`
fn counts(sites: &[ReleaseSite]) -> String {
    let count = |state| sites.iter().filter(|site| site.state == state).count();
    let total = units::count(sites.len() as u64, "site", "sites");
    let mut text = format!("{} of {total} current", count(ReleaseSiteState::Current));
    let silent = sites.iter().filter(|site| !release_text::differs(site) && !site.reachable).count();
    if silent > 0 {
        text += &format!(" ({silent} of them unreachable)");
    }
    for &state in ReleaseSiteState::ALL {
        if state != ReleaseSiteState::Current && count(state) > 0 {
            text += &format!(", {} {}", count(state), release_text::state(state));
        }
    }
    text + "\n"
}

/// The hook's output and the command are below their site's row.
fn site_table(sites: &[&ReleaseSite]) -> String {
    if sites.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&[("SITE", Left), ("STATE", Left), ("HAS", Left), ("REASON", Left)]);
    for site in sites {
        let is_outdated = !site.reachable && site.state != ReleaseSiteState::Absent;
        table.row([
            plain(&site.name),
            release_text::state(site.state) + if is_outdated { ", unreachable" } else { "" },
            plain(site.has.as_deref().unwrap_or("-")),
            plain(site.reason.as_deref().unwrap_or_default()),
        ]);
    }
    let rendered = table.render();
    let mut rows = rendered.split_inclusive('\n');
    let mut text = rows.next().unwrap_or_default().to_owned();
    for (row, site) in rows.zip(sites) {
        text += row;
        let output = site.hook_output.iter().flat_map(|output| output.lines());
        text.extend(output.map(|line| format!("  hook: {}\n", plain(line))));
        text.extend(site.command.as_ref().map(|command| format!("  try: {}\n", plain(command))));
    }
    text
}

fn history_table(history: &[Release]) -> String {
    let mut table = Table::new(&[
        ("ORDER", Right),
        ("NAME", Left),
        ("DIGEST", Left),
        ("SUBMITTED", Left),
        ("FROM", Left),
        ("NOTE", Left),
    ]);
    for release in history {
        let notes = [
            release.restores.map(|order| format!("rollback to order {order}")),
            release.halted.then(|| "halted".to_owned()),
            release.rolled_back_by.map(|order| format!("rolled back by order {order}")),
        ];
        table.row([
            release.order.to_string(),
            plain(release.name.as_deref().unwrap_or("-")),
            release_text::short_digest(release).unwrap_or_else(|| "-".to_owned()),
            deadline::local_time(release.created_at),
            plain(&release.source),
            notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
        ]);
    }
    table.render()
}

const SITES_MAX: usize = 20;
