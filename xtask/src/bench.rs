//! `bench [NAME [WORD…]]…`: builds the `benches` crate in release mode and runs its binaries in sequence. Arguments
//! after a name are passed to that benchmark and select its rows.
use std::{path::Path, time::Instant};

use anyhow::{Context as _, Result};

use crate::{
    Outcome,
    build::{self, Profile},
    setup::{self, Group},
    shell, suggest,
};

/// Entry point of the command. Runs all benchmarks if none is named.
///
/// # Errors
/// A build fails.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let known = names(&shell::root().join("benches/src/bin"))?;
    let chosen = match chosen(arguments, &known) {
        Ok(chosen) => chosen,
        Err(name) => {
            let hint = suggest::hint(name, known.iter().map(String::as_str));
            eprintln!("xtask bench: no bench '{name}'{hint}");
            return Ok(Outcome::Usage);
        }
    };
    if known.is_empty() {
        println!("bench: skipped: benches/src/bin holds no bench");
        return Ok(Outcome::Skipped);
    }
    setup::prepare(&[Group::Bench]);
    // These benchmarks take all programs from this directory if it is given.
    let has_programs = std::env::var_os("DWCP_BENCH_PROGRAMS").is_some()
        && chosen.iter().all(|(name, _)| ["fleet", "nas", "paths", "soak", "sync"].contains(name));
    let release =
        if has_programs { Profile::Release.directory() } else { build::optimised(Profile::Release)? };
    let mut cargo = shell::cargo(["build", "--release", "--package", "dwcp-benches"]);
    shell::run(cargo.args(chosen.iter().flat_map(|(name, _)| ["--bin", name])))?;
    let mut failed = Vec::new();
    for (name, words) in chosen {
        println!("==> bench {name}");
        let started = Instant::now();
        if let Err(error) = shell::run(shell::command(release.join(name)).args(words)) {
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

/// Pairs each named benchmark with its arguments, or lists all if none is named. The error is the unknown name.
fn chosen<'a>(arguments: &'a [String], known: &'a [String]) -> Result<Vec<(&'a str, Vec<&'a str>)>, &'a str> {
    if arguments.is_empty() {
        return Ok(known.iter().map(|name| (name.as_str(), Vec::new())).collect());
    }
    let mut chosen: Vec<(&str, Vec<&str>)> = Vec::new();
    for argument in arguments {
        match chosen.last_mut() {
            _ if known.contains(argument) => chosen.push((argument, Vec::new())),
            Some((_, words)) => words.push(argument),
            None => return Err(argument),
        }
    }
    Ok(chosen)
}

/// The names of the binaries in `directory`, as cargo derives them.
fn names(directory: &Path) -> Result<Vec<String>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        let path = entry.with_context(|| directory.display().to_string())?.path();
        let is_bench =
            path.extension().is_some_and(|extension| extension == "rs") || path.join("main.rs").is_file();
        names.extend(path.file_stem().filter(|_| is_bench).map(|stem| stem.to_string_lossy().into_owned()));
    }
    names.sort();
    Ok(names)
}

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
    fn our_own_benches_or_none() {
        assert!(names(Path::new("/nonexistent")).unwrap().is_empty());
        let own = names(&shell::root().join("xtask/src")).unwrap();
        assert!(own.contains(&"bench".to_owned()) && !own.contains(&"vm".to_owned()), "{own:?}");
    }
}
