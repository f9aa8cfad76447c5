//! Fits several tables on a screen by leaving out their least important rows and columns.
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
    /// The columns that a narrow screen may lose, the least important first.
    pub(super) optional: &'static [&'static str],
    pub(super) entries: Vec<Entry>,
}

/// The space for the rows, in characters and lines.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Area {
    pub(crate) width: usize,
    pub(crate) height: usize,
}

impl Area {
    pub(crate) const UNLIMITED: Self = Self { width: usize::MAX, height: usize::MAX };
}

/// At most `area.height` rows. Each table has a header, and ends with a blank line or the number of hidden entries.
pub(super) fn fit(sections: &[Section], area: Area) -> Vec<Row> {
    let mut queue = Vec::new();
    for (number, section) in sections.iter().enumerate() {
        queue.extend(section.entries.iter().enumerate().map(|(index, entry)| (entry.rank, index, number)));
    }
    queue.sort_unstable();
    let (mut shown, mut left) = (vec![Vec::new(); sections.len()], area.height);
    for (_, index, number) in queue {
        let cost = if shown[number].is_empty() { 3 } else { 1 };
        let Some(rest) = left.checked_sub(cost) else { break };
        left = rest;
        shown[number].push(index);
    }
    let mut rows = Vec::new();
    for (section, mut indices) in sections.iter().zip(shown).filter(|pair| !pair.1.is_empty()) {
        indices.sort_unstable();
        rows.extend(render(section, &indices, area.width));
    }
    rows.pop_if(|row| row.text.is_empty());
    rows
}

fn render(section: &Section, indices: &[usize], width: usize) -> Vec<Row> {
    let entries = || indices.iter().map(|&index| &section.entries[index]);
    let mut table = Table::new(&section.columns).dropping(section.optional);
    entries().for_each(|entry| table.row(entry.cells.iter().cloned()));
    let tones = std::iter::once(None).chain(entries().map(|entry| entry.tone));
    let mut rows: Vec<Row> = table
        .render_unwrapped(width)
        .lines()
        .zip(tones)
        .map(|(text, tone)| Row { text: text.to_owned(), tone })
        .collect();
    let hidden = section.entries.len() - indices.len();
    rows.push(Row {
        text: if hidden > 0 { format!("… {hidden} more") } else { String::new() }, tone: None
    });
    rows
}
