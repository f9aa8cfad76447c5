//! Real traffic between two namespaces, interface changes, and the errors reported if loading fails.
use std::{
    collections::BTreeSet,
    fs,
    io::{Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::Command,
};

use dwcp_abi::bpf::{Class, Direction};
use dwcp_dataplane::bpf::{Interfaces, Policy, Programs, Selector, Unavailable};
use dwcp_testkit::mount::{Mount, enter_private_namespace};
use dwcp_testkit::until;
use nix::errno::Errno;

use crate::bpf::support::{Pair, inside, ip, object_or_skip, options};

/// Sends `length` bytes from near to far and waits until the far side has them all.
fn send(near: &str, listener: TcpListener, length: usize) {
    let address = listener.local_addr().unwrap();
    let receiver = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut buffer = vec![0; 1 << 16];
        let mut received = 0;
        while received < length {
            received += stream.read(&mut buffer).unwrap();
        }
        stream.write_all(b"!").unwrap();
    });
    inside(near, move || {
        let mut stream = TcpStream::connect(address).unwrap();
        let block = vec![7; 1 << 16];
        for _ in 0..length / block.len() {
            stream.write_all(&block).unwrap();
        }
        stream.read_exact(&mut [0]).unwrap();
    })
    .join()
    .unwrap();
    receiver.join().unwrap();
}

/// Transfers over one address family. Returns the bytes sent, and the bytes counted on egress and ingress.
fn transfer(pair: &Pair, object: PathBuf, far: IpAddr) -> (u64, u64, u64) {
    let listener =
        inside(&pair.far, move || TcpListener::bind(SocketAddr::new(far, 0)).unwrap()).join().unwrap();
    let port = listener.local_addr().unwrap().port();
    let load = options(object, vec![(port, Class::Bulk)]);
    let classifier =
        inside(&pair.near, move || Programs::load(load).expect("classifier loads")).join().unwrap();
    assert_eq!(classifier.interfaces().collect::<Vec<_>>(), ["v0"]);
    let length = 64 << 20;
    send(&pair.near, listener, length);
    let snapshot = classifier.read().unwrap();
    let bulk = |direction| snapshot.total(direction, Class::Bulk).bytes;
    (length as u64, bulk(Direction::Egress), bulk(Direction::Ingress))
}

#[test]
fn real_traffic_is_counted_within_header_overhead() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("cls") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    for far in ["10.77.0.2", "fd77::2"] {
        let (sent, egress, ingress) = transfer(&pair, object.clone(), far.parse().unwrap());
        assert!((sent..sent + sent / 10).contains(&egress), "{far}: sent {sent}, counted {egress}");
        assert!(ingress > 0 && ingress < sent / 10, "{far}: acknowledgements {ingress}");
    }
}

#[test]
fn interfaces_that_come_and_go_are_followed() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("ifs") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let near = pair.near.clone();
    inside(&pair.near, move || {
        let mut classifier = Programs::load(options(object, Vec::new())).expect("classifier loads");
        ip(&["-n", &near, "link", "add", "d0", "type", "veth", "peer", "name", "d1"]).unwrap();
        ip(&["-n", &near, "link", "set", "d0", "up"]).unwrap();
        classifier.refresh();
        assert_eq!(classifier.interfaces().collect::<Vec<_>>(), ["v0", "d0"]);
        ip(&["-n", &near, "link", "delete", "d0"]).unwrap();
        classifier.refresh();
        assert_eq!(classifier.interfaces().collect::<Vec<_>>(), ["v0"]);
    })
    .join()
    .unwrap();
}

#[test]
fn packets_of_a_bridge_are_counted_below_it_and_not_twice() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("bridge") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let body = inside(&pair.near, move || {
        // /sys shows the network namespace of the process that mounted it.
        enter_private_namespace().unwrap();
        Mount::new("sysfs", "sysfs", "/sys".into(), "defaults").unwrap().keep();
        if let Err(complaint) = ip(&["link", "add", "b0", "type", "bridge"]) {
            return println!("skipped: no bridges: {complaint}");
        }
        ip(&["link", "set", "b0", "up"]).unwrap();
        let mut programs = Programs::load(options(object, Vec::new())).unwrap();
        assert_eq!(programs.interfaces().collect::<Vec<_>>(), ["v0", "b0"], "nothing is below it yet");
        ip(&["link", "set", "v0", "master", "b0"]).unwrap();
        programs.refresh();
        assert_eq!(programs.interfaces().collect::<Vec<_>>(), ["v0"]);
    });
    body.join().unwrap();
}

/// Sends three datagrams from a process in a cgroup.
fn send_from(group: &Path, near: &str) {
    let words = "for one in 1 2 3; do echo > /dev/udp/10.77.0.2/9; done";
    let (group, near) = (group.display(), format!("/run/netns/{near}"));
    let line = format!("echo $$ > {group}/cgroup.procs && exec nsenter --net={near} bash -c '{words}'");
    assert!(Command::new("bash").args(["-c", &line]).status().unwrap().success());
}

#[test]
fn recreated_cgroup_is_followed() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("group") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    let mounted = mounts.lines().find(|line| line.split(' ').nth(2) == Some("cgroup2"));
    let Some(mounted) = mounted.and_then(|line| line.split(' ').nth(1)) else {
        return println!("skipped: no cgroup2");
    };
    let name = format!("dwcp-test-{}", std::process::id());
    let place = Path::new(mounted).join(&name);
    let mut policy = Policy::default();
    policy.selectors.push((Class::Tunnel, Selector::Cgroup(name.into())));
    let load = options(object, Vec::new());
    let begin = move || {
        let mut programs = Programs::load(load).unwrap();
        programs.apply(&policy).unwrap();
        programs
    };
    let mut programs = inside(&pair.near, begin).join().unwrap();
    assert!(programs.report().text().contains("trouble\tselector"), "there is no such group yet");
    for run_incarnation in 1..=2 {
        if let Err(error) = fs::create_dir(&place) {
            return println!("skipped: no control group can be made: {error}");
        }
        let refresh = move || {
            programs.refresh();
            programs
        };
        programs = inside(&pair.near, refresh).join().unwrap();
        assert!(!programs.report().text().contains("trouble\tselector"));
        send_from(&place, &pair.near);
        // The first datagrams wait for ARP resolution.
        let counted = || programs.read().unwrap().total(Direction::Egress, Class::Tunnel).packets;
        until("all are counted", || counted() >= 3 * run_incarnation);
        assert_eq!(counted(), 3 * run_incarnation);
        // The cgroup stays busy briefly after its process exits.
        while let Err(error) = fs::remove_dir(&place) {
            assert_eq!(error.raw_os_error(), Some(Errno::EBUSY as i32), "{error}");
        }
    }
}

/// Names and sizes of our maps, as a report or the guide lists them.
fn maps(text: &str) -> BTreeSet<(&str, &str)> {
    let lines = text.lines().filter_map(|line| line.strip_prefix("map"));
    let named = lines.filter_map(|line| line.trim_start().split_once(char::is_whitespace));
    let sized = named.filter_map(|(name, detail)| Some((name, detail.split_once(", ")?.1)));
    sized.filter(|(name, _)| name.starts_with("DWCP_")).collect()
}

#[test]
fn the_sample_of_the_command_lists_the_actual_maps() {
    let Some(object) = object_or_skip() else { return };
    let mut load = options(object, Vec::new());
    load.interfaces = Interfaces::Named(Vec::new());
    let report = Programs::load(load).unwrap().report();
    assert_eq!(maps(include_str!("../../../cli/tests/golden/debug-ebpf.txt")), maps(report.text()));
}

#[test]
fn missing_object_is_reported_with_its_path() {
    let error = Programs::load(options("/nonexistent/dwcp-ebpf.o".into(), Vec::new())).unwrap_err();
    assert!(matches!(error, Unavailable::NoObject { .. }));
    assert!(error.to_string().contains("/nonexistent/dwcp-ebpf.o"));
}

#[test]
fn garbage_is_refused_in_one_line() {
    let error = Programs::load(options("/bin/sh".into(), Vec::new())).unwrap_err();
    assert_eq!(error.to_string().lines().count(), 1, "{error}");
}

/// Corrupts the object so that its last classifier runs past its end.
fn broken(object: &std::path::Path) -> Vec<u8> {
    let mut bytes = std::fs::read(object).unwrap();
    let number = |at: usize, length: usize| {
        bytes[at..at + length].iter().rev().fold(0, |sum, &byte| sum << 8 | usize::from(byte))
    };
    // The ELF-64 file header and section headers (elf(5)).
    let (table, entry, count, names) = (number(0x28, 8), number(0x3a, 2), number(0x3c, 2), number(0x3e, 2));
    let section = |index: usize| {
        let at = table + index * entry;
        (number(at, 4), number(at + 0x18, 8), number(at + 0x20, 8))
    };
    let names = section(names).1;
    let mut sections = (0..count).map(section);
    let found = sections.find(|&(name, ..)| bytes[names + name..].starts_with(b"classifier\0"));
    let (_, start, length) = found.expect("a section of classifiers");
    let last = start + length - 8;
    assert!([0x95, 0x05].contains(&bytes[last]), "it ends with `exit` or a jump");
    // r0 = 0
    bytes[last..last + 8].copy_from_slice(&[0xb7, 0, 0, 0, 0, 0, 0, 0]);
    bytes
}

#[test]
fn report_includes_the_verifier_log() {
    let Some(object) = object_or_skip() else { return };
    let folder = tempfile::tempdir().unwrap();
    let place = folder.path().join("broken.o");
    std::fs::write(&place, broken(&object)).unwrap();
    let error = Programs::load(options(place, Vec::new())).unwrap_err();
    assert!(matches!(&error, Unavailable::Refused { verifier, .. } if !verifier.is_empty()), "{error:?}");
    assert_eq!(error.to_string().lines().count(), 1, "{error}");
    let report = error.report();
    let log: Vec<&str> = report.text().lines().filter_map(|line| line.strip_prefix("verifier\t\t")).collect();
    assert!(log.iter().any(|line| line.contains("processed")), "{}", report.text());
}
