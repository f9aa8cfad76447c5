//! `test`: selects the steps of a run, and decides which of them overlap. The last line is a summary that a CI runner can
//! parse: `N passed, N failed, N skipped`.
mod aarch64;
mod api_conformance;
mod cache;
mod confined;
mod container;
mod demo;
mod dependencies;
mod features;
mod guests;
mod last_release;
mod newcomer;
mod package;
mod page;
mod parallel;
mod priority;
mod queues;
mod runner;
mod seeds;
mod session;
mod skips;
mod static_checks;
mod storage;
mod suites;
mod tally;
mod trainer;
mod vm;
mod watchdog;

use std::{process::Command, sync::mpsc, thread};

use anyhow::{Result, anyhow, ensure};
use confined::Setting;
use package::System;
use queues::Queues;
use runner::Runner;
use session::Session;
use suites::Suite;
use tally::Tally;
use watchdog::tallied;

use crate::{
    Outcome,
    build::Variant,
    ebpf, fuzz,
    setup::{self, Group, vm_kernel::Series},
    shell, suggest,
};

/// Entry point of `test`.
///
/// # Errors
/// None. Failures are counted and printed.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let mut filter = None;
    let mut steps: Steps = newcomers_suite;
    for argument in arguments {
        match OPTIONS.iter().find(|(option, _)| option == argument) {
            Some((_, selected)) => steps = *selected,
            None if argument.starts_with('-') => {
                let hint = suggest::hint(argument, OPTIONS.iter().map(|(option, _)| *option));
                eprintln!("xtask test: unknown argument '{argument}'{hint}");
                return Ok(Outcome::Usage);
            }
            None => filter = Some(argument),
        }
    }
    let mut session = Session::default();
    if let Some(filter) = filter {
        session.step("tests", || filtered_tests(filter));
    } else {
        shell::use_batch_builds();
        steps(&mut session);
    }
    Ok(session.finish())
}

type Steps = fn(&mut Session);

/// The options of `test`. docs/testing.md describes them.
const OPTIONS: [(&str, Steps); 29] = [
    ("--workspace", |session| suite(session, Scope::Workspace)),
    // The earlier name of `--workspace`.
    ("--quick", |session| suite(session, Scope::Workspace)),
    ("--full", |session| suite(session, Scope::Full)),
    ("--all", all),
    ("--lints", |session| session.step("lints", static_checks::lints)),
    ("--checks", checks),
    ("--page", page_scripts),
    ("--loom", |session| session.step(LOOM_STEP, static_checks::loom)),
    ("--trainer", |session| {
        session.step(TRAINER_LINTS_STEP, trainer::lints);
        session.step(TRAINER_TESTS_STEP, trainer::tests);
    }),
    ("--end-to-end", |session| with_binaries(session, end_to_end)),
    ("--confined", |session| with_binaries(session, confined)),
    ("--demo", |session| with_binaries(session, |session| demos(session, Scope::All))),
    ("--interface", |session| with_binaries(session, interface)),
    ("--image", |session| with_binaries(session, |session| session.step(IMAGE_STEP, container::image))),
    ("--package", |session| with_binaries(session, package_alone)),
    ("--machine", |session| with_binaries(session, machine)),
    ("--callers", |session| {
        session.step("binaries", binaries);
        callers(session);
    }),
    ("--alerts", |session| with_binaries(session, alerts)),
    ("--storage", |session| with_binaries(session, file_systems)),
    ("--power", |session| with_binaries(session, power_failures)),
    ("--campaigns", |session| with_binaries(session, |session| campaigns(session, &[]))),
    ("--guests", |session| with_binaries(session, guest_moves)),
    ("--mixed", |session| with_binaries(session, |session| session.step(MIXED_STEP, last_release::mixed))),
    ("--seeds", new_seeds),
    ("--doc", |session| session.step(DOC_STEP, doc_tests)),
    ("--aarch64", other_architecture),
    ("--hwloc", hwloc),
    ("--dependencies", dependency_checks),
    ("--links", |session| session.step(LINKS_STEP, vm::long_links)),
];

/// How much a run of the whole suite covers. Each scope includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// The format check and all tests of the workspace, without set-up or the eBPF build.
    Workspace,
    /// What CI runs.
    Full,
    /// New seeds, and ten times as many for the simulators.
    All,
}

/// A run without options. It changes nothing outside the target directory, unless the C compiler is missing.
fn newcomers_suite(session: &mut Session) {
    setup::prepare_build();
    session.step_with_any_skips("tests", || {
        Variant::Lean.build_node()?;
        run_with_first_seeds(Queues::new(newcomer::build()?))
    });
    session.close_with(newcomer::FULL_ADDS);
}

fn run_with_first_seeds(queues: Queues) -> Result<Tally> {
    Runner::from_environment(seeds::first_tenth())?.run(queues, &mut std::io::stdout())
}

fn suite(session: &mut Session, scope: Scope) {
    let cache = cache::Cache::open();
    set_up_and_build(session, scope);
    let suites = build_tests(session, scope);
    if scope == Scope::Workspace {
        workspace_tests(session, scope, &suites);
    } else {
        session.step(DOC_STEP, doc_tests);
        tests_and_checks(session, scope, &suites);
    }
    if let Some(cache) = cache {
        cache.save();
    }
}

/// Builds the test binaries at a low priority. The steps that must not run beside other tests run meanwhile, so that they
/// leave no core idle.
fn build_tests(session: &mut Session, scope: Scope) -> Vec<Suite> {
    let mut suites = Vec::new();
    thread::scope(|threads| {
        let (sender, divided) = mpsc::channel();
        let built = threads.spawn(move || {
            sender.send(suites::build_divided()?)?;
            suites::build(Variant::Complete)
        });
        if scope >= Scope::Full {
            demos(session, scope);
            interface(session);
            session.step(IMAGE_STEP, container::image);
        }
        // `--all` has longer forms of these steps. If the build has failed, the next step reports that.
        if scope == Scope::Full
            && let Ok(divided) = divided.recv()
        {
            session.step(MACHINE_STEP, || vm::essential(&divided));
            session.step(POWER_STEP, || storage::few_power_failures(&divided));
            session.step("a guest moves there and back", || guests::few(&divided));
        }
        session.step("test binaries", || {
            suites = joined(built)?;
            queues::check_names(&suites)?;
            newcomer::check_names(&suites)?;
            newcomer::select(&suites).map(|_| Tally::passed())
        });
    });
    suites
}

/// Runs the tests, which often wait for timers and disks. Work without timeouts uses the CPU time that they leave.
fn tests_and_checks(session: &mut Session, scope: Scope, suites: &[Suite]) {
    // `--all` runs all tests with the last release later.
    let released = (scope == Scope::Full).then(last_release::Programs::prepare);
    // The checks hold cargo's lock on the target directory, so nothing else may build there until they have ended.
    let checks = parallel::Run::begin_in_background(&["test", "--checks"], "checks.log");
    let file_systems = (scope == Scope::Full).then(|| storage::begin_short(suites));
    thread::scope(|threads| {
        // This test mostly waits for systemd's timers.
        let package = threads.spawn(|| package::test(suites, System::fastest()));
        let mixed =
            released.map(|programs| threads.spawn(move || last_release::essential(suites, &programs)));
        workspace_tests(session, scope, suites);
        session.step(PACKAGE_STEP, || joined(package));
        if let Some(mixed) = mixed {
            session.step(MIXED_STEP, || joined(mixed));
        }
    });
    if let Some(machine) = file_systems {
        session.step("file systems in the virtual machine", || vm::end(machine?));
    }
    session.step("background checks", || checks?.end());
}

fn workspace_tests(session: &mut Session, scope: Scope, suites: &[Suite]) {
    session.step("tests", || match scope {
        Scope::All => Runner::from_environment(seeds::exploring())?
            .run(Queues::new(suites.to_vec()), &mut std::io::stdout()),
        Scope::Workspace | Scope::Full => {
            run_with_first_seeds(Queues::new(queues::shortened(suites.to_vec())))
        }
    });
}

/// Downloads use the network and the build uses the CPU, so most of the set-up runs beside the build.
fn set_up_and_build(session: &mut Session, scope: Scope) {
    let rest = (scope >= Scope::Full).then(|| {
        setup::prepare_build();
        parallel::Run::begin(&["setup", "--for=test,full,vm,guests"], "setup.log")
    });
    session.step("format", || checked(&mut shell::cargo(["fmt", "--all", "--check"])));
    session.step("binaries", binaries);
    let Some(rest) = rest else { return };
    println!("==> the rest of setup");
    // If a tool is missing, the step that needs it reports that.
    if let Err(error) = rest.and_then(parallel::Run::show) {
        println!("setup: {error:#}");
    }
    session.step("eBPF programs", ebpf_programs);
}

/// Every check that the project has.
fn all(session: &mut Session) {
    new_seeds(session);
    session.step(LOOM_STEP, static_checks::loom);
    campaigns(session, &seeds::exploring());
    alerts(session);
    session.step(MIXED_STEP, last_release::mixed);
    session.step("an outdated release beside this build", last_release::outdated);
    confined(session);
    callers(session);
    machine(session);
    guest_moves(session);
    file_systems(session);
    power_failures(session);
    session.step(LINKS_STEP, vm::long_links);
    session.step(TRAINER_TESTS_STEP, trainer::tests);
    other_architecture(session);
    hwloc(session);
    dependency_checks(session);
    session.step("the manual's site", || crate::docs::build().map(|_| Tally::passed()));
    // Long logs are often truncated to their tail, which lists the failures.
    seeds::print_replay();
}

fn new_seeds(session: &mut Session) {
    seeds::print_replay();
    suite(session, Scope::All);
}

fn other_architecture(session: &mut Session) {
    setup::prepare(&[Group::All]);
    session.step("aarch64", aarch64::check);
    session.step("the aarch64 far end", aarch64::far_end);
}

fn hwloc(session: &mut Session) {
    setup::prepare(&[Group::All]);
    session.step("the feature hwloc", static_checks::hwloc);
}

fn dependency_checks(session: &mut Session) {
    setup::prepare(&[Group::All]);
    session.step("licences and sources of dependencies", dependencies::terms);
    session.step("security advisories of dependencies", dependencies::advisories);
}

/// Clippy on all three workspaces, and the checks of the web page's scripts.
fn checks(session: &mut Session) {
    page_scripts(session);
    session.step("features of shared libraries", features::check);
    session.step("lints", static_checks::lints);
    session.step("lints without the optional features", static_checks::lean_lints);
    session.step("lints of the fuzz targets", || fuzz::check().map(|()| Tally::passed()));
    session.step(TRAINER_LINTS_STEP, trainer::lints);
}

fn page_scripts(session: &mut Session) {
    session.step("lints of the web page", page::lints);
    session.step("types of the web page", page::types);
}

fn with_binaries(session: &mut Session, steps: Steps) {
    set_up_and_build(session, Scope::Full);
    steps(session);
}

fn demos(session: &mut Session, scope: Scope) {
    session.step("the demo", demo::whole);
    session.step("the demo, interrupted", demo::interrupted);
    // The tests in `appliance` run the same commands on real clusters.
    if scope == Scope::All {
        session.step("the demo of a cluster", demo::cluster);
        session.step("the demo of a fleet", demo::fleet);
    }
}

fn end_to_end(session: &mut Session) {
    session.step("end-to-end tests", || {
        let queues = Queues::new(queues::end_to_end(suites::build(Variant::Complete)?));
        Runner::from_environment(Vec::new())?.run(queues, &mut std::io::stdout())
    });
}

/// The README's two commands in each restricted setting, and all tests of the workspace in the strictest container.
fn confined(session: &mut Session) {
    if let Some(reason) = Setting::unavailable() {
        return session.step("restricted settings", || Ok(Tally::skipped(&reason)));
    }
    let run = |setting: Setting, suites: Vec<Suite>| {
        let Queues { waiting, simulations } = Queues::new(suites);
        let waiting = setting.confine(waiting.into())?.into();
        run_with_first_seeds(Queues { waiting, simulations: setting.confine(simulations.into())?.into() })
    };
    session.step("lean binaries", || Variant::Lean.build_node().map(|()| Tally::passed()));
    for setting in Setting::ALL {
        let name = setting.name();
        session.step(&format!("the demo ({name})"), || demo::confined(setting));
        session.step_with_any_skips(&format!("the newcomer's tests ({name})"), || {
            run(setting, newcomer::build()?)
        });
    }
    let strictest = Setting::NoCapabilities;
    session.step_with_any_skips(&format!("all tests ({})", strictest.name()), || {
        run(strictest, queues::shortened(suites::build(Variant::Complete)?))
    });
}

fn interface(session: &mut Session) {
    session.step("HTTP interface against its description", api_conformance::described);
    session.step("TLS versions and cipher suites", api_conformance::tls);
}

fn campaigns(session: &mut Session, variables: &[(&str, String)]) {
    let run = |filter, rounds| {
        let mut tests = suites::command("tests/appliance", filter)?;
        // A campaign prints nothing until it ends, so the watchdog for silent tests would kill a long one.
        checked(tests.env("DWCP_CAMPAIGN_ROUNDS", rounds).envs(variables.iter().cloned()))
    };
    session.step("the watch campaign", || run("watch::campaign", "100"));
    session.step("the fleet campaign", || run("fleet::campaign", "30"));
    session.step("releases to 32 sites", || run("fleet::convergence::thirty_two", "1"));
}

fn alerts(session: &mut Session) {
    let run = |filter| {
        let prometheus =
            shell::find("prometheus").unwrap_or_else(|| shell::target().join("tools/prometheus"));
        if !prometheus.is_file() {
            return Ok(Tally::skipped("Prometheus is not installed (cargo xtask setup --for test)"));
        }
        // The tests wait silently for the rules' delays, so all run at once and without the watchdog.
        let mut tests = suites::command("tests/appliance", filter)?;
        tests.arg("--test-threads=16");
        checked(tests.env("DWCP_TEST_PROMETHEUS", prometheus).env("DWCP_TEST_DAEMONS", "64"))
    };
    session.step("a stopped sender under Prometheus", || run("fleet::unattended::schedules"));
    session.step("faults under Prometheus", || run("fleet::unattended::faults"));
    // An overloaded machine raises the alerts on latency, so this test runs alone.
    session.step("ordinary work under Prometheus", || run("fleet::unattended::ordinary"));
}

fn callers(session: &mut Session) {
    setup::prepare(&[Group::Callers]);
    session.step("backup programs that call rsync", || {
        tallied(suites::command("tests/callers", "callers::")?.env("DWCP_TEST_CALLERS", "1"))
    });
}

fn package_alone(session: &mut Session) {
    session.step(PACKAGE_STEP, || package::test(&suites::build_divided()?, System::fastest()));
}

fn machine(session: &mut Session) {
    let build = suites::build_divided;
    session.step(MACHINE_STEP, || vm::all(&build()?));
    session.step("the package in the virtual machine", || package::test(&build()?, System::Machine));
    session.step("RDMA against perftest in the virtual machine", vm::against_perftest);
}

fn guest_moves(session: &mut Session) {
    session.step("simulated moves of guests", guests::simulated);
    session.step("moves of guests", guests::all);
    session.step("moves of guests under AppArmor", guests::under_apparmor);
}

fn file_systems(session: &mut Session) {
    let run = |kernel| storage::all(&suites::build_divided()?, kernel);
    session.step("file systems under Linux 6.1", || run(Series::Default));
    session.step("file systems under Linux 6.12", || run(Series::Newer));
}

fn power_failures(session: &mut Session) {
    session.step(POWER_STEP, || storage::many_power_failures(&suites::build_divided()?));
}

fn joined<T>(thread: thread::ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("the step's thread panicked"))?
}

/// A command that passes or fails as a whole.
fn checked(command: &mut Command) -> Result<Tally> {
    shell::run(command)?;
    Ok(Tally::passed())
}

fn binaries() -> Result<Tally> {
    Variant::Complete.build_node()?;
    Ok(Tally::passed())
}

fn ebpf_programs() -> Result<Tally> {
    match ebpf::build("debug")? {
        ebpf::Built::Object(_) => Ok(Tally::passed()),
        ebpf::Built::Impossible(reason) => Ok(Tally::skipped(&reason)),
    }
}

/// Selects the examples by their names, which end in `(line N)`. Cargo's `--doc` would deselect the
/// [programs](crate::build::NODE_PROGRAMS), and so build the workspace again.
fn doc_tests() -> Result<Tally> {
    filtered_tests("(line")
}

/// Runs the matching tests through cargo, one binary at a time.
fn filtered_tests(filter: &str) -> Result<Tally> {
    let tally =
        tallied(Variant::Complete.cargo("test").args(["--no-fail-fast", "--", filter, "--show-output"]))?;
    ensure!(tally != Tally::default(), "no test matches '{filter}'");
    Ok(tally)
}

const PACKAGE_STEP: &str = "the package under systemd";
const MACHINE_STEP: &str = "eBPF programs and RDMA in the virtual machine";
const POWER_STEP: &str = "power failures";
const MIXED_STEP: &str = "the last release beside this build";
const DOC_STEP: &str = "documentation tests";
const LOOM_STEP: &str = "memory-order models";
const IMAGE_STEP: &str = "container image";
const LINKS_STEP: &str = "long links in virtual time";
const TRAINER_LINTS_STEP: &str = "lints of the trainer";
const TRAINER_TESTS_STEP: &str = "tests of the trainer";
