//! Copies the headline results of a published run into the table that opens `docs/benchmarks.md`.
//!
//! A row of that table starts with a link whose text is [`Headline::case`]. Only its two results are generated, and the
//! stamps under the table, which are those of the pages.
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

use super::page::Page;
use super::stamp::is_stamp;
use super::table::{Role, Row, Table};

pub(super) struct Headline {
    pub(super) case: &'static str,
    /// The command's words in the marker of the page.
    pub(super) command: &'static str,
    /// The start of the scenario's name. The first such scenario counts.
    scenario: &'static str,
    /// The label of DWCP's row.
    ours: &'static str,
    /// The start of the labels among which the best rival is chosen.
    rivals: &'static str,
    best: Best,
    shown: &'static [Quantity],
}

/// The column that ranks the rivals.
#[derive(Clone, Copy)]
enum Best {
    Lowest(&'static str),
    Highest(&'static str),
}

struct Quantity {
    column: &'static str,
    factor: f64,
    unit: &'static str,
}

/// Does nothing if `command` has no headline. The index is the Markdown file with the name of the directory `pages`.
pub(super) fn publish(pages: &Path, command: &str, tables: &[Table]) -> Result<()> {
    let headlines: Vec<&Headline> = HEADLINES.iter().filter(|headline| headline.command == command).collect();
    if headlines.is_empty() {
        return Ok(());
    }
    let path = pages.with_extension("md");
    let mut text = fs::read_to_string(&path)?;
    let mut failures = Vec::new();
    for headline in headlines {
        // The stamps are about to change, so an old result must not remain.
        let results = headline.results(tables).unwrap_or_else(|error| {
            failures.push(format!("'{}': {error}", headline.case));
            "- | -".to_owned()
        });
        text = headline.with_results(&text, &results)?;
    }
    fs::write(&path, with_stamps(&text, pages)?)?;
    println!("published in {}", path.canonicalize()?.display());
    ensure!(failures.is_empty(), "these headlines are now empty: {}", failures.join("; "));
    Ok(())
}

/// Replaces the index's paragraph of stamps with the distinct stamps of the headlines' pages.
pub(super) fn with_stamps(index: &str, pages: &Path) -> Result<String> {
    let mut stamps = BTreeSet::new();
    for headline in &HEADLINES {
        let results = Page::find(pages, headline.command)?.results()?;
        stamps.extend(results.lines().find(|line| is_stamp(line)).map(str::to_owned));
    }
    let old = index.split("\n\n").find(|paragraph| paragraph.lines().all(is_stamp));
    let old = old.context("the table of headlines has no stamp")?;
    Ok(index.replacen(old, &Vec::from_iter(stamps).join("\n"), 1))
}

impl Headline {
    pub(super) fn line<'a>(&self, index: &'a str) -> Result<&'a str> {
        let start = format!("| [{}](", self.case);
        index
            .lines()
            .find(|line| line.starts_with(&start))
            .with_context(|| format!("the index has no row '{}'", self.case))
    }

    fn with_results(&self, index: &str, results: &str) -> Result<String> {
        let old = self.line(index)?;
        let cells: Vec<&str> = old.split(" | ").collect();
        let [case, link, _, _, command] = cells[..] else {
            bail!("the row '{}' needs five cells", self.case)
        };
        Ok(index.replacen(old, &format!("{case} | {link} | {results} | {command}"), 1))
    }

    /// The two cells with the results of DWCP and of the best rival.
    fn results(&self, tables: &[Table]) -> Result<String> {
        let rows = || tables.iter().flat_map(|table| &table.rows);
        let first = rows().find(|row| row.scenario.starts_with(self.scenario)).context("no such scenario")?;
        let contenders = || rows().filter(|row| row.scenario == first.scenario);
        let ours = contenders().find(|row| row.contender == self.ours).context("DWCP has no row")?;
        let rivals =
            contenders().filter(|row| row.role == Role::Rival && row.contender.starts_with(self.rivals));
        let ranked = rivals.filter_map(|row| Some((row, self.cost(row)?)));
        let (rival, _) =
            ranked.min_by(|one, other| one.1.total_cmp(&other.1)).context("no rival has a result")?;
        Ok(format!("{} | {}: {}", self.cell(ours)?, rival.contender, self.cell(rival)?))
    }

    /// A number that is lowest for the best rival.
    fn cost(&self, row: &Row) -> Option<f64> {
        let (column, sign) = match self.best {
            Best::Lowest(column) => (column, 1.0),
            Best::Highest(column) => (column, -1.0),
        };
        let stat = row.stats().iter().find(|stat| stat.column == column && !stat.value.is_nan())?;
        Some(sign * stat.value)
    }

    fn cell(&self, row: &Row) -> Result<String> {
        let mut parts = Vec::new();
        for Quantity { column, factor, unit } in self.shown {
            let stat = row.stats().iter().find(|stat| stat.column == *column);
            let stat = stat.with_context(|| format!("'{}' has no column '{column}'", row.label()))?;
            ensure!(
                !stat.is_void,
                "the result of '{}' is void; repeat the run on an idle machine",
                row.label()
            );
            let value = stat.value * factor;
            let decimals = match value {
                ..1.0 => 2,
                ..20.0 => 1,
                _ => 0,
            };
            parts.push(format!("{value:.decimals$} {unit}"));
        }
        Ok(parts.join(", "))
    }
}

/// A comparison of the time with that of the fastest rival.
const fn time(case: &'static str, command: &'static str, scenario: &'static str) -> Headline {
    Headline { case, command, scenario, ours: "dwcp", rivals: "", best: Best::Lowest("s"), shown: &[SECONDS] }
}

const fn share(case: &'static str, command: &'static str, scenario: &'static str) -> Headline {
    const SHARE: Quantity = Quantity { column: "share", factor: 100.0, unit: "% of the link" };
    Headline { best: Best::Highest("share"), shown: &[SHARE], ..time(case, command, scenario) }
}

const fn megabytes(column: &'static str) -> Quantity {
    Quantity { column, factor: 1e-6, unit: "MB sent" }
}

const SECONDS: Quantity = Quantity { column: "s", factor: 1.0, unit: "s" };
const PEERS: &str = "bench sync peers";
const COPIES: &str = "bench sync copies";
const REUSE: &str = "bench sync reuse";
const STREAM: &str = "bench wan stream";

pub(super) const HEADLINES: [Headline; 16] = [
    Headline {
        ours: "DWCP",
        rivals: "rsync",
        ..time("One file of 300 MiB, against rsync", PEERS, "500 Mbit/s")
    },
    Headline { ours: "DWCP", ..time("The same, against the fastest rival", PEERS, "500 Mbit/s") },
    time("The same, with only the ssh port open", COPIES, "500 Mbit/s 80 ms, only ssh"),
    time("20,000 new files", COPIES, "500 Mbit/s 80 ms, 20000 new"),
    time("`/usr/include` with `-z`", REUSE, "compressed"),
    Headline { ours: "DWCP", ..time("One file of 300 MiB on a LAN", PEERS, "1 Gbit/s") },
    time("20,000 unchanged files", COPIES, "1 Gbit/s 1 ms, 20000 unchanged"),
    Headline {
        shown: &[SECONDS, Quantity { column: "MB on the wire", factor: 1.0, unit: "MB sent" }],
        ..time("A renamed directory", REUSE, "renamed")
    },
    time("1,000 small files to slow storage", "bench nas", "write"),
    share("10 s of data between warm nodes", STREAM, "100 Mbit/s 200 ms"),
    Headline { ours: "dwcp, cold", ..share("The same between cold nodes", STREAM, "100 Mbit/s 200 ms") },
    Headline {
        ours: "stored",
        shown: &[megabytes("bytes")],
        ..time(
            "Updates of seven Debian packages, if the sender has stored the old versions",
            "bench versions",
            "all",
        )
    },
    Headline {
        shown: &[megabytes("wire bytes")],
        ..time(
            "A 3 GiB image in which 0.2 % of the pages have changed",
            "bench images pages shifted",
            "pages",
        )
    },
    // rsync gets less data than the other tools, so it must not win by its seconds.
    Headline {
        rivals: "bittorrent",
        ..time("256 MiB from one site to eight, against BitTorrent", "bench fleet single update", "one file")
    },
    Headline { ours: "tunnel", ..share("One tunnelled connection", "bench tunnel links", "rate=500mbit") },
    Headline {
        ours: "dwcp, first move",
        shown: &[SECONDS, Quantity { column: "downtime, s", factor: 1.0, unit: "s of downtime" }],
        ..time("A move of a running virtual machine", "bench vm move", "100 Mbit/s")
    },
];

#[cfg(test)]
mod tests {
    use super::super::table::Status;
    use super::super::{Stats, stat};
    use super::*;

    fn publish(headline: &Headline, ours: Stats) -> Result<String> {
        let row = |scenario: &str, contender: &str, role, stats| Row {
            scenario: scenario.to_owned(),
            contender: contender.to_owned(),
            role,
            status: Status::Measured(stats),
        };
        let rows = vec![
            row("write", "dwcp", Role::Ours, ours),
            row("write", "rsync", Role::Rival, stat("s", 30.4).and("share", 0.7)),
            row("write", "rclone", Role::Rival, stat("s", 4.26).and("share", 0.3)),
            row("write again", "cp", Role::Rival, stat("s", 0.1)),
        ];
        let table = Table { title: String::new(), rows, is_published: true };
        headline
            .with_results("| [Copy](page.md) | LAN | 9 s | cp: 9 s | `nas` |\n", &headline.results(&[table])?)
    }

    #[test]
    fn a_headline_shows_the_best_rival_of_its_scenario() {
        let ours = || stat("s", 0.5).and("share", 0.9);
        let fastest = publish(&time("Copy", "", "write"), ours()).unwrap();
        assert_eq!(fastest, "| [Copy](page.md) | LAN | 0.50 s | rclone: 4.3 s | `nas` |\n");
        let fullest = publish(&share("Copy", "", "write"), ours()).unwrap();
        assert!(fullest.contains("| 90 % of the link | rsync: 70 % of the link |"), "{fullest}");
    }

    #[test]
    fn a_void_or_missing_result_is_no_headline() {
        assert!(publish(&time("Copy", "", "write"), stat("s", 0.5).void(Some("late".to_owned()))).is_err());
        assert!(publish(&time("Copy", "", "read"), stat("s", 0.5)).is_err());
    }
}
