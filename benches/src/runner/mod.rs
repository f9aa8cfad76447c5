//! Runs a benchmark: selects its scenarios, measures them, prints the tables, and writes them into the manual on request.
//!
//! A benchmark passes each [`Scenario`] to [`Runner::run`]. If it compares nothing, it passes its [`Stats`] to
//! [`Runner::record`] instead.
pub(crate) mod chart;
mod concurrency;
mod headlines;
#[cfg(test)]
mod manual_tests;
mod page;
mod scenario;
mod settings;
mod stamp;
pub(crate) mod statistics;
mod stats;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Result, bail, ensure};
use dwcp_testkit::Need;
use serde_json::{Value, json};

use self::page::Page;
use self::stamp::Stamp;
use self::table::{Role, Row, Status, Table};

pub(crate) use self::concurrency::concurrently;
pub(crate) use self::scenario::{Outcome, Scenario, once};
pub(crate) use self::settings::{Build, setting};
pub(crate) use self::stats::{Stats, Target, at_least, at_most, stat};
pub(crate) use self::table::Skipped;

pub(crate) struct Benchmark {
    pub(crate) name: &'static str,
    pub(crate) run: fn(&Runner) -> Result<()>,
}

pub(crate) struct Runner {
    /// The arguments after the benchmark's name.
    pub(crate) words: Vec<String>,
    /// The programs under test.
    pub(crate) build: Build,
    release: Option<Build>,
    report: Mutex<Report>,
}

#[derive(Default)]
struct Report {
    tables: Vec<Table>,
    /// The SVG text of each chart, by file name.
    charts: BTreeMap<&'static str, String>,
    /// The labels that the words did not select.
    rejected: Vec<String>,
}

impl Runner {
    /// Fails if a run of DWCP fails or misses a required target.
    pub(crate) fn execute(benchmark: &Benchmark, mut words: Vec<String>) -> Result<()> {
        let publishes = words.iter().any(|word| word == PUBLISH);
        words.retain(|word| word != PUBLISH);
        let command = format!("bench {} {}", benchmark.name, words.join(" "));
        // A missing marker is reported before the run, which may take an hour.
        let page = publishes.then(|| Page::find(Path::new(PAGES), command.trim_end())).transpose()?;
        let build = Build::current()?;
        // The benchmark may change this process's CPU affinity, and the checkout may change meanwhile.
        let stamp = Stamp::of(&build);
        // A page describes one version, so the last release takes no part in a run for it.
        let release = if publishes { None } else { Build::release()? };
        let runner = Self { words, build, release, report: Mutex::default() };
        runner.attempt(benchmark.name, || (benchmark.run)(&runner));
        runner.finish(benchmark.name, &stamp, page.as_ref())
    }

    /// The programs of this checkout, for work that the last release cannot do.
    pub(crate) fn build(&self) -> &Build {
        &self.build
    }

    /// Selects a label if it contains all words.
    pub(crate) fn selects(&self, label: &str) -> bool {
        let is_selected = self.words.iter().all(|word| label.contains(word));
        if !is_selected {
            self.report().rejected.push(label.to_owned());
        }
        is_selected
    }

    /// Begins a new table.
    pub(crate) fn table(&self, title: &str) {
        self.report().tables.push(Table { title: title.to_owned(), rows: Vec::new(), is_published: true });
    }

    /// Begins a table that helps to find the cause of a result. It is printed, but not published.
    pub(crate) fn details(&self, title: &str) {
        self.report().tables.push(Table { title: title.to_owned(), rows: Vec::new(), is_published: false });
    }

    /// Measures a scenario, and adds its rows to the table.
    pub(crate) fn run(&self, scenario: Scenario<'_>) -> Outcome {
        let outcome = self.measure(scenario);
        self.add(&outcome);
        outcome
    }

    /// Only measures. Concurrent scenarios use this and [`Self::add`], so that their rows have a fixed order.
    pub(crate) fn measure(&self, scenario: Scenario<'_>) -> Outcome {
        scenario.measure(&self.build, self.release.as_ref())
    }

    pub(crate) fn add(&self, outcome: &Outcome) {
        outcome.rows.iter().for_each(|row| self.push(row.clone()));
    }

    /// Adds a row that the benchmark has measured or derived itself.
    pub(crate) fn record(&self, label: &str, stats: Stats) {
        self.push(Row::alone(label, Status::Measured(stats)));
    }

    /// Turns an error of `work` into a skipped or failed row, so that the next scenario still runs.
    pub(crate) fn attempt(&self, label: &str, work: impl FnOnce() -> Result<()>) {
        if let Err(error) = work() {
            self.push(Row::alone(label, Status::from_error(label, &error)));
        }
    }

    /// Adds a chart, which is published with the tables.
    pub(crate) fn chart(&self, name: &'static str, svg: String) {
        self.report().charts.insert(name, svg);
    }

    fn push(&self, row: Row) {
        let tables = &mut self.report().tables;
        match tables.last_mut() {
            Some(table) => table.rows.push(row),
            None => tables.push(Table { title: String::new(), rows: vec![row], is_published: true }),
        }
    }

    fn report(&self) -> std::sync::MutexGuard<'_, Report> {
        self.report.lock().expect("no thread panics with the lock")
    }

    fn finish(&self, name: &str, stamp: &Stamp, page: Option<&Page>) -> Result<()> {
        let mut report = self.report();
        report.tables.retain(|table| !table.rows.is_empty());
        ensure!(!report.tables.is_empty(), "no row matches {:?}\n{}", self.words, report.rejected.join("\n"));
        let text: String = report.tables.iter().map(Table::markdown).collect();
        let tables: Vec<Value> = report.tables.iter().map(Table::json).collect();
        println!("\n{text}{}\nThe load average was {}.", stamp.markdown(), settings::load_average());
        println!("{}", json!({"bench": name, "tables": tables}));

        let rows = || report.tables.iter().flat_map(|table| &table.rows);
        if let Some(page) = page {
            // A rival that is not installed is published as skipped. Any other gap would erase a statistic by accident.
            let is_gap = |row: &&Row| match row.status {
                Status::Measured(_) => false,
                Status::Skipped(_) => row.role == Role::Ours,
                Status::Failed(_) => true,
            };
            if let Some(row) = rows().find(is_gap) {
                bail!("the page is unchanged, because '{}' has no result", row.label());
            }
            report.publish(page, stamp)?;
        }
        let failed: Vec<String> = rows().filter(|row| row.fails_benchmark()).map(Row::label).collect();
        ensure!(failed.is_empty(), "these rows failed or missed a required target: {}", failed.join("; "));
        Ok(())
    }
}

impl Report {
    fn publish(&self, page: &Page, stamp: &Stamp) -> Result<()> {
        let tables = self.tables.iter().filter(|table| table.is_published);
        let texts: Vec<String> =
            tables.map(|table| format!("{}{}\n", table.for_page().markdown(), stamp.markdown())).collect();
        let charts = self.charts.iter().map(|(name, svg)| (*name, chart::with_footer(svg, &stamp.origin)));
        page.write(&texts.join("\n"), &charts.collect())?;
        headlines::publish(page.directory(), &page.command, &self.tables)
    }
}

/// The items that the words name, or all items if there is no word.
pub(crate) fn named<'a, T>(
    words: &[String],
    items: &'a [T],
    name: impl Fn(&T) -> &str,
) -> Result<Vec<&'a T>> {
    let names: Vec<&str> = items.iter().map(&name).collect();
    for word in words {
        ensure!(
            names.contains(&word.as_str()),
            "there is no row '{word}'; the rows are {}",
            names.join(", ")
        );
    }
    Ok(items.iter().filter(|item| words.is_empty() || words.iter().any(|word| word == name(item))).collect())
}

/// Fails with [`Skipped`] if the machine does not meet the need.
pub(crate) fn require(need: Need) -> Result<()> {
    need.unmet_reason().map_or(Ok(()), |reason| Err(Skipped(reason).into()))
}

/// A command for a program of the system. Fails with [`Skipped`] if it is not installed.
pub(crate) fn tool(program: &'static str) -> Result<Command> {
    require(Need::Program(program))?;
    Ok(Command::new(program))
}

const PUBLISH: &str = "--publish";
const PAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/benchmarks");
