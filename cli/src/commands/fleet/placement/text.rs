//! Renders data sets, pools and plans as text.
use dwcp_api::{CopyState, Dataset, DatasetVerification, PoolStatus, Rebalance};
use serde::Serialize;

use crate::output::plain;
use crate::table::Align::{Left, Right};
use crate::table::Table;
use crate::units;

pub(super) fn table(datasets: &[Dataset]) -> String {
    let mut table = Table::new(&[
        ("NAME", Left),
        ("STATE", Left),
        ("SIZE", Right),
        ("COPIES", Right),
        ("AUTHOR", Left),
        ("HOLDERS", Left),
    ])
    .dropping(&["AUTHOR", "SIZE"]);
    for dataset in datasets {
        let copies = format!("{}/{}", verified(dataset), dataset.copies_wanted);
        table.row([
            plain(&dataset.name),
            word(dataset.state),
            units::bytes(dataset.bytes),
            copies,
            author(dataset),
            holders(dataset),
        ]);
    }
    table.render()
}

pub(super) fn details(dataset: &Dataset) -> String {
    let readers =
        if dataset.readers.is_empty() { "only its author".to_owned() } else { plain(&dataset.readers) };
    let fields = [
        ("name", plain(&dataset.name)),
        ("state", format!("{}, {}", word(dataset.state), copies(dataset))),
        (
            "size",
            format!("{} in {}", units::bytes(dataset.bytes), units::count(dataset.files, "file", "files")),
        ),
        ("where", plain(&dataset.holders)),
        ("spread", word(dataset.spread)),
        ("readers", readers),
        ("author", author(dataset)),
        ("created", dataset.created_at.to_string()),
        ("expires", dataset.expires_at.map_or_else(|| "never".to_owned(), |time| time.to_string())),
        ("id", plain(&dataset.id)),
    ];
    let text: String =
        fields.iter().map(|field| format!("{:<9}{}\n", format!("{}:", field.0), field.1)).collect();
    let mut table = Table::new(&[("MEMBER", Left), ("STATE", Left), ("HAS", Right), ("ORDER", Right)]);
    for copy in &dataset.copies {
        let order = copy.order.map_or_else(|| "-".to_owned(), |id| id.to_string());
        let is_damaged = copy.state == CopyState::Suspect && copy.damage.is_some();
        let state = if is_damaged { "damaged".to_owned() } else { word(copy.state) };
        table.row([plain(&copy.member), state, units::bytes(copy.bytes_done), order]);
    }
    if dataset.copies.is_empty() {
        return text;
    }
    let damage = remarks(dataset.copies.iter().map(|copy| (&copy.member, &copy.damage)));
    format!("{text}\n{}{damage}", table.render())
}

/// One line for each copy.
pub(super) fn verification(verification: &DatasetVerification) -> String {
    let name = plain(&verification.name);
    if verification.copies.is_empty() {
        return format!("{name}: no member has a copy\n");
    }
    let lines = verification.copies.iter().map(|copy| {
        let detail = copy.detail.as_ref().map(|detail| format!(": {}", plain(detail))).unwrap_or_default();
        format!("{name} on {}: {}{detail}\n", plain(&copy.member), word(copy.state))
    });
    lines.collect()
}

/// The lines below a table, one for each member that has a remark.
fn remarks<'a>(rows: impl Iterator<Item = (&'a String, &'a Option<String>)>) -> String {
    let lines =
        rows.filter_map(|(member, remark)| Some(format!("{}: {}\n", plain(member), plain(remark.as_ref()?))));
    let lines: String = lines.collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

pub(super) fn pools(pools: &[PoolStatus]) -> String {
    let mut table = Table::new(&[
        ("MEMBER", Left),
        ("STATE", Left),
        ("USED", Right),
        ("SIZE", Right),
        ("FILL", Right),
        ("LOAD", Right),
        ("COPIES", Right),
        ("MOVING", Right),
    ])
    .dropping(&["LOAD", "MOVING", "USED"]);
    for pool in pools {
        let [used, size] = [pool.used_bytes, pool.size_bytes].map(units::bytes);
        let [copies, moving] = [pool.copies, pool.copies_moving].map(|count| count.to_string());
        table.row([
            plain(&pool.member),
            word(pool.state),
            used,
            size,
            percent(pool.fill),
            percent(pool.load),
            copies,
            moving,
        ]);
    }
    table.render() + &remarks(pools.iter().map(|pool| (&pool.member, &pool.error)))
}

pub(super) fn plan(plan: &Rebalance) -> String {
    if plan.moves.is_empty() {
        return "nothing to move\n".to_owned();
    }
    let mut moves = Table::new(&[("DATA SET", Left), ("SIZE", Right), ("FROM", Left), ("TO", Left)]);
    for step in &plan.moves {
        moves.row([plain(&step.dataset), units::bytes(step.bytes), plain(&step.from), plain(&step.to)]);
    }
    let mut pools = Table::new(&[("MEMBER", Left), ("FILL", Right), ("AFTERWARDS", Right)]);
    for pool in &plan.pools {
        pools.row([plain(&pool.member), percent(pool.fill_before), percent(pool.fill_after)]);
    }
    let bytes = units::bytes(plan.moves.iter().fold(0, |sum, step| sum.saturating_add(step.bytes)));
    let (count, note) = (
        units::count(plan.moves.len() as u64, "move", "moves"),
        if plan.dry_run { " (dry run)" } else { "" },
    );
    format!("{}\n{}\n{count}, {bytes}{note}\n", moves.render(), pools.render())
}

/// Such as `1 of 2 copies`.
pub(super) fn copies(dataset: &Dataset) -> String {
    format!("{} of {}", verified(dataset), units::count(dataset.copies_wanted.into(), "copy", "copies"))
}

pub(super) fn holders(dataset: &Dataset) -> String {
    let mut names: Vec<String> = dataset.copies.iter().map(|copy| plain(&copy.member)).collect();
    names.sort();
    if names.is_empty() { "-".to_owned() } else { names.join(", ") }
}

fn verified(dataset: &Dataset) -> u8 {
    dataset.copies_wanted.saturating_sub(dataset.copies_missing)
}

fn author(dataset: &Dataset) -> String {
    dataset.author.as_deref().map_or_else(|| "(has left)".to_owned(), plain)
}

/// The name of a state in JSON.
fn word(state: impl Serialize) -> String {
    serde_json::to_value(state).ok().and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

fn percent(share: f64) -> String {
    format!("{:.0} %", 100.0 * share.max(0.0))
}
