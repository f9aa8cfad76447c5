//! An entry of `schedules:`, and the rules between its keys. Only the parser of `dwcp sync` can check its options.
use std::time::Duration;

use crate::deadline::LocalClock;
use crate::timetable::{Timetable, WeeklyTimes, Zone};
use crate::units::DAY_MS;
use crate::value::{LIST_MAX, Value};
use crate::yaml::{self, Content, Node, ParseError};

/// One of `schedules:`. The table of keys describes the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "`SCHEDULE_KEYS` has the descriptions")]
pub struct ScheduledJob {
    pub name: String,
    pub at: WeeklyTimes,
    pub every: Option<Duration>,
    pub zone: Zone,
    pub by: String,
    pub sources: Places,
    pub destination: String,
    pub options: Words,
    pub retain: String,
    pub before: Words,
    pub after: Words,
    pub command: Words,
    pub output: String,
    pub command_timeout: Option<Duration>,
}

impl ScheduledJob {
    /// The default of `command_timeout`.
    pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

    /// The job's due times. Those of `every` include `anchor_ms`.
    #[must_use]
    pub fn timetable(&self, anchor_ms: u64) -> Timetable<'_> {
        Timetable::new(&self.at, self.every, &self.by, &self.zone, anchor_ms)
    }

    /// Describes the due times and the deadline, such as `at 02:00 Europe/Berlin, by 06:00`.
    #[must_use]
    pub fn when(&self) -> String {
        let times = match self.every {
            Some(every) => format!("every {}", Duration::show_bound(every.as_millis() as u64)),
            None => format!("at {} {}", self.at.show(), self.zone.show()),
        };
        let deadline = if self.by.is_empty() { String::new() } else { format!(", by {}", self.by) };
        format!("{}{deadline}", times.trim_end())
    }

    /// The options of the `dwcp sync` that a run stands for. Without `-r`, a run would skip its sources and succeed.
    #[must_use]
    pub fn sync_options(&self) -> Vec<String> {
        let retain = (!self.retain.is_empty()).then(|| format!("--retain={}", self.retain));
        ["-rlpt".to_owned()].into_iter().chain(self.options.0.iter().cloned()).chain(retain).collect()
    }

    /// Each broken rule, as a key and a message.
    pub(crate) fn violations(&self) -> Vec<(&'static str, &'static str)> {
        let is_name = !matches!(self.output.as_str(), "." | "..") && !self.output.contains('/');
        // A fixed date would be a deadline only once.
        let is_deadline = |now_ms| LocalClock::utc(now_ms).parse_deadline(&self.by).is_ok();
        let period = Duration::from_secs(1)..=Duration::from_millis(366 * DAY_MS);
        let is_relative =
            |place: &String| !place.is_empty() && !place.starts_with('/') && !place.contains(':');
        let rules = [
            (
                self.at.is_empty() && self.every.is_none(),
                "at",
                "is missing; give a time such as 02:00, or `every`",
            ),
            (!self.at.is_empty() && self.every.is_some(), "every", "cannot be combined with `at`"),
            (self.every.is_some_and(|every| !period.contains(&every)), "every", "must be from 1s to 366d"),
            (
                !self.by.is_empty() && ![1000 * DAY_MS, 2000 * DAY_MS].into_iter().all(is_deadline),
                "by",
                "must be a time such as 06:00 or 'mon 06:00', or a duration such as 4h",
            ),
            (self.sources.0.is_empty() && self.command.0.is_empty(), "sources", "is missing"),
            (
                self.sources.0.iter().any(is_relative),
                "sources",
                "must be absolute paths, or PEER:EXPORT/PATH",
            ),
            (is_relative(&self.destination), "destination", "must be an absolute path, or PEER:EXPORT/PATH"),
            (self.command.0.is_empty() != self.output.is_empty(), "output", "and `command` need each other"),
            (!is_name, "output", "must be the name of a file, without a directory"),
            (
                self.command_timeout.is_some_and(|timeout| timeout.is_zero()),
                "command_timeout",
                "must be above 0",
            ),
        ];
        let mut violations = Vec::from_iter(rules.iter().filter(|rule| rule.0).map(|rule| (rule.1, rule.2)));
        for (key, command) in [("before", &self.before), ("after", &self.after), ("command", &self.command)] {
            violations.extend(command.fault_as_command().map(|message| (key, message)));
        }
        violations
    }
}

/// The words of a command line: a list, or one text that is split as a shell would, but not expanded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Words(pub Vec<String>);

impl Words {
    fn fault_as_command(&self) -> Option<&'static str> {
        let program = self.0.first()?;
        let is_operator = |word: &String| {
            ["|", "||", "&&", ";", "&", "<"].contains(&word.as_str()) || word.starts_with('>')
        };
        if self.0.iter().any(is_operator) || program.contains('=') {
            return Some(
                "runs without a shell; for pipes, redirections and variables write bash -o pipefail -c '…'",
            );
        }
        let is_relative = program.is_empty() || program.contains('/') && !program.starts_with('/');
        is_relative.then_some("must start with the name of a program, or with its absolute path")
    }
}

impl Value for Words {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "command line, or list of words".into()
    }

    fn parse(text: &str) -> Result<Self, String> {
        // The parser would drop the rest of the line as a comment.
        let has_comment =
            |words: &Vec<String>| text.matches('#').count() != words.concat().matches('#').count();
        let words = shlex::split(text).filter(|words| !has_comment(words) && !text.contains('\0'));
        words.map(Self).ok_or_else(|| "has a quote that is not closed, or a `#` outside of quotes".into())
    }

    fn show(&self) -> String {
        shlex::try_join(self.0.iter().map(String::as_str)).unwrap_or_default()
    }

    fn read(node: &Node) -> Result<Self, ParseError> {
        match &node.value {
            Content::Scalar(text) => Self::parse(text).map_err(|message| ParseError::new(node.at, message)),
            Content::Nothing | Content::List(_) | Content::Map(_) => read_list(node).map(Self),
        }
    }
}

/// The operands of a command. A path may contain commas and spaces, so one text is one operand.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Places(pub Vec<String>);

impl Value for Places {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "list of paths".into()
    }

    /// No operand starts with a bracket, so that marks the text of [`Self::show`].
    fn parse(text: &str) -> Result<Self, String> {
        if !text.starts_with('[') {
            return Ok(Self(Vec::from_iter((!text.is_empty()).then(|| text.to_owned()))));
        }
        yaml::parse(text).and_then(|list| read_list(&list)).map(Self).map_err(|error| error.message)
    }

    fn show(&self) -> String {
        if self.0.is_empty() { String::new() } else { self.json().to_string() }
    }

    fn read(node: &Node) -> Result<Self, ParseError> {
        match &node.value {
            Content::Scalar(text) => Self::parse(text).map_err(|message| ParseError::new(node.at, message)),
            Content::Nothing | Content::List(_) | Content::Map(_) => read_list(node).map(Self),
        }
    }

    fn json(&self) -> serde_json::Value {
        self.0.clone().into()
    }
}

fn read_list(node: &Node) -> Result<Vec<String>, ParseError> {
    match &node.value {
        Content::Nothing => Ok(Vec::new()),
        Content::List(items) if items.len() <= LIST_MAX => items.iter().map(String::read).collect(),
        Content::Scalar(_) | Content::List(_) | Content::Map(_) => {
            Err(ParseError::new(node.at, format!("expected a list of at most {LIST_MAX} texts")))
        }
    }
}

#[cfg(test)]
mod tests {
    const NIGHTLY: &str = "schedules:
  - name: nightly
    at: mon-fri@2:00
    by: 6am
    sources: [/home, '/srv/a, b']
    destination: berlin:paris/nightly
    options: -aH --exclude '*.tmp' --exclude '#*#'
    retain: daily=14
    command: [sqlite3, /srv/my shop.db, .dump]
    output: shop.sql
";

    #[test]
    fn a_schedule_survives_the_last_good_configuration() {
        let config = crate::parse(NIGHTLY, "c.yaml").unwrap();
        let job = &config.schedules[0];
        assert_eq!(job.sources.0, ["/home", "/srv/a, b"]);
        assert_eq!(
            job.sync_options(),
            ["-rlpt", "-aH", "--exclude", "*.tmp", "--exclude", "#*#", "--retain=daily=14"]
        );
        assert_eq!(crate::parse(&crate::text(&config), "stored.yaml").unwrap().schedules, config.schedules);
    }

    #[test]
    fn mistakes_name_their_key() {
        for (good, bad, expected) in [
            ("at: mon-fri@2:00", "at: 0 2 * * *", "schedules[0].at: expected up to 64 times"),
            ("at: mon-fri@2:00", "every: 0s", "schedules[0].every: must be from 1s"),
            ("by: 6am", "every: 1h", "cannot be combined with `at`"),
            ("by: 6am", "by: 2027-06-01 06:00", "schedules[0].by: must be a time"),
            ("by: 6am", "before: pg_dump shop > /srv/shop.sql", "runs without a shell"),
            ("by: 6am", "after: ./clean", "absolute path"),
            ("'#*#'", "'#*#", "not closed"),
            ("[/home,", "[home,", "must be absolute paths"),
            (
                "    output: shop.sql\n",
                "    output: a\n  - {name: b, every: 1h, sources: /a, destination: 'berlin:paris/nightly/'}\n",
                "is also that of `nightly`",
            ),
            ("shop.sql", "../shop.sql", "without a directory"),
            ("    output: shop.sql\n", "", "need each other"),
        ] {
            let error = crate::parse(&NIGHTLY.replace(good, bad), "c.yaml").unwrap_err().to_string();
            assert!(error.contains(expected), "{bad}: {error}");
        }
    }
}
