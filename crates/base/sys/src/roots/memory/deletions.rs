//! The deletions of a watch with `--max-delete`, whose limit covers a day. They are stored, so that a restart does not
//! renew the allowance.
use std::io;
use std::time::Duration;

use super::confirmation::Change;
use super::records::{Fact, Memory, digest, fact, fields};

/// The deletions of one watch within the last day. Times are seconds since 1970.
#[derive(Debug)]
pub struct RecentDeletions {
    memory: Memory,
    /// The start of its file names. Each day has a file, so that old ones can be pruned.
    name: String,
    /// The times and the numbers. A negative number corrects an earlier one.
    counts: Vec<(i64, i64)>,
}

impl RecentDeletions {
    /// Reads the record of the watch that these parts identify.
    ///
    /// # Errors
    /// The system's error.
    pub fn load(memory: Memory, watch: &[&[u8]], now_s: i64) -> io::Result<Self> {
        let mut recent = Self { memory, name: format!("deletions/{}", digest(watch)), counts: Vec::new() };
        for time_s in [now_s - DAY_S, now_s] {
            let facts = recent.memory.read(&recent.file_of(time_s))?;
            recent.counts.extend(facts.iter().filter_map(parse));
        }
        Ok(recent)
    }

    /// The number of entries that were deleted within the last day.
    #[must_use]
    pub fn count(&self, now_s: i64) -> u64 {
        let recent = self.counts.iter().filter(|(time_s, _)| *time_s > now_s - DAY_S);
        recent.fold(0, |sum: i64, (_, count)| sum.saturating_add(*count)).max(0).unsigned_abs()
    }

    /// Adds a number durably. After an error, it counts until the watch ends.
    ///
    /// # Errors
    /// The system's error.
    pub fn add(&mut self, time_s: i64, count: i64) -> io::Result<()> {
        if count == 0 {
            return Ok(());
        }
        self.counts.retain(|(earlier_s, _)| *earlier_s > time_s - DAY_S);
        self.counts.push((time_s, count));
        let record = fact([time_s.to_string().as_bytes(), count.to_string().as_bytes()]);
        self.memory.append_durably(&self.file_of(time_s), &[record])
    }

    /// Returns the message that says why deletions wait, and names the command that lets them through.
    #[must_use]
    pub fn refusal(&self, limit: u64, source: &str) -> String {
        let summary = format!(
            "deletions wait, because {source} has lost more than --max-delete={limit} entries within 24 hours"
        );
        let detail = format!("the watch of {source} deletes what the source lacks now, whatever the number");
        self.memory.refusal(&[Change {
            summary,
            detail,
            acceptance: (self.confirmation(), fact([b"confirmed"])),
        }])
    }

    /// Whether an operator has just accepted the waiting deletions.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.memory.age(&self.confirmation()).is_some_and(|age| age < CONFIRMATION_LIFETIME)
    }

    /// Uses the confirmation up, and starts a new count.
    ///
    /// # Errors
    /// The system's error.
    pub fn reset(&mut self, now_s: i64) -> io::Result<()> {
        self.counts.clear();
        let names = [self.confirmation(), self.file_of(now_s - DAY_S), self.file_of(now_s)];
        names.iter().try_for_each(|name| self.memory.remove(name))
    }

    fn file_of(&self, time_s: i64) -> String {
        format!("{}-{}", self.name, time_s / DAY_S)
    }

    fn confirmation(&self) -> String {
        format!("{}-confirmed", self.name)
    }
}

fn parse(fact: &Fact) -> Option<(i64, i64)> {
    let number = |field| str::from_utf8(field).ok()?.parse().ok();
    let [time_s, count] = fields(fact)[..] else { return None };
    number(time_s).zip(number(count))
}

const DAY_S: i64 = 24 * 3600;
/// A waiting watch notices a confirmation within seconds. A longer time would accept another loss unnoticed.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_count_for_a_day_across_restarts_until_they_are_confirmed() {
        let state = tempfile::tempdir().unwrap();
        let memory = Memory::of_node(state.path());
        let load = |watch: &[u8], now_s| RecentDeletions::load(memory.clone(), &[watch], now_s).unwrap();
        let start_s = 10 * DAY_S - 5;
        let mut recent = load(b"one", start_s);
        for (after_s, count) in [(0, 4), (0, -1), (10, 2)] {
            recent.add(start_s + after_s, count).unwrap();
        }
        let counts = [20, DAY_S + 1, DAY_S + 11]
            .map(|after_s| load(b"one", start_s + after_s).count(start_s + after_s));
        assert_eq!((counts, load(b"other", start_s).count(start_s)), ([5, 2, 0], 0));

        let message = recent.refusal(5, "/src");
        assert!(!recent.is_confirmed());
        let token = message.split("dwcp confirm ").nth(1).and_then(|rest| rest.split('`').next());
        memory.confirm(token.unwrap()).unwrap().unwrap();
        assert!(recent.is_confirmed());
        recent.reset(start_s + 20).unwrap();
        assert!(!recent.is_confirmed() && load(b"one", start_s + 20).count(start_s + 20) == 0);
    }
}
