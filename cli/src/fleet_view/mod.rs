//! The fleet as text, for `dwcp fleet` and `dwcp top`. [`sections`] builds the tables, and [`layout`] fits them on a
//! screen.
mod layout;
mod releases;
mod sections;
#[cfg(test)]
mod tests;

use dwcp_api::{Dataset, DatasetState, FleetMemberState, FleetView, OrderState, Transfer};

use crate::output::{Tone, plain};
use crate::{release_text, units};
pub(crate) use layout::{Area, Row};
#[cfg(feature = "top")]
pub(crate) use sections::describe_unfinished;

/// At most `area.height` rows. `transfers` are those that this node started; only the unfinished ones are shown.
pub(crate) fn rows(fleet: &FleetView, datasets: &[Dataset], transfers: &[Transfer], area: Area) -> Vec<Row> {
    let mut rows = vec![summary(fleet, datasets)];
    rows.extend(fleet.stale_s.map(|stale_s| Row {
        text: format!("no quorum for {}: newer orders and changes may be missing", units::seconds(stale_s)),
        tone: Some(Tone::Bad),
    }));
    let sections = [
        releases::troubled_sites(fleet),
        sections::unfinished_orders(fleet),
        sections::transfers(fleet, transfers),
        sections::members(fleet),
        sections::pools(fleet),
        sections::datasets(datasets),
        sections::ended_orders(fleet),
    ];
    rows.extend(layout::fit(&sections, Area { height: area.height.saturating_sub(rows.len()), ..area }));
    rows.truncate(area.height);
    rows
}

/// `fleet at paris: 1 site behind; 2 orders running; 5 members: 1 unreachable, 4 healthy`
pub(crate) fn summary(fleet: &FleetView, datasets: &[Dataset]) -> Row {
    let running = fleet.orders.iter().filter(|order| order.state == OrderState::Running).count() as u64;
    let unfinished = fleet.orders.iter().filter(|order| !order.state.is_final()).count() as u64;
    let others = unfinished.saturating_add(fleet.orders_omitted) - running;
    let others = if others > 0 { format!(", {others} more unfinished") } else { String::new() };
    let count = |state: FleetMemberState| {
        let count = fleet.members.iter().filter(|member| member.state == state).count();
        (count > 0).then(|| format!("{count} {}", state.name()))
    };
    let states: Vec<String> = FleetMemberState::ALL.into_iter().filter_map(count).collect();
    let behind = match release_text::sites_behind(&fleet.releases) {
        0 => String::new(),
        count => format!("{} behind; ", units::count(count, "site", "sites")),
    };
    let mut text = format!(
        "fleet at {}: {behind}{} running{others}; {}: {}",
        plain(&fleet.node),
        units::count(running, "order", "orders"),
        units::count(fleet.members.len() as u64, "member", "members"),
        states.join(", "),
    );
    let on_standby = fleet.members.iter().filter(|member| member.standby_uplink.is_some()).count();
    if on_standby > 0 {
        text += &format!("; {on_standby} on standby");
    }
    let mut tone = fleet.members.iter().map(|member| member.state).min().and_then(sections::member_tone);
    if tone != Some(Tone::Bad) {
        let sites = fleet.releases.iter().flat_map(|destination| &destination.sites);
        tone = sites.map(|site| site.state).min().and_then(release_text::tone).or(tone);
    }
    let lacks_copies =
        |dataset: &&Dataset| matches!(dataset.state, DatasetState::Degraded | DatasetState::Unavailable);
    let lacking = datasets.iter().filter(lacks_copies).count() as u64;
    if lacking > 0 {
        text += &format!("; {} copies", units::count(lacking, "data set lacks", "data sets lack"));
        tone = tone.or(Some(Tone::Odd));
    }
    Row { text, tone }
}
