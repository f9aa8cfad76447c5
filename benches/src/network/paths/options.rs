//! The command line of the benchmark.
use anyhow::{Context as _, Result, bail};
use serde_json::Value;

pub(crate) struct Options {
    pub(crate) rows: Vec<String>,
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
                option if option.starts_with('-') => bail!("there is no option {option}\n{USAGE}"),
                name => options.rows.push(name.to_owned()),
            }
        }

        Ok(options)
    }
}

pub(crate) const USAGE: &str = "\
usage: paths [ROW...] [OPTION...]
  --first LINK, --second LINK  replace a link, as in rate=200mbit,delay=10ms,loss=0.1%; the delay is one-way,
                               and keys after a colon apply only to the return path
  --seconds N                  send N seconds of data instead of 12
  --log LEVEL                  print the nodes' logs at this level on standard error
  --set JSON                   merge this object into both nodes' configuration
  --single-path                configure only the first address";
