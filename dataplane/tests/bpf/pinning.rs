//! eBPF state that survives a dataplane: pins, pacing without a process, takeover by the next process, and cleanup if
//! nothing is configured.
use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::sleep,
    time::Duration,
};

use aya::{
    programs::links::{FdLink, PinnedLink},
    util::KernelVersion,
};
use dwcp_abi::bpf::{Class, LAYOUT_VERSION};
use dwcp_dataplane::bpf::{GuardMode, GuardPolicy, Interfaces, Options, PinLocation, Policy, Programs};
use dwcp_testkit::mount::Mount;

use crate::bpf::{
    pacing::{Stream, listen, policy},
    support::{Pair, inside, object_or_skip, options},
};

/// A private bpffs mount.
struct BpfFs {
    mount: Mount,
    _folder: tempfile::TempDir,
}

impl BpfFs {
    fn mount() -> Result<Self, String> {
        let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
        let mount =
            Mount::new("bpf", "bpf", folder.path().into(), "defaults").map_err(|error| error.to_string())?;
        Ok(Self { mount, _folder: folder })
    }

    fn pins(&self) -> Option<PinLocation> {
        Some(PinLocation { root: self.mount.path.join("dwcp"), node: "node".to_owned() })
    }

    fn layout(&self) -> PathBuf {
        self.mount.path.join(format!("dwcp/node/v{LAYOUT_VERSION}"))
    }

    fn links(&self) -> PathBuf {
        self.layout().join("links")
    }
}

/// The program behind a pinned link.
fn program_of(pin: &Path) -> u32 {
    FdLink::from(PinnedLink::from_pin(pin).expect("pinned")).info().unwrap().program_id()
}

fn is_loaded(id: u32) -> bool {
    aya::programs::loaded_programs().flatten().any(|program| program.id() == id)
}

/// The maps of a program.
fn maps_of(program: u32) -> Vec<u32> {
    let loaded = aya::programs::loaded_programs().flatten().find(|loaded| loaded.id() == program);
    loaded.and_then(|loaded| loaded.map_ids().ok().flatten()).unwrap_or_default()
}

/// Whether a map still exists, according to the kernel or to bpftool if it is installed.
fn map_exists(map: u32) -> bool {
    let shown = Command::new("bpftool").args(["map", "show", "id", &map.to_string()]).output();
    aya::maps::loaded_maps().flatten().any(|loaded| loaded.id() == map)
        || shown.is_ok_and(|output| output.status.success())
}

/// Waits for a program to be unloaded, which happens shortly after its last reference is dropped.
fn is_unloaded(id: u32) -> bool {
    (0..1000).any(|_| {
        sleep(Duration::from_millis(20));
        !is_loaded(id)
    })
}

fn is_gone(map: &u32) -> bool {
    (0..1000).any(|_| {
        !map_exists(*map) || {
            sleep(Duration::from_millis(20));
            false
        }
    })
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap().flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Loads the programs in the namespace and applies a policy, as a starting dataplane does.
fn run_incarnation(near: &str, options: &Options, policy: &Policy) -> Programs {
    let (options, policy) = (options.clone(), policy.clone());
    let begun = inside(near, move || {
        let mut programs = Programs::load(options).expect("programs load");
        programs.apply(&policy).expect("policy");
        programs
    });
    begun.join().unwrap()
}

/// Shuts down cleanly inside the namespace, because filters are found by interface index, which is per namespace.
fn end(near: &str, programs: Programs) {
    inside(near, move || drop(programs)).join().unwrap();
}

/// The program IDs of the tc filters on `v0`, ingress first.
fn filters(pair: &Pair) -> Vec<u32> {
    let sides = ["ingress", "egress"].map(|side| {
        let output = Command::new("tc")
            .args(["-n", &pair.near, "-j", "filter", "show", "dev", "v0", side])
            .output()
            .expect("tc runs");
        String::from_utf8(output.stdout).unwrap()
    });
    let ids = sides.iter().flat_map(|text| text.split("\"id\":").skip(1));
    ids.map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap()).collect()
}

/// Kernels before 6.6 support only tc filters; newer ones support them too.
#[test]
fn filters_stay_and_are_taken_over() {
    let Some(object) = object_or_skip() else { return };
    let (pair, bpffs) = match (Pair::new("filter"), BpfFs::mount()) {
        (Ok(pair), Ok(bpffs)) => (pair, bpffs),
        (Err(reason), _) | (_, Err(reason)) => return println!("skipped: {reason}"),
    };
    let options = Options {
        pins: bpffs.pins(),
        interfaces: Interfaces::Named(vec!["v0".into()]),
        by_filters: true,
        ..options(object, vec![(9000, Class::Bulk)])
    };
    let mut held = policy(9, 1_000_000);
    held.guard = GuardPolicy { mode: GuardMode::Forced, source_per_s: 8, total_per_s: 100 };
    let first = run_incarnation(&pair.near, &options, &held);
    assert!(first.report().text().contains("persistent tc filter"), "{}", first.report().text());
    let before = filters(&pair);
    assert_eq!(before.len(), 3, "the guard and both directions");
    end(&pair.near, first);
    assert_eq!(filters(&pair), before, "in force without a process");
    // The next process keeps the guard until it has its configuration.
    held.guard = GuardPolicy::default();
    let next = run_incarnation(&pair.near, &options, &held);
    let after = filters(&pair);
    assert!(after.len() == 2 && after.iter().all(|id| !before.contains(id)), "{before:?} {after:?}");
    assert!(before.iter().all(|&id| is_unloaded(id)), "what was replaced is gone");
    end(&pair.near, next);
    assert_eq!(filters(&pair), after);
    let place = bpffs.pins().unwrap();
    inside(&pair.near, move || dwcp_dataplane::bpf::unpin_all(&place)).join().unwrap();
    assert!(filters(&pair).is_empty(), "switched off");
    end(&pair.near, run_incarnation(&pair.near, &options, &Policy::default()));
    assert!(filters(&pair).is_empty(), "nothing asked for, nothing left");
    held.guard = GuardPolicy { mode: GuardMode::Forced, source_per_s: 8, total_per_s: 100 };
    end(&pair.near, run_incarnation(&pair.near, &options, &held));
    assert_eq!(filters(&pair).len(), 3);
    let off = run_incarnation(&pair.near, &options, &Policy { is_off: true, ..held });
    assert!(filters(&pair).is_empty(), "switched off by a new life");
    end(&pair.near, off);
}

#[test]
fn pacing_stays_without_a_process_and_is_taken_over() {
    let Some(object) = object_or_skip() else { return };
    let (pair, bpffs) = match (Pair::new("last"), BpfFs::mount()) {
        (Ok(pair), Ok(bpffs)) => (pair, bpffs),
        (Err(reason), _) | (_, Err(reason)) => return println!("skipped: {reason}"),
    };
    let (listener, second) = (listen(&pair), listen(&pair));
    let [port, second_port] = [&listener, &second].map(|listener| listener.local_addr().unwrap().port());
    let mut held = policy(port, 40_000_000);
    held.selectors.extend(policy(second_port, 0).selectors);
    let options = Options {
        pins: bpffs.pins(),
        interfaces: Interfaces::Named(vec!["v0".into()]),
        ..options(object, Vec::new())
    };

    let first = run_incarnation(&pair.near, &options, &held);
    assert!(first.report().text().contains("pins\tyes"), "{}", first.report().text());
    let stream = Stream::start(&pair, listener);
    let links = names(&bpffs.links());
    // Filters of kernels before 6.6 cannot be pinned.
    let has_tcx = KernelVersion::current().unwrap() >= KernelVersion::new(6, 6, 0);
    assert_eq!(links.len(), if has_tcx { 3 } else { 1 }, "both directions of v0 and the sockets: {links:?}");
    let before: Vec<u32> = links.iter().map(|name| program_of(&bpffs.links().join(name))).collect();
    // Dropping only closes the descriptors, as a kill does.
    drop(first);
    assert!(before.iter().all(|&id| is_loaded(id)));
    let lasting: Vec<u32> = before.iter().flat_map(|&id| maps_of(id)).collect();
    // The maps of the sock_ops program, and of two more programs if they have BPF links.
    let least = if has_tcx { 21 } else { 8 };
    assert!(lasting.len() >= least && lasting.iter().all(|&map| map_exists(map)), "{lasting:?}");
    stream.assert_capped_at(40_000_000);
    drop(stream);
    let stream = Stream::start(&pair, second);
    // This connection was opened while no dataplane was running.
    stream.assert_capped_at(40_000_000);

    let next = run_incarnation(&pair.near, &options, &held);
    stream.assert_capped_at(40_000_000);
    assert_eq!(names(&bpffs.links()), links, "no more attachments than before");
    let after: Vec<u32> = links.iter().map(|name| program_of(&bpffs.links().join(name))).collect();
    assert!(before.iter().all(|id| !after.contains(id)), "{before:?} {after:?}");
    assert!(before.iter().all(|&id| is_unloaded(id)), "what was replaced is gone");
    drop(stream);

    let near = pair.near.clone();
    let nothing = inside(&near, move || {
        let mut programs = next;
        programs.apply(&Policy::default()).expect("policy");
        programs
    });
    let nothing = nothing.join().unwrap();
    assert!(!bpffs.mount.path.join("dwcp/node").exists(), "nothing asked for, nothing pinned");
    assert!(after.iter().all(|&id| is_loaded(id)), "still counting");
    end(&pair.near, nothing);
    assert!(after.iter().all(|&id| is_unloaded(id)), "and nothing stays");
    assert!(lasting.iter().all(is_gone), "no map either");
}

/// Simulates an upgrade by renaming the pins to another layout version.
#[test]
fn pins_of_another_version_are_removed_with_their_objects() {
    let Some(object) = object_or_skip() else { return };
    let bpffs = match BpfFs::mount() {
        Ok(bpffs) => bpffs,
        Err(reason) => return println!("skipped: {reason}"),
    };
    let nowhere = Interfaces::Named(Vec::new());
    let options = Options { pins: bpffs.pins(), interfaces: nowhere, ..options(object, Vec::new()) };
    for next in [policy(9, 1_000_000), Policy::default()] {
        let mut programs = Programs::load(options.clone()).unwrap();
        programs.apply(&policy(9, 1_000_000)).unwrap();
        let left = program_of(&bpffs.links().join("socket"));
        let maps = maps_of(left);
        drop(programs);
        let old = bpffs.layout().with_file_name("v0");
        fs::rename(bpffs.layout(), &old).unwrap();
        let mut programs = Programs::load(options.clone()).unwrap();
        programs.apply(&next).unwrap();
        assert!(!old.exists() && bpffs.links().join("socket").exists() == next.is_persistent());
        assert!(is_unloaded(left) && !maps.is_empty() && maps.iter().all(is_gone), "{left} {maps:?}");
    }
}

#[test]
fn pacing_works_without_bpffs() {
    let Some(object) = object_or_skip() else { return };
    let plain = tempfile::tempdir().unwrap();
    let pins = Some(PinLocation { root: plain.path().to_owned(), node: "node".into() });
    let nowhere = Interfaces::Named(Vec::new());
    let options = Options { pins, interfaces: nowhere, ..options(object, Vec::new()) };
    let mut programs = Programs::load(options).unwrap();
    programs.apply(&policy(9, 1_000_000)).unwrap();
    let report = programs.report();
    assert!(report.text().contains("is not on a bpf file system") && programs.paces(), "{}", report.text());
}

/// Passes the pin directory to the child test below, which does nothing without it.
const PINS: &str = "DWCP_TEST_PINS";

#[test]
fn killed_process_leaves_only_pinned_objects() {
    let Some(object) = object_or_skip() else { return };
    let bpffs = match BpfFs::mount() {
        Ok(bpffs) => bpffs,
        Err(reason) => return println!("skipped: {reason}"),
    };
    let mut killed = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "bpf::pinning::until_it_is_killed", "--nocapture"])
        .env(PINS, &bpffs.mount.path)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(killed.stdout.take().unwrap()).lines().map(Result::unwrap);
    let report: Vec<String> = lines.take_while(|line| line != "end").collect();
    killed.kill().unwrap();
    killed.wait().unwrap();
    let (programs, maps) = (ids(&report, "program"), ids(&report, "map"));
    assert!(programs.len() == 4 && maps.len() > 20, "{report:?}");
    for (name, program) in &programs {
        let stays = name == "dwcp_socket";
        assert!(if stays { is_loaded(*program) } else { is_unloaded(*program) }, "{name}");
    }
    for (name, map) in &maps {
        let stays = bpffs.layout().join("maps").join(name).exists();
        assert!(if stays { map_exists(*map) } else { is_gone(map) }, "{name}");
    }
    let nowhere = Interfaces::Named(Vec::new());
    let options = Options { pins: bpffs.pins(), interfaces: nowhere, ..options(object, Vec::new()) };
    let mut next = Programs::load(options).unwrap();
    next.apply(&Policy::default()).unwrap();
    drop(next);
    assert!(programs.iter().all(|&(_, id)| is_unloaded(id)) && maps.iter().all(|(_, id)| is_gone(id)));
}

#[test]
fn until_it_is_killed() {
    let (Some(place), Some(object)) = (std::env::var_os(PINS), object_or_skip()) else { return };
    let pins = Some(PinLocation { root: PathBuf::from(place).join("dwcp"), node: "node".to_owned() });
    let nowhere = Interfaces::Named(Vec::new());
    let options = Options { pins, interfaces: nowhere, ..options(object, Vec::new()) };
    let mut programs = Programs::load(options).unwrap();
    programs.apply(&policy(9, 1_000_000)).unwrap();
    println!("\n{}end", programs.report().text());
    loop {
        std::thread::park();
    }
}

/// The names and IDs of a report's entries of one kind.
fn ids(report: &[String], kind: &str) -> Vec<(String, u32)> {
    let fields = report.iter().map(|line| line.split('\t').collect::<Vec<_>>());
    let wanted = fields.filter(|fields| fields.len() == 3 && fields[0] == kind);
    let id = |detail: &str| detail.strip_prefix("id ")?.split(',').next()?.parse().ok();
    wanted.map(|fields| (fields[1].to_owned(), id(fields[2]).unwrap())).collect()
}

#[test]
fn incompatible_pinned_maps_are_replaced() {
    let Some(object) = object_or_skip() else { return };
    let bpffs = match BpfFs::mount() {
        Ok(bpffs) => bpffs,
        Err(reason) => return println!("skipped: {reason}"),
    };
    let nowhere = Interfaces::Named(Vec::new());
    let options = Options { pins: bpffs.pins(), interfaces: nowhere, ..options(object, Vec::new()) };
    let mut programs = Programs::load(options.clone()).unwrap();
    programs.apply(&policy(9, 1_000_000)).unwrap();
    drop(programs);
    let maps = bpffs.layout().join("maps");
    fs::remove_file(maps.join("DWCP_POLICY")).unwrap();
    fs::rename(maps.join("DWCP_GUARD"), maps.join("DWCP_POLICY")).unwrap();
    let mut programs = Programs::load(options).expect("starts without the old pins");
    programs.apply(&policy(9, 1_000_000)).unwrap();
    assert!(programs.paces() && programs.report().text().contains("pins\tyes"));
    assert!(maps.join("DWCP_GUARD").exists());
}
