//! Tests of the runner, with contenders that return given statistics.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;

use anyhow::{Context as _, Result, bail};
use dwcp_testkit::bench::Scratch;

use super::page::Page;
use super::stamp::Stamp;
use super::statistics::{median, percentile};
use super::{Build, Runner, Scenario, Skipped, Stats, at_least, concurrently, named, stat, tool};

fn runner() -> Runner {
    let build = |is_release| Build { programs: PathBuf::new(), dataplane: PathBuf::new(), is_release };
    Runner { words: Vec::new(), build: build(false), release: Some(build(true)), report: Mutex::default() }
}

/// A contender that takes these times, and then fails.
fn times(seconds: &[f64]) -> impl FnMut() -> Result<Stats> {
    let mut seconds = seconds.iter();
    move || Ok(stat("s", *seconds.next().context("it crashed")?))
}

fn passes(scenario: Scenario<'_>) -> bool {
    let runner = runner();
    runner.run(scenario);
    runner.finish("test", &Stamp::default(), None).is_ok()
}

#[test]
fn contenders_interleave_and_the_builds_take_turns() {
    let order = RefCell::new(String::new());
    let run = |letter, seconds| {
        order.borrow_mut().push(letter);
        Ok(stat("s", seconds))
    };
    let scenario = || {
        let dwcp = |build: &Build| if build.is_release { run('R', 4.0) } else { run('D', 1.0) };
        Scenario::new("").fixed_rounds(3).dwcp("dwcp", dwcp).rival("cp", || run('c', 2.0))
    };
    assert_eq!(runner().run(scenario()).value("dwcp", "s / release"), 0.25);
    assert_eq!(order.take(), "DRcRDcDRc");
    Runner { release: None, ..runner() }.run(scenario().alternating());
    assert_eq!(order.take(), "DccDDc");
}

#[test]
fn a_speed_is_the_median_against_the_best_rival_of_each_counted_round() {
    let scenario = Scenario::new("")
        .fixed_rounds(3)
        .warm_up()
        .own("dwcp", times(&[99.0, 1.0, 2.0, 10.0]))
        .rival("cp", times(&[1.0, 3.0, 50.0, 20.0]))
        .rival("tar", times(&[1.0, 9.0, 16.0, 90.0]))
        .speed("speed", "s", Scenario::RIVALS);
    let outcome = runner().run(scenario);
    assert_eq!(outcome.value("dwcp", "s"), 2.0);
    assert_eq!(outcome.value("dwcp", "speed"), 3.0);
}

#[test]
fn a_failed_rival_is_shown_and_the_others_continue() {
    let runner = runner();
    let scenario =
        Scenario::new("").fixed_rounds(3).rival("cp", times(&[1.0])).own("dwcp", times(&[1.0, 2.0, 3.0]));
    let outcome = runner.run(scenario.speed("speed", "s", "cp"));
    assert_eq!(outcome.valid("dwcp", "s"), Some(2.0));
    assert_eq!(outcome.valid("dwcp", "speed"), None);
    assert!(runner.report().tables[0].markdown().contains("FAILED: it crashed"));
    runner.finish("test", &Stamp::default(), None).unwrap();
}

#[test]
fn only_our_failure_or_a_required_target_fails_the_benchmark() {
    let against = |theirs| {
        Scenario::new("").own("dwcp", times(&[2.0])).rival("cp", times(theirs)).speed("speed", "s", "cp")
    };
    assert!(passes(against(&[1.0]).target(at_least(1.0))));
    assert!(passes(against(&[3.0]).target(at_least(1.5).required())));
    assert!(!passes(against(&[1.0]).target(at_least(1.0).required())));
    assert!(!passes(against(&[]).target(at_least(1.0).required())));
    assert!(!passes(Scenario::new("").own("dwcp", times(&[]))));
    assert!(passes(Scenario::new("").own("dwcp", || tool("/nonexistent").map(|_| Stats::default()))));
    assert!(!passes(Scenario::new("no contender")));
}

#[test]
fn void_rounds_count_only_if_no_round_is_valid() {
    let void = stat("s", 9.0).void(Some("late".to_owned()));
    assert_eq!(Stats::medians(&[stat("s", 1.0), void.clone(), void.clone()]).all[0].text(), "1");
    assert_eq!(Stats::medians(&[void]).all[0].text(), "9\\*");
}

#[test]
fn publishing_replaces_only_the_block_of_the_command() {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("page.md");
    let text = |block: &str| {
        format!(
            "<!-- bench open -->\n<!-- bench a b -->\nkept\n<!-- end -->\n<!-- bench a -->\n{block}<!-- end -->\nrest\n"
        )
    };
    fs::write(&path, text("old\n")).unwrap();
    assert!(Page::find(scratch.path(), "bench a c").is_err());
    assert!(Page::find(scratch.path(), "bench open").is_err());
    let page = Page::find(scratch.path(), "bench a").unwrap();
    page.write("new\n", &BTreeMap::new()).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), text("\nnew\n\n"));

    let runner = runner();
    let stamp = |origin: &str| Stamp { origin: origin.to_owned(), variables: vec!["A=1".to_owned()] };
    runner.record("copy", stat("s", 2.0).target(at_least(3.0)));
    runner.details("Functions");
    runner.record("read", stat("s", 1.0));
    runner.table("Checks");
    runner.record("move", stat("s", 4.0).target(at_least(3.0).goal(5.0).required()));
    runner.chart("chart.svg", "<svg></svg>".to_owned());
    runner.finish("a", &stamp("First"), Some(&page)).unwrap();
    let published = fs::read_to_string(&path).unwrap();
    let first = "| Scenario | s |\n| -------- | - |\n| copy     | 2 |\n\n*First, `A=1`.*\n";
    let second =
        "| Scenario | s       |\n| -------- | ------- |\n| move     | 4 (≥ 3) |\n\n*First, `A=1`.*\n";
    assert_eq!(published, text(&format!("\n{first}\nChecks:\n\n{second}\n")));
    assert!(fs::read_to_string(scratch.path().join("chart.svg")).unwrap().contains("\nFirst\n</text>"));

    runner.attempt("link", || bail!(Skipped("it needs root".to_owned())));
    assert!(runner.finish("a", &stamp("Second"), Some(&page)).is_err());
    assert_eq!(fs::read_to_string(&path).unwrap(), published);
}

#[test]
fn words_select_rows() {
    let words = vec!["cut".to_owned(), "sum".to_owned()];
    assert_eq!(named(&words, &["sum", "sum-order", "cut"], |name| name).unwrap(), [&"sum", &"cut"]);
    assert!(named(&words, &["sum"], |name| name).is_err());
    let runner = Runner { words, ..runner() };
    assert!(runner.selects("sum, cut") && !runner.selects("sum"));
}

#[test]
fn concurrent_results_keep_their_order_even_above_the_budget() {
    assert_eq!(concurrently(&[2, 9, 1], 3, |cost| *cost, |cost| 10 * cost), [20, 90, 10]);
}

#[test]
fn medians_and_percentiles() {
    assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
    assert_eq!(median(vec![4.0, 1.0]), 2.5);
    assert!(median(Vec::new()).is_nan());
    assert_eq!([0.0, 50.0, 99.0].map(|percent| percentile(&[4.0, 1.0, 3.0, 2.0], percent)), [1.0, 2.0, 4.0]);
}
