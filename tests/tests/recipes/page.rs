//! Extracts the code blocks and tables of a page, and runs a recipe's blocks on the hosts that they name.
use std::cell::RefCell;
use std::collections::BTreeSet;

use dwcp_testkit::Finished;

use crate::recipes::container::{Container, POLL};

/// A page in `docs/recipes`. Each code block starts with a line such as `# On lyon and tokyo`. Dropping the recipe fails
/// the test unless every block has succeeded at least once.
pub(crate) struct Recipe<'a> {
    text: String,
    hosts: &'a [Container],
    untested: RefCell<BTreeSet<String>>,
}

impl<'a> Recipe<'a> {
    pub(crate) fn open(name: &str, hosts: &'a [Container]) -> Self {
        let text = crate::recipes::read(&format!("docs/recipes/{name}"));
        let untested = RefCell::new(blocks(&text).map(str::to_owned).collect());
        Self { text, hosts, untested }
    }

    /// Runs the blocks below a heading, which must succeed. Returns the last one's standard output.
    #[track_caller]
    pub(crate) fn ok(&self, heading: &str) -> String {
        self.ok_with(heading, &[])
    }

    /// Like [`Self::ok`], with the replacements of [`Self::run_with`].
    #[track_caller]
    pub(crate) fn ok_with(&self, heading: &str, replacements: &[(&str, &str)]) -> String {
        let finished = self.run_with(heading, replacements);
        assert_eq!(finished.code, 0, "{heading}: {}", finished.output());
        finished.stdout
    }

    /// Runs the blocks below a heading until one fails, and returns the last result.
    pub(crate) fn run(&self, heading: &str) -> Finished {
        self.run_with(heading, &[])
    }

    /// Like [`Self::run`], but first replaces text that a reader would adapt.
    pub(crate) fn run_with(&self, heading: &str, replacements: &[(&str, &str)]) -> Finished {
        let mut last = None;
        for block in blocks(self.section(heading)) {
            let mut script = block.to_owned();
            for (printed, actual) in replacements {
                crate::recipes::assert_contains(&script, printed);
                script = script.replace(printed, actual);
            }
            for host in self.hosts_of(block) {
                let finished = host.run(&script);
                if finished.code != 0 {
                    return finished;
                }
                last = Some(finished);
            }
            self.untested.borrow_mut().remove(block);
        }
        last.expect("the section has a code block")
    }

    /// Repeats a section that only inspects, until it succeeds with the expected output.
    #[track_caller]
    pub(crate) fn wait_for(&self, heading: &str, is_expected: impl Fn(&str) -> bool) {
        POLL.until(heading, || {
            let finished = self.run(heading);
            (finished.code == 0 && is_expected(&finished.stdout)).then_some(()).ok_or(finished.output())
        });
    }

    pub(crate) fn section(&self, heading: &str) -> &str {
        section(&self.text, heading)
    }

    fn hosts_of(&self, block: &str) -> impl Iterator<Item = &Container> {
        let names = block.lines().next().and_then(|line| line.strip_prefix("# On "));
        let names = names.expect("the block starts with '# On HOST'").split(" and ");
        names.map(|name| self.hosts.iter().find(|host| host.name == name).expect("the test has that host"))
    }
}

impl Drop for Recipe<'_> {
    fn drop(&mut self) {
        let untested = self.untested.get_mut();
        assert!(untested.is_empty() || std::thread::panicking(), "untested blocks: {untested:#?}");
    }
}

/// The text between a second-level heading and the next one.
pub(crate) fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let found = page.split("\n## ").find_map(|section| section.strip_prefix(heading)?.strip_prefix('\n'));
    found.unwrap_or_else(|| panic!("the page has no heading '{heading}'"))
}

/// The contents of the fenced code blocks.
pub(crate) fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1)
}

/// The cells of each row of the section's only table, without its header.
pub(crate) fn rows(section: &str) -> Vec<Vec<&str>> {
    let lines = section.lines().filter_map(|line| line.strip_prefix('|'));
    let rows: Vec<_> = lines.skip(2).map(|line| line.split('|').collect()).collect();
    assert!(!rows.is_empty(), "the section has no table: {section}");
    rows
}

pub(crate) fn code_spans(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

#[test]
#[should_panic(expected = "untested blocks")]
fn a_block_that_has_not_run_fails_the_test() {
    Recipe::open("nightly-backup.md", &[]);
}
