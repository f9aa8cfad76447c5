//! `bench [NAME [WORD…]]…`: builds the program of the `benches` crate in release mode, and runs it once for each
//! benchmark. Arguments after a name are passed to that benchmark and select its rows.
use std::{ffi::OsString, path::Path, time::Instant};

use anyhow::{Context as _, Result};

use crate::{
    Outcome, build,
    released::RELEASES,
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
    let last = RELEASES[0];
    let directory = std::env::var_os(REFERENCE).or_else(|| last.cached("release").map(OsString::from));
    if directory.is_none() {
        println!(
            "bench: to compare with the last release, run `cargo xtask build --released {}`",
            last.version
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

/// The benchmarks are the modules in the folders of the subjects.
fn names() -> Result<Vec<String>> {
    let source = shell::root().join("benches/src");
    let mut names = Vec::new();
    for subject in
        modules(&source)?.iter().filter(|name| !["main", "harness", "runner"].contains(&name.as_str()))
    {
        names.extend(modules(&source.join(subject))?.into_iter().filter(|name| name != "mod"));
    }
    names.sort();
    Ok(names)
}

fn modules(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        let path = entry?.path();
        let is_module =
            path.extension().is_some_and(|extension| extension == "rs") || path.join("mod.rs").is_file();
        names.extend(path.file_stem().filter(|_| is_module).map(|stem| stem.to_string_lossy().into_owned()));
    }
    Ok(names)
}

/// The program with all benchmarks.
pub(crate) const PROGRAM: &str = "dwcp-bench";
const REFERENCE: &str = "DWCP_BENCH_REFERENCE";
/// Each benchmark, with a row that has the name of another benchmark.
const AMBIGUOUS_ROWS: [(&str, &str); 6] = [
    ("disks", "file"),
    ("disks", "first"),
    ("disks", "small"),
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
    fn shared_modules_are_not_benchmarks() {
        let names = names().unwrap();
        let has = |name: &str| names.iter().any(|known| known == name);
        assert!(has("lab") && has("soak") && !has("mod") && !has("table") && !has("pair"), "{names:?}");
    }
}
