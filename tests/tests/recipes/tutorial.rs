//! Runs `docs/tutorial.md` in one bash session, and compares what its commands print with the page.
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use dwcp_testkit::{OutputInTime as _, Permits, free_port};

use crate::recipes::read;

/// Commands, and the lines of their output that the page shows.
#[derive(Debug)]
struct Step<'a> {
    commands: &'a str,
    shown: Vec<&'a str>,
}

#[test]
fn the_tutorial_runs_and_prints_what_it_shows() {
    let page = read("docs/tutorial.md");
    // The introduction only builds the programs.
    let steps = steps(&page[page.find("\n## ").unwrap()..]);
    let mut script = String::from("exec 2>&1; set -e; trap 'kill $(jobs -p) 2> /dev/null || true' EXIT\n");
    for step in &steps {
        writeln!(script, "{}\necho {SEPARATOR}", step.commands).unwrap();
    }
    for port in ["19000", "16000", "18080"] {
        script = script.replace(port, &free_port().to_string());
    }

    let _reserved = Permits::take(4);
    let home = tempfile::tempdir().unwrap();
    let dwcp = dwcp_testkit::dwcp();
    let programs = Path::new(dwcp.get_program()).parent().unwrap();
    let mut bash = Command::new("bash");
    bash.args(["-c", &script]).env_clear().env("HOME", home.path());
    bash.env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
    let finished = bash.output_in_time();
    let output = String::from_utf8_lossy(&finished.stdout);
    println!("{output}");
    assert!(finished.status.success(), "the last command above has failed");

    assert_eq!(output.matches(SEPARATOR).count(), steps.len());
    for (step, printed) in steps.iter().zip(output.split(SEPARATOR)) {
        let printed: Vec<Vec<&str>> = printed.lines().map(wording).collect();
        for line in &step.shown {
            // `ls` prints one name on each line of a pipe.
            let is_printed = printed.contains(&wording(line)) || printed.concat() == wording(line);
            assert!(is_printed, "`{}` does not print '{line}'", step.commands);
        }
    }
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0, "the tutorial leaves files behind");
}

#[test]
fn a_quoted_date_is_no_part_of_the_wording() {
    let line = "--by '2027-01-04 15:05:33 +00:00' can be promised";
    assert_eq!(wording(line), ["--by", "can", "be", "promised"]);
}

/// A block of the language `sh` is one step. In a block of the language `console`, each command is one.
fn steps(text: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for block in text.split("```").skip(1).step_by(2) {
        let (language, content) = block.split_once('\n').unwrap();
        if language == "sh" {
            steps.push(Step { commands: content, shown: Vec::new() });
            continue;
        }
        for line in content.lines() {
            match line.strip_prefix("$ ") {
                Some(commands) => steps.push(Step { commands, shown: Vec::new() }),
                None => steps.last_mut().unwrap().shown.push(line),
            }
        }
    }
    steps
}

/// The words of a line without its measurements, which vary: a quantity is a number that has a unit, or that is a date or
/// a time. Any other number, as in `version 2`, is compared.
fn wording(line: &str) -> Vec<&str> {
    let words: Vec<&str> = line.split([' ', ',', '(', ')', '\'']).filter(|word| !word.is_empty()).collect();
    let is_unit = |word: &str| UNITS.contains(&word.trim_end_matches([':', ';', '.']).trim_end_matches("/s"));
    let is_quantity = |at: usize| {
        let is_number = words[at].starts_with(|c: char| c.is_ascii_digit() || c == '+');
        let is_time = words[at].trim_end_matches(':').contains([':', '-']);
        is_number && (is_time || words.get(at + 1).is_some_and(|next| is_unit(next)))
    };
    (0..words.len()).filter(|at| !is_quantity(*at) && !is_unit(words[*at])).map(|at| words[at]).collect()
}

const SEPARATOR: &str = "end-of-step";
const UNITS: [&str; 8] = ["B", "KiB", "MiB", "GiB", "kbit", "Mbit", "s", "min"];
