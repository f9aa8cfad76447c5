//! `test` and `ci`: runs every check in order, and prints its name and duration. The last line is a summary that a CI
//! runner can parse: `N passed, N failed, N skipped`. A failed step does not stop the ones after it.
mod aarch64;
mod api_conformance;
mod container;
mod demo;
mod dependencies;
mod parallel;
mod priority;
mod runner;
mod skips;
mod suites;
mod tally;
mod trainer;
mod vm;
mod watchdog;

use std::{process::Command, time::Instant};

use anyhow::{Result, ensure};
use runner::Runner;
use suites::Queues;
use tally::Tally;
use watchdog::tallied;

use crate::{
    Outcome, build, ebpf, fuzz,
    setup::{self, Group},
    shell,
};

/// Entry point of `test`.
///
/// # Errors
/// None. Failures are counted and printed.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let mut filter = None;
    let mut scope = Scope::Default;
    for argument in arguments {
        match argument.as_str() {
            "--full" => scope = Scope::Full,
            "--quick" => scope = Scope::Quick,
            "--interface" => return Ok(interface_alone()),
            "--demo" => {
                let mut session = Session::default();
                session.step("binaries", binaries);
                session.demo();
                return Ok(session.finish());
            }
            "--image" => scope = Scope::Image,
            "--checks" => scope = Scope::Checks,
            "--lints" => scope = Scope::Lints,
            "--trainer" => scope = Scope::Trainer,
            "--machine" => scope = Scope::Machine,
            "--package" => scope = Scope::Package,
            "--units" => scope = Scope::Units,
            "--links" => scope = Scope::Links,
            flag if flag.starts_with('-') => {
                eprintln!(
                    "xtask test: unknown argument '{flag}'; expected one of: FILTER, --full, --quick, --checks, \
                     --demo, --image, --interface, --links, --lints, --machine, --package, --trainer, --units"
                );
                return Ok(Outcome::Usage);
            }
            name => filter = Some(name),
        }
    }
    if filter.is_none() {
        shell::use_batch_builds();
    }
    let mut session = Session::default();
    match filter {
        Some(filter) => session.step("tests", || filtered_tests(filter)),
        None if scope == Scope::Checks => session.checks(),
        None if scope == Scope::Lints => session.step("lints", lints),
        None if scope == Scope::Trainer => session.trainer(),
        None if scope == Scope::Machine => session.machine(),
        None if scope == Scope::Package => session.package(true),
        None if scope == Scope::Units => session.package(false),
        None if scope == Scope::Image => {
            setup::prepare(&[Group::Full]);
            session.step("binaries", binaries);
            session.step(IMAGE_STEP, container::image);
        }
        None if scope == Scope::Links => session.links(),
        None => session.everything(scope),
    }
    Ok(session.finish())
}

/// Entry point of `ci`.
///
/// # Errors
/// None. Failures are counted and printed.
pub(crate) fn run_ci(arguments: &[String]) -> Result<Outcome> {
    if let Some(argument) = arguments.first() {
        eprintln!("xtask ci: unknown argument '{argument}'; it takes none");
        return Ok(Outcome::Usage);
    }
    shell::use_batch_builds();
    let mut session = Session::default();
    session.everything(Scope::Full);
    // These steps would take `--full` past its limit of 45 minutes on two cores.
    session.package(true);
    session.step("aarch64", aarch64::check);
    session.step(PERFTEST_STEP, vm::against_perftest);
    setup::prepare(&[Group::Ci]);
    session.step("licences and sources of dependencies", dependencies::terms);
    session.step("security advisories of dependencies", dependencies::advisories);
    Ok(session.finish())
}

/// Runs only the API checks that use third-party tools.
fn interface_alone() -> Outcome {
    setup::prepare(&[Group::Test, Group::Full]);
    let mut session = Session::default();
    session.step("binaries", binaries);
    session.interface();
    session.finish()
}

/// Which steps to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Format, lints, and the unit, simulation and namespace tests.
    Default,
    /// Also the demos, the API conformance checks, the virtual machine, loom, the fuzz targets and the trainer.
    Full,
    /// Only the format check and the tests, without set-up or the eBPF build.
    Quick,
    /// The steps that do not depend on host timing: lints, fuzz target builds, loom, and the instruction-counted
    /// benchmarks.
    Checks,
    /// Only clippy.
    Lints,
    /// Only the lints and tests of `dwcp-train`.
    Trainer,
    /// Only the steps in the virtual machine.
    Machine,
    /// Only the package test under systemd.
    Package,
    /// Only the part of the package test that `--full` runs.
    Units,
    /// Only the container image.
    Image,
    /// Long links in virtual time.
    Links,
}

#[derive(Debug, Default)]
struct Session {
    total: Tally,
    failed_steps: Vec<&'static str>,
}

impl Session {
    fn everything(&mut self, scope: Scope) {
        // Downloads use the network and the build uses the CPU, so the rest of setup runs concurrently with the build.
        let rest = (scope != Scope::Quick).then(|| {
            setup::prepare_build();
            let groups = if scope == Scope::Full { "--for=test,full,vm" } else { "--for=test" };
            parallel::Run::begin(&["setup", groups], "setup.log")
        });
        self.step("format", || checked(&mut shell::cargo(["fmt", "--all", "--check"])));
        // The end-to-end tests start the binaries. Both use the same profile, so that nothing is built twice.
        self.step("binaries", binaries);
        if let Some(rest) = rest {
            println!("==> the rest of setup");
            // If a tool is missing, the step that needs it reports that.
            if let Err(error) = rest.and_then(parallel::Run::show) {
                println!("setup: {error:#}");
            }
            self.step("eBPF programs", ebpf_programs);
        }
        // The test binaries are built first, because the lints would hold cargo's lock on the target directory.
        let mut suites = None;
        self.step("test binaries", || {
            let stale = suites::stale_names(suites.insert(suites::build()?));
            ensure!(stale.is_empty(), "xtask/src/test/suites.rs lists unknown suites: {}", stale.join(", "));
            Ok(Tally::passed())
        });
        // These checks use the CPUs while the tests wait for timers and disks.
        let checks = (scope != Scope::Quick).then(|| {
            let flag = if scope == Scope::Full { "--checks" } else { "--lints" };
            parallel::Run::begin_in_background(&["test", flag], "checks.log")
        });
        if let Some(suites) = suites {
            self.step("tests", || {
                let runner = Runner::from_environment()?;
                let runner = if scope == Scope::Full { runner } else { runner.with_fewer_seeds() };
                runner.run(Queues::new(suites), &mut std::io::stdout())
            });
        }
        if scope == Scope::Full {
            // The package test mostly waits, so it runs concurrently. The other virtual machine measures rates and must
            // run alone.
            let package = parallel::Run::begin(&["test", "--units"], "package.log");
            self.demo();
            self.interface();
            self.step(IMAGE_STEP, container::image);
            self.step(PACKAGE_STEP, || package?.end());
            self.step(MACHINE_STEP, vm::essential);
        }
        if let Some(checks) = checks {
            self.step("background checks", || checks?.end());
        }
        // These tests need cargo's lock, so they run after the background checks.
        self.step("documentation tests", doc_tests);
    }

    fn trainer(&mut self) {
        self.step("lints of the trainer", trainer::lints);
        self.step("tests of the trainer", trainer::tests);
    }

    fn demo(&mut self) {
        self.step("the demo", demo::whole);
        self.step("the demo, interrupted", demo::interrupted);
        self.step("the demo of a cluster", demo::cluster);
        self.step("the demo of a fleet", demo::fleet);
    }

    fn interface(&mut self) {
        self.step("HTTP interface against its description", api_conformance::described);
        self.step("TLS versions and cipher suites", api_conformance::tls);
    }

    fn checks(&mut self) {
        // This takes one CPU for minutes and counts instructions, so the other steps can run concurrently.
        let links = parallel::Run::begin(&["test", "--links"], "links.log");
        self.step("lints", lints);
        self.step("fuzz targets", || fuzz::check().map(|()| Tally::passed()));
        self.step("memory-order models", loom);
        self.trainer();
        self.step(LINKS_STEP, || links?.end());
    }

    fn machine(&mut self) {
        self.step(MACHINE_STEP, vm::all);
        self.package(true);
        self.step(PERFTEST_STEP, vm::against_perftest);
    }

    fn links(&mut self) {
        self.step(LINKS_STEP, vm::long_links);
    }

    fn package(&mut self, with_operations: bool) {
        self.step("binaries", binaries);
        self.step(PACKAGE_STEP, || vm::package_tests(with_operations));
    }

    fn step(&mut self, name: &'static str, body: impl FnOnce() -> Result<Tally>) {
        println!("==> {name}");
        let started = Instant::now();
        let mut tally = body().unwrap_or_else(|error| {
            println!("{name}: {error:#}");
            Tally::failed()
        });
        if skips::is_ci() {
            skips::reject_unexpected(&mut tally);
        }
        println!("==> {name}: {tally} ({:.1} s)", started.elapsed().as_secs_f64());
        if tally.failed > 0 {
            self.failed_steps.push(name);
        }
        self.total.add(tally);
    }

    fn finish(self) -> Outcome {
        if !self.failed_steps.is_empty() {
            println!("{FAILED}{}", self.failed_steps.join(", "));
            // Repeat the failures at the end, because long logs are often truncated to their tail.
            self.total.failures.iter().for_each(|failure| println!("{failure}"));
        }
        println!("{}", self.total);
        if self.total.failed == 0 { Outcome::Done } else { Outcome::Failed(1) }
    }
}

/// A command that passes or fails as a whole.
fn checked(command: &mut Command) -> Result<Tally> {
    shell::run(command)?;
    Ok(Tally::passed())
}

fn lints() -> Result<Tally> {
    checked(build::workspace("clippy").args(["--quiet", "--all-targets", "--", "-D", "warnings"]))
}

/// Builds the binaries and the examples, so that cargo selects the same features as for the tests and builds nothing
/// twice. One example is the demo's Byzantine member.
fn binaries() -> Result<Tally> {
    checked(build::workspace("build").args(["--bins", "--examples"]))
}

fn ebpf_programs() -> Result<Tally> {
    match ebpf::build("debug")? {
        ebpf::Built::Object(_) => Ok(Tally::passed()),
        ebpf::Built::Impossible(reason) => Ok(Tally::skipped(&reason)),
    }
}

/// Runs the loom models, which replace the atomics of `abi` and `sys` and explore thread interleavings. They need a
/// separate target directory.
fn loom() -> Result<Tally> {
    let mut cargo = shell::cargo(["test", "--package", "dwcp-abi", "--package", "dwcp-sys", "--lib"]);
    // Optimise only the modelled crates and loom itself.
    for package in ["dwcp-abi", "dwcp-sys", "loom", "generator"] {
        cargo.arg("--config").arg(format!("profile.dev.package.{package}.opt-level = 3"));
    }
    cargo.arg("--target-dir").arg(shell::target().join("loom")).args(["--", "--show-output"]);
    cargo.env("RUSTFLAGS", "--cfg loom");
    tallied(&mut cargo)
}

fn doc_tests() -> Result<Tally> {
    tallied(build::workspace("test").args(["--doc", "--no-fail-fast", "--", "--show-output"]))
}

/// Runs the matching tests through cargo, one binary at a time.
fn filtered_tests(filter: &str) -> Result<Tally> {
    let tally = tallied(build::workspace("test").args(["--no-fail-fast", "--", filter, "--show-output"]))?;
    ensure!(tally != Tally::default(), "no test matches '{filter}'");
    Ok(tally)
}

/// The prefix of the line that names the failed steps. The details of each failure follow that line.
const FAILED: &str = "failed: ";
const PACKAGE_STEP: &str = "package and units in the virtual machine";
const MACHINE_STEP: &str = "eBPF programs and RDMA in the virtual machine";
const IMAGE_STEP: &str = "container image";
const LINKS_STEP: &str = "long links in virtual time";
const PERFTEST_STEP: &str = "RDMA against perftest in the virtual machine";
