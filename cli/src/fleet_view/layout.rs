//! Fits several tables on a screen by leaving out their least important rows.
use crate::output::Tone;
use crate::table::{Align, Table};

/// One line of output, without control characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) text: String,
    pub(crate) tone: Option<Tone>,
}

/// The order in which entries get space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    RunningWork,
    /// Members and data sets that are not healthy, and work that waits.
    Attention,
    /// A participant of an order. Each order gets its first before any gets its second.
    Part(usize),
    /// A healthy member, a pool or a data set, by its position, so that all three tables get space.
    Inventory(usize),
    Ended,
}

pub(super) struct Entry {
    pub(super) rank: Rank,
    pub(super) tone: Option<Tone>,
    pub(super) cells: Vec<String>,
}

/// A table, which is left out if none of its entries is shown.
pub(super) struct Section {
    pub(super) columns: Vec<(&'static str, Align)>,
    pub(super) entries: Vec<Entry>,
}

/// At most `height` rows. Each table has a header, and ends with a blank line or the number of hidden entries.
pub(super) fn fit(sections: &[Section], height: usize) -> Vec<Row> {
    let mut queue = Vec::new();
    for (number, section) in sections.iter().enumerate() {
        queue.extend(section.entries.iter().enumerate().map(|(index, entry)| (entry.rank, index, number)));
    }
    queue.sort_unstable();
    let (mut shown, mut left) = (vec![Vec::new(); sections.len()], height);
    for (_, index, number) in queue {
        let cost = if shown[number].is_empty() { 3 } else { 1 };
        let Some(rest) = left.checked_sub(cost) else { break };
        left = rest;
        shown[number].push(index);
    }
    let mut rows = Vec::new();
    for (section, mut indices) in sections.iter().zip(shown).filter(|pair| !pair.1.is_empty()) {
        indices.sort_unstable();
        rows.extend(render(section, &indices));
    }
    rows.pop_if(|row| row.text.is_empty());
    rows
}

fn render(section: &Section, indices: &[usize]) -> Vec<Row> {
    let entries = || indices.iter().map(|&index| &section.entries[index]);
    let mut table = Table::new(&section.columns);
    entries().for_each(|entry| table.row(entry.cells.iter().cloned()));
    let tones = std::iter::once(None).chain(entries().map(|entry| entry.tone));
    let mut rows: Vec<Row> =
        table.render().lines().zip(tones).map(|(text, tone)| Row { text: text.to_owned(), tone }).collect();
    let hidden = section.entries.len() - indices.len();
    rows.push(Row {
        text: if hidden > 0 { format!("… {hidden} more") } else { String::new() }, tone: None
    });
    rows
}
