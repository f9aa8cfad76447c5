//! Derives the rows of the table from the trials and from the simulator, and prints them with their targets.
use anyhow::Result;
use serde_json::json;

use crate::idle::Idle;
use crate::simulator;
use crate::trial::{MIB, Measured, Results, Scenario, Tool};

struct Row {
    measure: String,
    /// The bound, the floor and the goal, as they are shown.
    targets: [String; 3],
    /// By tool, in the order of [`Tool::COMPARED`].
    cells: [Cell; 4],
    verdict: String,
}

#[derive(Debug, Clone, Copy)]
enum Cell {
    NotRun,
    Failed,
    Value { value: f64, is_void: bool },
}

/// The limits for DWCP in a row. Less is better, unless the goal is above the floor.
#[derive(Clone, Copy)]
struct Targets {
    bound: Option<f64>,
    floor: Option<f64>,
    goal: Option<f64>,
}

/// Prints the selected rows, and the same as one line of JSON.
pub(crate) fn print(results: &Results, idle: &[Idle], selected: &[&str], tools: &[Tool]) -> Result<()> {
    let mut rows: Vec<Row> = Vec::new();
    for name in selected {
        if *name == "simulator" && tools.contains(&Tool::Dwcp) {
            rows.extend(simulator::rows()?.into_iter().map(Row::simulated));
        }
        if *name == "idle" {
            rows.extend(idle.iter().flat_map(idle_rows));
        }
        rows.extend(emulator_rows(results, name));
    }
    rows.retain(|row| row.cells.iter().any(|cell| !matches!(cell, Cell::NotRun)));
    let columns = || Tool::COMPARED.into_iter().enumerate().filter(|(_, tool)| tools.contains(tool));
    let width = rows.iter().map(|row| row.measure.chars().count()).max().unwrap_or(0);
    let line = |measure: &str, targets: [&str; 3], cells: Vec<String>, verdict: &str| {
        let [bound, floor, goal] = targets;
        let cells: String = cells.iter().map(|cell| format!(" {cell:>11}")).collect();
        println!(
            "{}",
            format!("{measure:<width$} {bound:>6} {floor:>6} {goal:>10}{cells}  {verdict}").trim_end()
        );
    };
    println!();
    line("", ["bound", "floor", "goal"], columns().map(|(_, tool)| tool.name().to_owned()).collect(), "");
    for row in &rows {
        let cells = columns().map(|(column, _)| row.cells[column].text()).collect();
        line(&row.measure, row.targets.each_ref().map(String::as_str), cells, &row.verdict);
    }
    println!("T: the physical bound. S: the size of the data. *: void, because the machine did not keep up.");
    let json = rows.iter().map(|row| {
        let cells = columns().map(|(column, tool)| (tool.name().to_owned(), json!(row.cells[column].text())));
        json!({"measure": row.measure, "verdict": row.verdict, "results": cells.collect::<serde_json::Map<_, _>>()})
    });
    println!("{}", json!({"bench": "fleet", "rows": json.collect::<Vec<_>>()}));
    Ok(())
}

fn emulator_rows(results: &Results, name: &str) -> Vec<Row> {
    let each = |scenario, metric: fn(&Measured) -> Cell| {
        Tool::COMPARED.map(|tool| cell(results, scenario, tool, metric))
    };
    let over_bound = |run: &Measured| timed(run, run.over_bound());
    let seconds = |run: &Measured| timed(run, run.seconds);
    let source_share = |run: &Measured| timed(run, run.source_share());
    let peak = |run: &Measured| counted(run.peak_bytes as f64 / MIB);
    let over_send = |scenario, metric| {
        each(scenario, metric).map(|own| own.over(cell(results, scenario, Tool::Send, metric)))
    };
    let over_single = |scenario| {
        let (faulty, single) = (each(scenario, seconds), each(Scenario::Single, seconds));
        std::array::from_fn(|column| faulty[column].over(single[column]))
    };
    let distribution = |subject: &str, scenario| {
        vec![
            Row::new(
                &format!("{subject} to all sites: time / T"),
                Targets::ratio(1.35, 1.15),
                each(scenario, over_bound),
            )
            .must_lead(),
            Row::new(
                &format!("{subject} to all sites: bytes out of the source / S"),
                Targets::ratio(1.35, 1.1),
                each(scenario, source_share),
            ),
        ]
    };
    let unbounded = |floor, goal| Targets { bound: None, floor, goal };
    let informative = Targets { bound: Some(1.0), floor: None, goal: None };
    match name {
        "single" => distribution("one file", Scenario::Single),
        "tree" => distribution("a tree", Scenario::Tree),
        "update" => vec![
            Row::new(
                "next version: bytes out of the source / one dwcp send",
                Targets::ratio(2.0, 1.3),
                over_send(Scenario::Update, source_share),
            ),
            Row::new(
                "next version: time / one dwcp send",
                informative,
                over_send(Scenario::Update, over_bound),
            ),
        ],
        "slow" => vec![Row::new(
            "one receiver ten times slower: the others' time / usual",
            Targets::ratio(1.2, 1.05),
            over_single(Scenario::Slow),
        )],
        "kill" => vec![Row::new(
            "one receiver killed half way: the others' time / usual",
            Targets::ratio(1.2, 1.05),
            over_single(Scenario::Kill),
        )],
        "join" => vec![Row::new(
            "from join to first transfer, s",
            unbounded(Some(15.0), Some(5.0)),
            each(Scenario::Join, seconds),
        )],
        "copy" => {
            let cpu = |run: &Measured| counted(run.cpu_s);
            let rows = Scenario::AGAINST_SEND.into_iter().flat_map(|(scenario, case)| {
                let speed = over_send(scenario, |run| timed(run, 1.0 / run.seconds));
                [
                    Row::new(&format!("{case}: speed of copy / send"), Targets::ratio(0.9, 1.0), speed),
                    Row::new(
                        &format!("{case}: CPU time of copy / send"),
                        Targets::ratio(1.3, 1.1),
                        over_send(scenario, cpu),
                    ),
                ]
            });
            rows.collect()
        }
        "nat" => {
            let speed = |scenario, tool| cell(results, scenario, tool, |run| timed(run, 1.0 / run.seconds));
            let mut rows = Vec::new();
            for (scenario, case, targets) in [
                (Scenario::DialOut, "one site dials out", Targets::ratio(0.9, 1.0)),
                (Scenario::Relayed, "through a relay", Targets::ratio(0.8, 0.9)),
            ] {
                for (tool, command) in [(Tool::Dwcp, "copy"), (Tool::Send, "send")] {
                    let mut cells = [Cell::NotRun; 4];
                    cells[0] = speed(scenario, tool).over(speed(Scenario::Pair, tool));
                    rows.push(Row::new(&format!("{case}: speed of {command} / direct"), targets, cells));
                }
            }
            rows
        }
        "peak" => {
            let mut usual = each(Scenario::Single, peak);
            // The rsync processes that moved the data have exited when the memory is read.
            usual[1] = Cell::NotRun;
            vec![
                Row::new("peak memory of a node: one file, MiB", unbounded(Some(256.0), None), usual),
                Row::new(
                    "peak memory of a node: a tree of 10 S, MiB",
                    unbounded(Some(256.0), None),
                    each(Scenario::Large, peak),
                ),
            ]
        }
        "agreement" => {
            let error = |run: &Measured| {
                timed(run, 100.0 * (simulator::predicted_seconds(run) / run.seconds - 1.0).abs())
            };
            let row = |links: &str, scenario| {
                let mut cells = [Cell::NotRun; 4];
                cells[0] = cell(results, scenario, Tool::Dwcp, error);
                let targets = Targets { bound: Some(0.0), floor: Some(10.0), goal: None };
                Row::new(
                    &format!("simulator against emulator, {links} links: difference in %"),
                    targets,
                    cells,
                )
            };
            vec![row("equal", Scenario::Single), row("mixed", Scenario::Mixed)]
        }
        _ => Vec::new(),
    }
}

fn idle_rows(idle: &Idle) -> [Row; 4] {
    let row = |measure: &str, floor, value| {
        let cells = [counted(value), Cell::NotRun, Cell::NotRun, Cell::NotRun];
        let targets = Targets { bound: None, floor, goal: None };
        Row::new(&format!("{} idle members: {measure}", idle.members), targets, cells)
    };
    [
        row("a non-voter sends, kB/s", Some(1.0), idle.non_voter.sent_bytes_per_s / 1e3),
        row("a non-voter uses, % of a core", Some(1.0), 100.0 * idle.non_voter.cpu_share),
        row("a voter sends, kB/s", None, idle.voter.sent_bytes_per_s / 1e3),
        row("a voter uses, % of a core", None, 100.0 * idle.voter.cpu_share),
    ]
}

fn cell(results: &Results, scenario: Scenario, tool: Tool, metric: fn(&Measured) -> Cell) -> Cell {
    results.get(&(scenario, tool)).map_or(Cell::NotRun, |result| result.as_ref().map_or(Cell::Failed, metric))
}

/// A value that depends on timing. The bytes sent are one, because a starved node makes others repeat their requests.
fn timed(run: &Measured, value: f64) -> Cell {
    Cell::Value { value, is_void: run.void.is_some() }
}

/// A value that also holds if the machine did not keep up.
fn counted(value: f64) -> Cell {
    Cell::Value { value, is_void: false }
}

fn shown(target: Option<f64>) -> String {
    target.map_or("-".to_owned(), |target| target.to_string())
}

impl Row {
    fn new(measure: &str, targets: Targets, cells: [Cell; 4]) -> Self {
        let is_more_better = targets.floor.zip(targets.goal).is_some_and(|(floor, goal)| goal > floor);
        let meets = |value: f64, target: f64| if is_more_better { value >= target } else { value <= target };
        let verdict = match (cells[0], targets.floor) {
            (Cell::Failed, _) => "FAILED",
            (Cell::Value { is_void: true, .. }, _) => "void",
            (Cell::NotRun, _) | (Cell::Value { .. }, None) => "",
            (Cell::Value { value, .. }, Some(floor)) if !meets(value, floor) => "MISSES THE FLOOR",
            (Cell::Value { value, .. }, _) if targets.goal.is_some_and(|goal| meets(value, goal)) => {
                "meets the goal"
            }
            (Cell::Value { .. }, _) => "meets the floor",
        };
        let targets = [targets.bound, targets.floor, targets.goal].map(shown);
        Self { measure: measure.to_owned(), targets, cells, verdict: verdict.to_owned() }
    }

    fn simulated(row: dwcp_fleetsim::Row) -> Self {
        let mut cells = [Cell::NotRun; 4];
        cells[0] = counted(row.value);
        let verdict = if row.meets_floor { "meets the floor" } else { "MISSES THE FLOOR" };
        let targets = [shown(row.bound), row.floor, row.goal];
        Self { measure: format!("simulator: {}", row.measure), targets, cells, verdict: verdict.to_owned() }
    }

    /// Makes it part of the floor that no other tool has a better result.
    fn must_lead(mut self) -> Self {
        let Cell::Value { value: own, is_void: false } = self.cells[0] else { return self };
        let is_better = |cell: &Cell| matches!(*cell, Cell::Value { value, .. } if value < own);
        if let Some(column) = self.cells.iter().position(is_better) {
            self.verdict = format!("MISSES THE FLOOR: {} is faster", Tool::COMPARED[column].name());
        }
        self
    }
}

impl Targets {
    /// The targets of a ratio whose bound is 1.
    fn ratio(floor: f64, goal: f64) -> Self {
        Self { bound: Some(1.0), floor: Some(floor), goal: Some(goal) }
    }
}

impl Cell {
    fn over(self, reference: Self) -> Self {
        match (self, reference) {
            (Self::Value { value, is_void }, Self::Value { value: base, is_void: is_base_void }) => {
                Self::Value { value: value / base, is_void: is_void || is_base_void }
            }
            (Self::NotRun | Self::Failed, _) => self,
            (Self::Value { .. }, Self::NotRun | Self::Failed) => reference,
        }
    }

    fn text(self) -> String {
        match self {
            Self::NotRun => "-".to_owned(),
            Self::Failed => "failed".to_owned(),
            Self::Value { value, is_void } => {
                let decimals = if value.abs() < 3.0 { 3 } else { 1 };
                format!("{value:.decimals$}{}", if is_void { "*" } else { "" })
            }
        }
    }
}
