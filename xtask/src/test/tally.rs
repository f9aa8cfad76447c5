//! Counts test results in the output of `cargo test`. A test that cannot run on this machine prints `skipped: reason`
//! and returns. libtest counts it as passed; this module counts it as skipped.

/// Counts of test results.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Tally {
    pub(super) passed: u64,
    pub(super) failed: u64,
    pub(super) skipped: u64,
    /// The name and first error lines of each failure.
    pub(super) failures: Vec<String>,
    /// The skips whose reason is known. A tally parsed from a child's summary has none.
    pub(super) skips: Vec<Skip>,
}

/// A test or step that did not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Skip {
    /// Empty for a whole step.
    pub(super) test: String,
    pub(super) reason: String,
}

impl std::fmt::Display for Skip {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.test.is_empty() {
            f.write_str(&self.reason)
        } else {
            write!(f, "{}: {}", self.test, self.reason)
        }
    }
}

impl Tally {
    pub(super) fn passed() -> Self {
        Self { passed: 1, ..Self::default() }
    }

    pub(super) fn failed() -> Self {
        Self { failed: 1, ..Self::default() }
    }

    /// Prints the reason and counts one skipped step.
    pub(super) fn skipped(reason: &str) -> Self {
        println!("skipped: {reason}");
        let skip = Skip { test: String::new(), reason: reason.to_owned() };
        Self { skipped: 1, skips: vec![skip], ..Self::default() }
    }

    /// Parses the summary line that `Display` writes.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(", ");
        let mut number = |name: &str| words.next()?.strip_suffix(name)?.trim_end().parse().ok();
        let [passed, failed, skipped] = [number("passed")?, number("failed")?, number("skipped")?];
        let tally = Self { passed, failed, skipped, ..Self::default() };
        words.next().is_none().then_some(tally)
    }

    pub(super) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
        self.failures.extend(other.failures);
        self.skips.extend(other.skips);
    }
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

/// Whether to print a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    Yes,
    No,
}

/// The section of a test binary's output.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum OutputSection {
    /// One result line per test.
    #[default]
    Results,
    /// Captured output of passed tests.
    Successes,
    /// Captured output of failed tests.
    Failures,
}

/// Reads the output line by line.
#[derive(Debug, Default)]
pub(super) struct Reader {
    tally: Tally,
    part: OutputSection,
    /// Whether a binary has started and not yet printed its result.
    is_running: bool,
    /// The tests of this binary that have failed so far.
    failed_tests: Vec<String>,
    /// The test whose captured output is being read.
    test: String,
    /// The tests of this binary that printed `skipped:`, once each.
    skipped_tests: Vec<Skip>,
    /// The tests that libtest reports as long-running.
    long_running: Vec<String>,
    /// How many more lines of the latest failure to record.
    reason_lines: usize,
}

impl Reader {
    /// Takes the next line.
    pub(super) fn read(&mut self, line: &str) -> Shown {
        if let Some(result) = line.strip_prefix("test result: ") {
            self.close_binary(result);
            // Hide empty doc-test runs and binaries without tests.
            return if result.starts_with("ok. 0 passed; 0 failed; 0 ignored") {
                Shown::No
            } else {
                Shown::Yes
            };
        }
        match line {
            "successes:" => self.part = OutputSection::Successes,
            "failures:" => self.part = OutputSection::Failures,
            _ => {}
        }
        if self.part == OutputSection::Results && line.starts_with("running ") {
            self.end_early();
            self.is_running = true;
        }
        if self.part != OutputSection::Successes {
            self.note_failure(line);
            return if is_noise(line) { Shown::No } else { Shown::Yes };
        }
        if let Some(heading) = line.strip_prefix("---- ") {
            self.test = heading.trim_end_matches(" stdout ----").to_owned();
        }
        let Some(reason) = line.strip_prefix("skipped: ") else { return Shown::No };
        if self.skipped_tests.iter().any(|skip| skip.test == self.test) {
            return Shown::No;
        }
        self.skipped_tests.push(Skip { test: self.test.clone(), reason: reason.to_owned() });
        Shown::Yes
    }

    /// Records that the current binary hung and was killed.
    pub(super) fn hung(&mut self, program: &str) {
        let long_running = std::mem::take(&mut self.long_running);
        let names = if long_running.is_empty() { "a test".to_owned() } else { long_running.join(", ") };
        self.abort_binary(format!("{program}: {names} hung"));
    }

    /// The final counts.
    pub(super) fn tally(mut self) -> Tally {
        self.end_early();
        self.tally
    }

    /// A binary that printed no result has crashed.
    fn end_early(&mut self) {
        if self.is_running {
            self.abort_binary("a test binary exited without a result".to_owned());
        }
    }

    /// Counts one failure for a binary that printed no result, and one for each of its tests that had already failed.
    fn abort_binary(&mut self, why: String) {
        self.tally.failed += 1 + self.failed_tests.len() as u64;
        self.tally.failures.push(why);
        self.tally.failures.append(&mut self.failed_tests);
        self.reset_binary();
    }

    fn reset_binary(&mut self) {
        (self.part, self.is_running, self.reason_lines) = (OutputSection::Results, false, 0);
        self.failed_tests.clear();
        self.long_running.clear();
        self.skipped_tests.clear();
    }

    /// Records the names and panic messages of failed tests for the summary.
    fn note_failure(&mut self, line: &str) {
        if let Some(rest) = line.strip_prefix("test ") {
            let (name, state) = rest.split_once(' ').unwrap_or((rest, ""));
            self.long_running.retain(|long_running| long_running != name);
            if state.starts_with("has been running") {
                self.long_running.push(name.to_owned());
            } else if state.ends_with("... FAILED") {
                self.failed_tests.push(name.to_owned());
            }
        } else if let Some(name) =
            line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" stdout ----"))
        {
            self.tally.failures.push(name.to_owned());
            self.reason_lines = 0;
        } else if line.contains(" panicked at ") || line.starts_with("Error: ") {
            self.reason_lines = REASON_LINES_MAX;
        }
        if line.is_empty() || line.starts_with("note: ") {
            self.reason_lines = 0;
        }
        if let (Some(failure), 1..) = (self.tally.failures.last_mut(), self.reason_lines) {
            self.reason_lines -= 1;
            failure.push_str("\n    ");
            failure.push_str(line);
        }
    }

    fn close_binary(&mut self, result: &str) {
        let count = |name: &str| {
            let mut words = result.split([' ', ';']).filter(|word| !word.is_empty());
            let mut last = None;
            words.find_map(|word| {
                let number = if word == name { last } else { None };
                last = word.parse::<u64>().ok();
                number
            })
        };
        let mut skips = std::mem::take(&mut self.skipped_tests);
        let skipped = skips.len() as u64;
        let ignored = Skip { test: String::new(), reason: "a test is marked as ignored".to_owned() };
        skips.extend((0..count("ignored").unwrap_or(0)).map(|_| ignored.clone()));
        self.reset_binary();
        self.tally.add(Tally {
            passed: count("passed").unwrap_or(0).saturating_sub(skipped),
            failed: count("failed").unwrap_or(0),
            failures: Vec::new(),
            skipped: skips.len() as u64,
            skips,
        });
    }
}

/// Hides the lines of passed tests, of which there are thousands.
fn is_noise(line: &str) -> bool {
    line.is_empty()
        || (line.starts_with("test ") && line.ends_with(" ... ok"))
        || line.starts_with("running ")
}

const REASON_LINES_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (Tally, Vec<&str>) {
        let mut reader = Reader::default();
        let shown = text.lines().filter(|line| reader.read(line) == Shown::Yes).collect();
        (reader.tally(), shown)
    }

    #[test]
    fn results_of_several_binaries_add_up() {
        let (tally, _) = read(concat!(
            "running 3 tests\ntest a ... ok\ntest b ... ok\ntest c ... FAILED\n\nfailures:\n    c\n\n",
            "test result: FAILED. 2 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s\n",
            "test result: ok. 5 passed; 0 failed; 2 ignored; 0 measured; 9 filtered out; finished in 0.00s\n",
        ));
        assert_eq!((tally.passed, tally.failed, tally.skipped, tally.skips.len()), (7, 1, 2, 2));
    }

    #[test]
    fn a_test_that_prints_skipped_is_counted_once() {
        let (tally, shown) = read(concat!(
            "successes:\n\n---- veth stdout ----\nskipped: needs root\nskipped: and more\nchatter\n\n",
            "---- other stdout ----\nnot skipped: this one\n\nsuccesses:\n    veth\n    other\n\n",
            "test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s\n",
        ));
        let skips = vec![Skip { test: "veth".into(), reason: "needs root".into() }];
        assert_eq!(tally, Tally { passed: 1, skipped: 1, skips, ..Tally::default() });
        assert!(shown.contains(&"skipped: needs root"));
        assert!(!shown.contains(&"chatter"));
    }

    #[test]
    fn output_of_failures_is_shown() {
        let (tally, shown) = read(concat!(
            "failures:\n\n---- c stdout ----\nchatter\nthread 'c' panicked at x:\nboom\nnote: run with\n\n",
            "---- d stdout ----\nError: \"full\"\n\nfailures:\n    c\n    d\n\n",
        ));
        assert!(shown.contains(&"thread 'c' panicked at x:"));
        assert_eq!(tally.failures, ["c\n    thread 'c' panicked at x:\n    boom", "d\n    Error: \"full\""]);
    }

    #[test]
    fn a_program_that_crashes_is_counted_beside_others() {
        let (tally, _) = read(concat!(
            "running 2 tests\ntest a ... FAILED\nrunning 1 test\ntest c ... ok\n\n",
            "test result: ok. 1 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s\n",
            "running 1 test\n",
        ));
        let why = "a test binary exited without a result";
        assert_eq!(
            (tally.passed, tally.failed, &tally.failures[..]),
            (1, 3, &[why, "a", why].map(String::from)[..])
        );
    }

    #[test]
    fn hung_tests_are_named() {
        let mut reader = Reader::default();
        for line in ["a", "b"].map(|name| format!("test {name} has been running for over 60 seconds")) {
            reader.read(&line);
        }
        reader.read("test a ... ok");
        reader.hung("jobs-1");
        let tally = reader.tally();
        assert_eq!((tally.failed, &tally.failures[..]), (1, &["jobs-1: b hung".to_owned()][..]));
    }

    #[test]
    fn the_summary_line_has_its_form() {
        let tally = Tally { passed: 1, failed: 2, skipped: 3, ..Tally::default() };
        assert_eq!(tally.to_string(), "1 passed, 2 failed, 3 skipped");
        assert_eq!(Tally::parse(&tally.to_string()), Some(tally));
        for other in [
            "",
            "==> a: 1 passed, 2 failed, 3 skipped (2.0 s)",
            "1 passed, 2 failed",
            "x passed, 0 failed, 0 skipped",
        ] {
            assert_eq!(Tally::parse(other), None, "{other}");
        }
    }
}
