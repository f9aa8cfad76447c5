//! The rows of a benchmark, as Markdown and as JSON.
use std::fmt;

use serde_json::{Value, json};

use super::Stats;
use super::stats::Stat;

#[derive(Clone)]
pub(super) struct Table {
    pub(super) title: String,
    pub(super) rows: Vec<Row>,
    pub(super) is_published: bool,
}

#[derive(Clone)]
pub(super) struct Row {
    pub(super) scenario: String,
    pub(super) contender: String,
    pub(super) role: Role,
    pub(super) status: Status,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Ours,
    Release,
    Rival,
}

#[derive(Clone)]
pub(super) enum Status {
    Measured(Stats),
    Skipped(String),
    Failed(String),
}

/// The error of work that this machine cannot do. The runner shows the reason, and does not count a failure.
#[derive(Debug)]
pub(crate) struct Skipped(pub String);

impl Table {
    /// The cells are padded, so that the text is also readable in a terminal.
    pub(super) fn markdown(&self) -> String {
        let mut names: Vec<&str> = Vec::new();
        for stat in self.rows.iter().flat_map(Row::stats) {
            if !names.contains(&stat.column.as_str()) {
                names.push(&stat.column);
            }
        }
        let mut lines = vec!["|".to_owned(); self.rows.len() + 2];
        self.append_column(&mut lines, "Scenario", |row| row.scenario.clone());
        self.append_column(&mut lines, "Contender", |row| row.role.label(&row.contender));
        for name in names {
            self.append_column(&mut lines, name, |row| {
                row.stats().iter().find(|stat| stat.column == name).map(Stat::text).unwrap_or_default()
            });
        }
        self.append_column(&mut lines, "Notes", Row::notes);
        if self.rows.iter().flat_map(Row::stats).any(|stat| stat.is_void) {
            lines.push(format!("\n{VOID_NOTE}"));
        }
        let title = if self.title.is_empty() { String::new() } else { format!("{}:\n\n", self.title) };
        format!("{title}{}\n\n", lines.join("\n"))
    }

    /// The manual states no aims, so this keeps only the limits whose miss fails the benchmark.
    pub(super) fn for_page(&self) -> Self {
        let mut table = self.clone();
        for row in &mut table.rows {
            if let Status::Measured(stats) = &mut row.status {
                stats.all.iter_mut().for_each(Stat::keep_only_required_limit);
            }
        }
        table
    }

    /// A column without content is omitted.
    fn append_column(&self, lines: &mut [String], name: &str, cell: impl Fn(&Row) -> String) {
        let cells: Vec<String> = self.rows.iter().map(|row| cell(row).replace('|', "\\|")).collect();
        let Some(width @ 1..) = cells.iter().map(|cell| cell.chars().count()).max() else { return };
        let width = width.min(PADDING_MAX).max(name.chars().count());
        for (line, cell) in
            lines.iter_mut().zip([name.to_owned(), "-".repeat(width)].into_iter().chain(cells))
        {
            *line += &format!(" {cell:width$} |");
        }
    }

    pub(super) fn json(&self) -> Value {
        let rows = self.rows.iter().map(|row| {
            let stats: Value = row.stats().iter().map(|stat| (&stat.column, stat.value)).collect();
            let is_void = row.stats().iter().any(|stat| stat.is_void);
            json!({"label": row.label(), "stats": stats, "void": is_void, "notes": row.notes()})
        });
        json!({"title": self.title, "rows": rows.collect::<Value>()})
    }
}

impl Row {
    /// A row that belongs to no comparison.
    pub(super) fn alone(label: &str, status: Status) -> Self {
        Self { scenario: label.to_owned(), contender: String::new(), role: Role::Ours, status }
    }

    pub(super) fn label(&self) -> String {
        format!("{}, {}", self.scenario, self.role.label(&self.contender)).trim_matches([',', ' ']).to_owned()
    }

    pub(super) fn stats(&self) -> &[Stat] {
        match &self.status {
            Status::Measured(stats) => &stats.all,
            Status::Skipped(_) | Status::Failed(_) => &[],
        }
    }

    pub(super) fn fails_benchmark(&self) -> bool {
        let has_failed = self.role == Role::Ours && matches!(self.status, Status::Failed(_));
        has_failed || self.stats().iter().any(Stat::misses_required_target)
    }

    fn notes(&self) -> String {
        match &self.status {
            Status::Measured(stats) => stats.notes.join("; "),
            Status::Skipped(reason) => format!("skipped: {reason}"),
            Status::Failed(cause) => format!("FAILED: {cause}"),
        }
    }
}

impl Role {
    pub(super) fn label(self, contender: &str) -> String {
        if self == Self::Release { format!("{contender} (release)") } else { contender.to_owned() }
    }
}

impl Status {
    /// Prints a failure in full, because the table has room for only one line.
    pub(super) fn from_error(label: &str, error: &anyhow::Error) -> Self {
        if let Some(Skipped(reason)) = error.downcast_ref() {
            return Self::Skipped(reason.clone());
        }
        eprintln!("{label}: failed: {error:#}");
        Self::Failed(error.to_string().lines().next().unwrap_or_default().to_owned())
    }
}

impl fmt::Display for Skipped {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Skipped {}

pub(super) const VOID_NOTE: &str = "\\* The result is void, because the machine did not keep up.";
/// One long note must not widen every line.
const PADDING_MAX: usize = 56;
