//! `test` and `ci`: every check in order, each announced and timed, and one summary line at the end that a runner can
//! read: `N passed, N failed, N skipped`. A failed step does not stop the ones after it.
pub(crate) mod aarch64;
mod beside;
mod demo;
mod dependencies;
mod interface;
mod machine;
mod skips;
mod tally;
mod watched;

use std::{process::Command, time::Instant};

use anyhow::{Result, ensure};
use tally::Tally;
use watched::tallied;

use crate::{
    Outcome,
    build::hwloc_features,
    ebpf, fuzz,
    setup::{self, Group},
    shell,
};

/// Entry point of `test`.
///
/// # Errors
/// None today: what fails is counted and printed.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let mut filter = None;
    let mut pace = Pace::Default;
    for argument in arguments {
        match argument.as_str() {
            "--full" => pace = Pace::Full,
            "--quick" => pace = Pace::Quick,
            "--interface" => return Ok(interface_alone()),
            "--demo" => {
                let mut session = Session::default();
                session.step("binaries", binaries);
                session.demo();
                return Ok(session.finish());
            }
            "--checks" => pace = Pace::Checks,
            "--machine" => pace = Pace::Machine,
            "--package" => pace = Pace::Package,
            "--links" => pace = Pace::Links,
            flag if flag.starts_with('-') => {
                eprintln!(
                    "xtask test: unknown argument '{flag}'; there are: FILTER, --full, --quick, --checks, --demo, --interface, --links, --machine, --package"
                );
                return Ok(Outcome::Usage);
            }
            name => filter = Some(name),
        }
    }
    let mut session = Session::default();
    match filter {
        Some(filter) => session.step("tests", || cargo_tests(&["--workspace"], Some(filter))),
        None if pace == Pace::Checks => session.checks(),
        None if pace == Pace::Machine => session.machine(),
        None if pace == Pace::Package => session.package(),
        None if pace == Pace::Links => session.links(),
        None => session.everything(pace),
    }
    Ok(session.finish())
}

/// Entry point of `ci`.
///
/// # Errors
/// None today: what fails is counted and printed.
pub(crate) fn run_ci(arguments: &[String]) -> Result<Outcome> {
    if let Some(argument) = arguments.first() {
        eprintln!("xtask ci: unknown argument '{argument}'; it takes none");
        return Ok(Outcome::Usage);
    }
    let mut session = Session::default();
    session.everything(Pace::Full);
    setup::prepare(&[Group::Ci]);
    session.step("licences and origins of dependencies", dependencies::terms);
    session.step("known flaws of dependencies", dependencies::advisories);
    Ok(session.finish())
}

/// The steps that foreign programs take, for whoever changes the interface.
fn interface_alone() -> Outcome {
    setup::prepare(&[Group::Test, Group::Full]);
    let mut session = Session::default();
    session.step("binaries", binaries);
    session.interface();
    session.finish()
}

/// How much is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// Format, lints, and the unit, simulation and namespace tests.
    Default,
    /// Also the demos, the API conformance checks, the virtual machine, loom, the fuzz targets and the aarch64 check.
    Full,
    /// Only the format check and the tests, without set-up or the eBPF build.
    Quick,
    /// What measures none of this machine's time: lints, the fuzzer's targets, models of memory order, and what counts
    /// instructions in the virtual one.
    Checks,
    /// What runs in the virtual machine, and nothing else.
    Machine,
    /// Of that, the package under systemd.
    Package,
    /// Long links in virtual time.
    Links,
}

#[derive(Debug, Default)]
struct Session {
    total: Tally,
    failed_steps: Vec<&'static str>,
}

impl Session {
    fn everything(&mut self, pace: Pace) {
        // Downloads wait for others, and compilers for nobody: a fresh machine gets what tests need while it builds.
        let rest = (pace != Pace::Quick).then(|| {
            setup::prepare_build();
            let groups = if pace == Pace::Full { "--for=test,full,vm" } else { "--for=test" };
            beside::Run::begin(&["setup", groups], "setup.log")
        });
        self.step("format", || checked(&mut shell::cargo(["fmt", "--all", "--check"])));
        // The end-to-end tests start the binaries; the same profile as the tests, so that nothing is built twice.
        self.step("binaries", binaries);
        if let Some(rest) = rest {
            println!("==> the rest of setup");
            // What is missing is said by whoever needs it.
            if let Err(error) = rest.and_then(beside::Run::show) {
                println!("setup: {error:#}");
            }
            self.step("kernel programs", kernel_programs);
        }
        // Many tests wait for clocks and disks, and leave a third of the processors.
        let checks = (pace == Pace::Full)
            .then(|| beside::Run::begin_in_background(&["test", "--checks"], "checks.log"));
        self.step("tests", || cargo_tests(&["--workspace"], None));
        if pace == Pace::Default {
            self.step("lints", lints);
        }
        if pace == Pace::Full {
            // Its machine is emulated and waits for itself most of the time; the other one measures rates and wants to
            // be alone.
            let package = beside::Run::begin(&["test", "--package"], "package.log");
            self.demo();
            self.interface();
            self.step(PACKAGE_STEP, || package?.end());
            self.step(MACHINE_STEP, machine::essential);
            if let Some(checks) = checks {
                self.step("checks", || checks?.end());
            }
        }
    }

    fn demo(&mut self) {
        self.step("the demo", demo::whole);
        self.step("the demo, interrupted", demo::interrupted);
        self.step("the demo of a cluster", demo::cluster);
    }

    fn interface(&mut self) {
        self.step("HTTP interface against its description", interface::described);
        self.step("what HTTPS speaks", interface::tls);
    }

    fn checks(&mut self) {
        // One processor for minutes, whose clock counts instructions: the other one is for the rest.
        let links = beside::Run::begin(&["test", "--links"], "links.log");
        self.step("lints", lints);
        self.step("aarch64", aarch64::check);
        self.step("fuzz targets", || fuzz::check().map(|()| Tally::passed()));
        self.step("memory-order models", loom);
        self.step(PERFTEST_STEP, machine::beside_perftest);
        self.step(LINKS_STEP, || links?.end());
    }

    fn machine(&mut self) {
        self.step(MACHINE_STEP, machine::all);
        self.package();
        self.step(PERFTEST_STEP, machine::beside_perftest);
    }

    fn links(&mut self) {
        self.step(LINKS_STEP, machine::long_links);
    }

    fn package(&mut self) {
        self.step("binaries", binaries);
        self.step(PACKAGE_STEP, machine::package_tests);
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
            // Again, and last: of a long output often only the end is kept.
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
    let mut clippy = shell::cargo(["clippy", "--quiet", "--workspace", "--all-targets"]);
    checked(clippy.args(hwloc_features()).args(["--", "-D", "warnings"]))
}

/// With all features that the tests have, so that nothing is built twice: cargo gives them where examples are wanted.
/// One of those is the member that lies.
fn binaries() -> Result<Tally> {
    checked(shell::cargo(["build", "--workspace", "--bins", "--examples"]).args(hwloc_features()))
}

fn kernel_programs() -> Result<Tally> {
    match ebpf::build("debug")? {
        ebpf::Built::Object(_) => Ok(Tally::passed()),
        ebpf::Built::Impossible(reason) => Ok(Tally::skipped(&reason)),
    }
}

/// Loom replaces the atomics of `abi` and `sys` and tries every order of the threads: its own build, its own folder.
fn loom() -> Result<Tally> {
    let mut cargo = shell::cargo(["test", "--package", "dwcp-abi", "--package", "dwcp-sys", "--lib"]);
    // What is modelled and what models it is optimised, and nothing else that it is built with.
    for package in ["dwcp-abi", "dwcp-sys", "loom", "generator"] {
        cargo.arg("--config").arg(format!("profile.dev.package.{package}.opt-level = 3"));
    }
    cargo.arg("--target-dir").arg(shell::target().join("loom")).args(["--", "--show-output"]);
    cargo.env("RUSTFLAGS", "--cfg loom");
    tallied(&mut cargo)
}

fn cargo_tests(packages: &[&str], filter: Option<&str>) -> Result<Tally> {
    let mut cargo = shell::cargo(["test", "--no-fail-fast"]);
    cargo.args(packages).args(hwloc_features()).arg("--").args(filter).arg("--show-output");
    let tally = tallied(&mut cargo)?;
    ensure!(tally != Tally::default(), "no test matches '{}'", filter.unwrap_or_default());
    Ok(tally)
}

/// Begins the line that names the failed steps; what failed in them follows.
const FAILED: &str = "failed: ";
const PACKAGE_STEP: &str = "package and units in the virtual machine";
const MACHINE_STEP: &str = "kernel programs and RDMA in the virtual machine";
const LINKS_STEP: &str = "long links in virtual time";
const PERFTEST_STEP: &str = "RDMA beside perftest in the virtual machine";
