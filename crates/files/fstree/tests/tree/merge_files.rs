//! Per-directory merge files decide what is sent and what is deleted, and those of a peer cannot widen a fetch.
use dwcp_abi::wire::{ListRecord, SyncFlag};
use dwcp_fstree::{FetchSources, Side};

use crate::support::{Setup, deliver, receiver_with, source};
use crate::sync_support::{MIRROR, Space, assert_clean, assert_fails, spec_with};

/// A job with `--delete` into the directory `to`.
#[derive(Default)]
struct Job<'a> {
    rules: &'a [&'a str],
    flags: &'a [SyncFlag],
    /// The ends that treat the job as a fetch.
    fetching: &'a [Side],
}

impl Job<'_> {
    fn run(&self, space: &Space, sources: &[&str]) -> Vec<String> {
        let records: Vec<_> = self.rules.iter().map(|text| ListRecord::RuleText(text.as_bytes())).collect();
        let spec = spec_with(self.flags, &records);
        let setup = |side| {
            let mut setup = Setup::of(MIRROR).sync(&spec);
            setup.transfer.fetched =
                self.fetching.contains(&side).then(|| FetchSources::Plain(vec![b"/from/".to_vec()]));
            setup
        };
        let sources = sources.iter().flat_map(|path| source(space.path(path))).collect();
        let receiver = receiver_with(space.path("to"), setup(Side::Receiver)).unwrap();
        let report = deliver(setup(Side::Sender).scanner(sources), receiver);
        report.failures.into_iter().chain(report.totals.failures).map(|failure| failure.text()).collect()
    }
}

fn create(space: &Space, paths: &str) {
    paths.split(' ').for_each(|path| space.put(path, path));
}

#[test]
fn a_gitignore_file_hides_and_protects_names_at_and_below_its_directory() {
    let space = Space::new();
    create(&space, "from/a.log from/top from/d/a.log from/d/top from/d/e/top from/d/e/b.log");
    create(&space, "to/old.log to/d/old.log to/d/old");
    space.put("from/d/.gitignore", "# comment\n*.log\r\n/top\n");
    assert_clean(Job { rules: &[":- .gitignore"], ..Job::default() }.run(&space, &["from/"]));
    assert_eq!(space.list("to"), "a.log d d/.gitignore d/e d/e/top d/old.log top");
}

#[test]
fn nearer_files_take_precedence_and_can_clear_or_add_merge_rules() {
    let space = Space::new();
    create(&space, "from/x from/y from/a/x from/a/y from/b/y from/b/z from/b/c/z");
    space.put("from/f", "- x\n- y\n");
    space.put("from/a/f", "+ x\n");
    space.put("from/b/f", "clear\n:ne- g\n");
    space.put("from/b/g", "z\n");
    assert_clean(Job { rules: &[":e f"], ..Job::default() }.run(&space, &["from/"]));
    assert_eq!(space.list("to"), "a a/x b b/c b/c/z b/y");
}

#[test]
fn a_leading_slash_also_reads_the_directories_above_the_source() {
    for (source, wanted) in [("up/from/", "b d d/a"), ("up/from", "from from/b from/d from/d/a")] {
        let space = Space::new();
        create(&space, "up/from/a up/from/b up/from/c up/from/d/a");
        space.put(".rsync-filter", "- /up/from/a\n");
        space.put("up/.rsync-filter", "- c\n");
        assert_clean(Job { rules: &[": /.rsync-filter"], ..Job::default() }.run(&space, &[source]));
        assert_eq!(space.list("to"), wanted);
    }
}

#[test]
fn a_name_that_one_source_hides_is_taken_from_the_next() {
    let space = Space::new();
    create(&space, "one/d/x two/d/x");
    space.put("one/f", "- x\n");
    assert_clean(Job { rules: &[":e f"], ..Job::default() }.run(&space, &["one/", "two/"]));
    assert_eq!(space.read("to/d/x"), "two/d/x");
}

#[test]
fn a_perishable_rule_does_not_keep_a_deleted_directory() {
    let space = Space::new();
    create(&space, "from/a to/a.o to/gone/b.o to/kept/c.so");
    assert_clean(Job { rules: &["-p *.o", "- *.so"], ..Job::default() }.run(&space, &["from/"]));
    assert_eq!(space.list("to"), "a a.o kept kept/c.so");
}

#[test]
fn an_unusable_file_stops_its_directory_even_if_errors_are_ignored() {
    let job = Job { rules: &[": f"], flags: &[SyncFlag::IgnoreErrors], ..Job::default() };
    for (script, words) in [
        ("echo 'private words' > $f", "line 1: the modifier|line 1: it is not a filter rule"),
        ("echo '. f' > $f", "depth limit"),
        ("echo '. ../other' > $f", "only files at or below"),
        ("ln -s /etc/passwd $f", "not a regular file"),
        ("mkfifo $f", "not a regular file"),
        ("head -c 3M /dev/zero > $f", "exceed 2 MiB"),
    ] {
        for side in ["from", "to"] {
            let space = Space::new();
            create(&space, "from/d/new to/d/old to/old");
            space.run(&format!("f={side}/d/f; {script}"));
            let failures = job.run(&space, &["from/"]);
            assert!(failures.iter().all(|text| !text.contains("private")), "{failures:?}");
            assert!(words.split('|').any(|words| failures[0].contains(words)), "{failures:?}");
            assert_eq!(space.path("to/d/new").exists(), side == "to", "{script}");
            assert!(space.path("to/d/old").exists() && !space.path("to/old").exists(), "{side}: {script}");
        }
    }
}

#[test]
fn a_directory_that_one_of_two_sources_could_not_send_keeps_its_files() {
    let space = Space::new();
    create(&space, "a/d/new b/d/old to/d/old to/old");
    space.put("b/d/f", "private words\n");
    let job = Job { rules: &[": f"], flags: &[SyncFlag::IgnoreErrors], ..Job::default() };
    assert!(!job.run(&space, &["a/", "b/"]).is_empty());
    assert!(space.path("to/d/old").exists() && !space.path("to/old").exists());
}

#[test]
fn the_files_of_a_peer_cannot_override_what_a_fetch_excludes() {
    let run = |flags, fetching| {
        let space = Space::new();
        create(&space, "from/a.key to/b.key");
        space.put("from/f", "+ *.key\n");
        space.put("to/f", "+ *.key\n");
        let failures = Job { rules: &[": f", "- *.key"], flags, fetching }.run(&space, &["from/"]);
        (space.list("to"), failures)
    };
    let both = &[Side::Sender, Side::Receiver][..];
    assert_eq!(run(&[], both), ("b.key f".to_owned(), Vec::new()));
    assert_eq!(run(&[SyncFlag::TrustSender], both), ("a.key f".to_owned(), Vec::new()));
    // This sender applies its own file regardless.
    let (names, failures) = run(&[SyncFlag::IgnoreErrors], &[Side::Receiver]);
    assert_eq!(names, "b.key f");
    assert_fails(failures, "not requested");
}
