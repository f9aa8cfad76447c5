//! The command line of the benchmark.
use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::table::{ROWS, Row};

pub(crate) struct Options {
    pub(crate) rows: Vec<&'static Row>,
    /// Replacements for the rows' links.
    pub(crate) links: [Option<String>; 2],
    /// The amount of data, as a time at the links' rates.
    pub(crate) seconds: u64,
    /// The nodes' log level, if their logs are printed.
    pub(crate) log_level: Option<String>,
    /// Additional configuration of both nodes.
    pub(crate) settings: Value,
    pub(crate) is_single_path: bool,
}

impl Options {
    pub(crate) fn parse(mut words: impl Iterator<Item = String>) -> Result<Self> {
        let mut options = Self {
            rows: Vec::new(),
            links: [None, None],
            seconds: 12,
            log_level: None,
            settings: Value::Null,
            is_single_path: false,
        };
        while let Some(word) = words.next() {
            let mut value = || words.next().with_context(|| format!("{word} needs a value\n{USAGE}"));
            match word.as_str() {
                "--first" => options.links[0] = Some(value()?),
                "--second" => options.links[1] = Some(value()?),
                "--seconds" => {
                    let seconds = value()?.parse().ok().filter(|seconds| (1..=60).contains(seconds));
                    options.seconds = seconds.context("--seconds needs a number from 1 to 60")?;
                }
                "--log" => options.log_level = Some(value()?),
                "--set" => options.settings = value()?.parse().context("--set needs a JSON object")?,
                "--single-path" => options.is_single_path = true,
                name => options.rows.push(find_row(name)?),
            }
        }
        if options.rows.is_empty() {
            options.rows.extend(ROWS);
        }
        Ok(options)
    }
}

fn find_row(name: &str) -> Result<&'static Row> {
    ROWS.iter().find(|row| row.name == name).with_context(|| {
        let names: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
        format!("there is no row '{name}'; the rows are {}\n{USAGE}", names.join(", "))
    })
}

pub(crate) const USAGE: &str = "\
usage: paths [ROW...] [OPTION...]
  --first LINK, --second LINK  replace a link, as in rate=200mbit,delay=10ms,loss=0.1%; the delay is one-way,
                               and keys after a colon apply only to the return path
  --seconds N                  send N seconds of data instead of 12
  --log LEVEL                  print the nodes' logs at this level on standard error
  --set JSON                   merge this object into both nodes' configuration
  --single-path                configure only the first address, as release 0.3.0 requires";
