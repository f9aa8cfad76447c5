//! `fuzz [TARGET]... [--seconds N]`: runs the decoders under libFuzzer, one at a time. The corpus is kept in
//! `target/fuzz/corpus` for the next run, and crashing inputs are written to `target/fuzz`.
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::{Outcome, shell, suggest};

/// Must match `fuzz/src/targets.rs` and `fuzz/src/main.rs`.
const TARGETS: [&str; 20] = [
    "wire",
    "link",
    "head",
    "pack",
    "chmod",
    "rules",
    "owners",
    "block",
    "archive",
    "dictionary",
    "signature",
    "patch",
    "manifest",
    "consensus",
    "state",
    "model",
    "weights",
    "trace",
    "tracejson",
    "tls",
];

/// Default duration of each target.
const SECONDS: u32 = 60;

/// Coverage instrumentation for libFuzzer: edges, hit counts and comparisons. These flags work on every release
/// channel.
const INSTRUMENTATION: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Entry point of the command. Runs all targets if none is named.
///
/// # Errors
/// The build fails.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let (named, seconds) = match wanted(arguments) {
        Ok(wanted) => wanted,
        Err(reason) => {
            eprintln!("xtask fuzz: {reason}");
            return Ok(Outcome::Usage);
        }
    };
    let program = build()?;
    let mut broken = Vec::new();
    for target in named {
        println!("==> fuzz {target}: {seconds} s");
        let corpus = directory().join("corpus").join(target);
        std::fs::create_dir_all(&corpus).with_context(|| corpus.display().to_string())?;
        let mut fuzzer = shell::command(&program);
        fuzzer
            .env("DWCP_FUZZ", target)
            .env("DWCP_FUZZ_CORPUS", &corpus)
            .arg(&corpus)
            .arg(format!("-max_total_time={seconds}"));
        fuzzer.arg(format!("-artifact_prefix={}/{target}-", directory().display()));
        fuzzer.args(["-max_len=32768", "-timeout=20", "-rss_limit_mb=4096", "-print_final_stats=1"]);
        if let Err(error) = shell::run(&mut fuzzer) {
            println!("fuzz {target}: {error:#}");
            broken.push(target);
        }
    }
    if broken.is_empty() {
        return Ok(Outcome::Done);
    }
    println!("fuzz: failed: {}; the inputs are in {}", broken.join(", "), directory().display());
    Ok(Outcome::Failed(1))
}

/// Runs clippy on the fuzz targets.
///
/// # Errors
/// Compilation fails, or clippy warns.
pub(crate) fn check() -> Result<()> {
    // Clippy links nothing, so libFuzzer itself need not be compiled.
    shell::run(cargo("clippy").args(["--quiet", "--locked", "--no-default-features", "--", "-D", "warnings"]))
}

fn wanted(arguments: &[String]) -> Result<(Vec<&'static str>, u32), String> {
    let (mut named, mut seconds) = (Vec::new(), SECONDS);
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        if argument == "--seconds" {
            let number = arguments.next().and_then(|text| text.parse().ok()).filter(|number| *number > 0);
            seconds = number.ok_or("--seconds takes a number")?;
            continue;
        }
        let found = TARGETS.into_iter().find(|target| target == argument);
        named.push(found.ok_or_else(|| {
            format!("no target '{argument}'{}", suggest::hint(argument, TARGETS.into_iter()))
        })?);
    }
    Ok((if named.is_empty() { TARGETS.to_vec() } else { named }, seconds))
}

fn build() -> Result<PathBuf> {
    // An explicit target keeps the instrumentation out of build scripts.
    let host = host()?;
    shell::run(
        cargo("build")
            .args(["--release", "--all-features", "--locked", "--target", &host])
            .env("RUSTFLAGS", INSTRUMENTATION),
    )?;
    Ok(directory().join(host).join("release/dwcp-fuzz"))
}

fn host() -> Result<String> {
    let output = shell::command("rustc").arg("-vV").output().context("rustc")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let host = text.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host.context("rustc did not report its host")?.to_owned())
}

fn cargo(command: &str) -> std::process::Command {
    let mut cargo = shell::cargo([command]);
    cargo.arg("--manifest-path").arg(shell::root().join(Path::new("fuzz/Cargo.toml")));
    cargo.arg("--target-dir").arg(directory());
    cargo
}

fn directory() -> PathBuf {
    shell::target().join("fuzz")
}
