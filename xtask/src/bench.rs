//! `bench [NAME [WORD…]]…`: builds the program of the `benches` crate in release mode, and runs it once for each
//! benchmark. Arguments after a name are passed to that benchmark and select its rows.
use std::{ffi::OsString, time::Instant};

use anyhow::{Context as _, Result};

use crate::{
    Outcome, build,
    released::LAST,
    setup::{self, Group},
    shell, suggest,
};

/// Entry point of the command. Runs all benchmarks if none is named.
///
/// # Errors
/// A build fails.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let known = names()?;
    let chosen = match chosen(arguments, &known) {
        Ok(chosen) => chosen,
        Err(name) => {
            let hint = suggest::hint(name, known.iter().map(String::as_str));
            eprintln!("xtask bench: no bench '{name}'{hint}");
            return Ok(Outcome::Usage);
        }
    };

    setup::prepare(&[Group::Bench, Group::Guests]);
    // The benchmarks take all programs from this directory if it is given. Only `kernel` needs the eBPF object too.
    if std::env::var_os("DWCP_BENCH_PROGRAMS").is_none() || chosen.iter().any(|(name, _)| *name == "kernel") {
        build::optimised()?;
    }
    build(&[PROGRAM])?;
    let reference = reference();
    let mut failed = Vec::new();
    for (name, words) in chosen {
        println!("==> bench {name}");
        let started = Instant::now();
        let mut command = shell::command(build::release_directory().join(PROGRAM));
        if let Err(error) = shell::run(command.arg(name).args(words).env(REFERENCE, &reference)) {
            println!("bench {name}: {error:#}");
            failed.push(name);
        }
        println!("==> bench {name}: {:.1} s", started.elapsed().as_secs_f64());
    }
    if failed.is_empty() {
        return Ok(Outcome::Done);
    }
    println!("bench: failed: {}", failed.join(", "));
    Ok(Outcome::Failed(1))
}

/// Builds some programs in release mode. Selecting the node's packages gives the dependencies the features that they
/// have in [`build::optimised`], so that none is compiled again.
///
/// # Errors
/// The build fails.
pub(crate) fn build(programs: &[&str]) -> Result<()> {
    let mut cargo = shell::cargo(["build", "--release", "--package", "dwcp-benches"]);
    cargo.args(build::PACKAGES.iter().flat_map(|package| ["--package", package]));
    shell::run(cargo.args(programs.iter().flat_map(|program| ["--bin", program])))
}

/// The directory with the programs to compare with; empty if there is none. A missing release is not built here, because
/// that takes longer than most benchmarks.
fn reference() -> OsString {
    let directory = std::env::var_os(REFERENCE).or_else(|| LAST.cached("release").map(OsString::from));
    if directory.is_none() {
        println!(
            "bench: to compare with the last release, run `cargo xtask build --released {}`",
            LAST.version
        );
    }
    directory.unwrap_or_default()
}

/// Pairs each named benchmark with its arguments, or lists all if none is named. The error is the unknown name.
fn chosen<'a>(arguments: &'a [String], known: &'a [String]) -> Result<Vec<(&'a str, Vec<&'a str>)>, &'a str> {
    if arguments.is_empty() {
        return Ok(known.iter().map(|name| (name.as_str(), Vec::new())).collect());
    }
    let mut chosen: Vec<(&str, Vec<&str>)> = Vec::new();
    for argument in arguments {
        match chosen.last_mut() {
            Some((name, words)) if AMBIGUOUS_ROWS.contains(&(name, argument)) => words.push(argument),
            _ if known.contains(argument) => chosen.push((argument, Vec::new())),
            Some((_, words)) => words.push(argument),
            None => return Err(argument),
        }
    }
    Ok(chosen)
}

/// Reads the names from each subject's list of benchmarks, so that a misspelt name is reported before a long build.
fn names() -> Result<Vec<String>> {
    let source = shell::root().join("benches/src");
    let mut names = Vec::new();
    for entry in std::fs::read_dir(&source).with_context(|| source.display().to_string())? {
        let list = entry?.path().join("mod.rs");
        if list.is_file() {
            let text = std::fs::read_to_string(&list).with_context(|| list.display().to_string())?;
            let entries = text.split("Benchmark { name: \"").skip(1);
            names.extend(entries.filter_map(|entry| Some(entry.split_once('"')?.0.to_owned())));
        }
    }
    names.sort();
    Ok(names)
}

/// The program with all benchmarks.
pub(crate) const PROGRAM: &str = "dwcp-bench";
const REFERENCE: &str = "DWCP_BENCH_REFERENCE";
/// Each benchmark, with a row that has the name of another benchmark.
const AMBIGUOUS_ROWS: [(&str, &str); 7] = [
    ("disks", "file"),
    ("disks", "first"),
    ("disks", "small"),
    ("fleet", "small"),
    ("sync", "memory"),
    ("tunnel", "loopback"),
    ("wan", "file"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_belong_to_the_bench_before_them() {
        let list = |text: &str| text.split_whitespace().map(String::from).collect::<Vec<_>>();
        let known = list("file small");
        let arguments = list("file lane tls small");
        assert_eq!(chosen(&arguments, &known), Ok(vec![("file", vec!["lane", "tls"]), ("small", vec![])]));
        assert_eq!(chosen(&[], &known), Ok(vec![("file", vec![]), ("small", vec![])]));
        assert_eq!(chosen(&list("fiel small"), &known), Err("fiel"));
    }

    #[test]
    fn a_row_may_have_the_name_of_a_benchmark() {
        let arguments = ["wan", "file", "small"].map(String::from);
        assert_eq!(chosen(&arguments, &names().unwrap()), Ok(vec![("wan", vec!["file"]), ("small", vec![])]));
    }

    #[test]
    fn every_marker_of_the_manual_is_the_command_of_one_benchmark() {
        let known = names().unwrap();
        let mut markers = 0;
        for entry in std::fs::read_dir(shell::root().join("docs/benchmarks")).unwrap() {
            let page = std::fs::read_to_string(entry.unwrap().path()).unwrap();
            for command in page.lines().filter_map(|line| line.strip_prefix("<!-- bench ")) {
                let words: Vec<String> =
                    command.trim_end_matches(" -->").split(' ').map(String::from).collect();
                assert_eq!(chosen(&words, &known).map(|chosen| chosen.len()), Ok(1), "{command}");
                markers += 1;
            }
        }
        assert!(markers > 0);
    }

    #[test]
    fn shared_modules_are_not_benchmarks() {
        let names = names().unwrap();
        let has = |name: &str| names.iter().any(|known| known == name);
        assert!(has("lab") && has("soak") && !has("mod") && !has("table") && !has("pair"), "{names:?}");
    }
}
