//! `cargo xtask COMMAND`: the developer commands. This file dispatches to one module per command. It is not shipped.
mod bench;
mod build;
mod compiler;
mod dashboards;
mod demo;
mod dist;
mod docs;
mod ebpf;
mod fuzz;
mod install;
mod lab;
mod linkage;
mod package_version;
mod processes;
mod released;
mod remote;
mod setup;
mod shell;
mod suggest;
mod tarball;
mod test;
mod train;
mod vm;
mod wan;

use std::{
    io::Write as _,
    process::{ExitCode, Termination},
};

use anyhow::Result;

fn main() -> ExitCode {
    if let Some(failure) = compiler::run_if_wrapper() {
        return failure;
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((name, rest)) = arguments.split_first() else {
        print_usage();
        return Outcome::Usage.report();
    };
    if matches!(name.as_str(), "help" | "--help" | "-h") {
        print_usage();
        return Outcome::Done.report();
    }
    let Some(command) = COMMANDS.iter().find(|command| command.name == name) else {
        let names = COMMANDS.iter().map(|command| command.name);
        eprintln!("xtask: no command '{name}'{}", suggest::hint(name, names));
        return Outcome::Usage.report();
    };
    if rest.first().is_some_and(|first| matches!(first.as_str(), "--help" | "-h")) {
        println!("cargo xtask {} {}\n{}", command.name, command.arguments, command.summary);
        return Outcome::Done.report();
    }
    match (command.run)(rest) {
        Ok(outcome) => outcome.report(),
        Err(error) => {
            eprintln!("xtask {name}: {error:#}");
            Outcome::Failed(1).report()
        }
    }
}

/// The expected outcomes of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// Done.
    Done,
    /// This machine cannot do it; the reason has been printed.
    Skipped,
    /// The arguments were invalid; the reason has been printed.
    Usage,
    /// It ran and failed with this status; the reason has been printed.
    Failed(u8),
}

impl Termination for Outcome {
    fn report(self) -> ExitCode {
        match self {
            Self::Done => ExitCode::SUCCESS,
            // The conventional exit status of a skipped test.
            Self::Skipped => ExitCode::from(SKIPPED),
            Self::Usage => ExitCode::from(2),
            Self::Failed(status) => ExitCode::from(status.max(1)),
        }
    }
}

/// The exit code of a command that this machine cannot run, as in Automake.
const SKIPPED: u8 = 77;

/// One row of the table of commands.
struct Command {
    name: &'static str,
    arguments: &'static str,
    summary: &'static str,
    run: fn(&[String]) -> Result<Outcome>,
}

const COMMANDS: &[Command] = &[
    Command {
        name: "setup",
        arguments: "[--for demo|nat|ebpf|test|full|all|callers|vm|bench]...",
        summary: "install missing tools; non-interactive and idempotent",
        run: setup::run,
    },
    Command {
        name: "build",
        arguments: "[--trainer | --released VERSION]",
        summary: "release build of dwcp, dwcp-control, dwcp-dataplane and the eBPF programs; --trainer adds dwcp-train, and --released builds an earlier version instead",
        run: build::run,
    },
    Command {
        name: "demo",
        arguments: "[--cluster | --fleet] [--data DIR] [--programs DIR] [--short] [--keep]",
        summary: "set up, build, and transfer files between two nodes, run a cluster of four, or replicate to a fleet by a deadline; --programs uses existing binaries",
        run: demo::run,
    },
    Command {
        name: "build-ebpf",
        arguments: "[--release]",
        summary: "build the eBPF programs into target/bpf and target/debug (or release); exits with 77 without a toolchain",
        run: ebpf::run,
    },
    Command {
        name: "test",
        arguments: "[FILTER] [--full | --all | --workspace | --aarch64 | --alerts | --callers | --campaigns | --checks | --confined | --demo | --dependencies | --doc | --end-to-end | --hwloc | --image | --interface | --links | --lints | --loom | --machine | --mixed | --package | --page | --power | --seeds | --storage | --trainer]",
        summary: "unit, simulator and tree tests, and one end-to-end test of each system; --full is what CI runs, and --all runs every check; FILTER selects tests by name; docs/testing.md describes the other options",
        run: test::run,
    },
    Command {
        name: "docs",
        arguments: "",
        summary: "build the manual as a searchable site in target/manual/site, with mdBook",
        run: docs::run,
    },
    Command {
        name: "train",
        arguments: "--data DIR [--check] [compression|predictor|allocator]...",
        summary: "train the built-in models from the data that their cards list; --check compares instead of replacing",
        run: train::run,
    },
    Command {
        name: "install",
        arguments: "[--prefix /usr/local] [--root /] [--trainer] [--uninstall]",
        summary: "release build, then binaries, units, completions and manual pages; keeps an existing configuration; --trainer adds dwcp-train",
        run: install::run,
    },
    Command {
        name: "dist",
        arguments: "[--remote-only]",
        summary: "build with link-time optimisation, the trainer and static far-end programs, then a Debian package and a tarball in target/dist",
        run: dist::run,
    },
    Command {
        name: "vm",
        arguments: "[--storage] [--newer-kernel] [--timeout SECONDS] [--memory MIB] -- COMMAND...",
        summary: "run a command under Debian's kernel in QEMU, with this machine's files read-only",
        run: vm::run,
    },
    Command {
        name: "lab",
        arguments: "[--gate] [--bytes N] [RATE,RTT,LOSS]...",
        summary: "measure long links (Mbit/s, ms, per cent) in virtual time, independent of host load",
        run: lab::run,
    },
    Command {
        name: "wan",
        arguments: "--there LINK [--back LINK] [--server COMMAND] [-- COMMAND...]",
        summary: "emulate a long link between two network namespaces, or a star of sites; see `cargo xtask wan -- --help`",
        run: wan::run,
    },
    Command {
        name: "fuzz",
        arguments: "[TARGET]... [--seconds N]",
        summary: "fuzz the decoders, guided by coverage, a minute each: wire, link, head, pack, block, archive, dictionary, signature, patch, consensus, state, tls",
        run: fuzz::run,
    },
    Command {
        name: "bench",
        arguments: "[NAME [WORD...]]...",
        summary: "build and run the named benchmarks, or all; WORD selects rows of a benchmark",
        run: bench::run,
    },
];

fn print_usage() {
    let mut text = String::from("cargo xtask COMMAND\n\n");
    for command in COMMANDS {
        text.push_str(&format!("  {} {}\n      {}\n", command.name, command.arguments, command.summary));
    }
    // A closed pipe (`| head`) is no reason to fail.
    std::io::stdout().write_all(text.as_bytes()).unwrap_or_default();
}
