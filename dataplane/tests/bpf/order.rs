//! The classifier next to another program that ends the chain with `TC_ACT_OK`, as Cilium's programs do.
use std::net::UdpSocket;

use aya::{
    Ebpf,
    programs::{
        LinkOrder, SchedClassifier, TcAttachType,
        tc::{NlOptions, TcAttachOptions},
    },
    util::KernelVersion,
};
use dwcp_abi::bpf::{Class, Direction};
use dwcp_dataplane::bpf::{GuardMode, GuardPolicy, Options, Policy, Programs, Selector};
use dwcp_testkit::mount::{Mount, enter_private_namespace};
use dwcp_testkit::until;

use crate::bpf::support::{Pair, inside, object_or_skip, options};

/// An ELF object (elf(5)) with one classifier, `accept_all`: `r0 = TC_ACT_OK; exit`.
fn accepting_object() -> Vec<u8> {
    let words = |fields: &[(u64, usize)]| -> Vec<u8> {
        fields.iter().flat_map(|&(value, size)| value.to_le_bytes().into_iter().take(size)).collect()
    };
    let names = b"\0.strtab\0classifier\0.symtab\0accept_all\0\0".to_vec();
    let code = words(&[(0xb7, 8), (0x95, 8)]);
    let symbols = [vec![0; 24], words(&[(28, 4), (0x12, 2), (2, 2), (0, 8), (16, 8)])].concat();
    // Name, type, flags, link and info, entry size, content.
    let sections = [(1, 3, 0, 0, 0, names), (9, 1, 6, 0, 0, code), (20, 2, 0, 1, 24, symbols)];
    let mut object = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    object.extend(words(&[(1, 2), (247, 2), (1, 4), (0, 8), (0, 8), (64, 8), (0, 4)]));
    object.extend(words(&[(64, 2), (0, 2), (0, 2), (64, 2), (4, 2), (1, 2)]));
    object.extend([0; 64]);
    let mut offset = 5 * 64;
    for (name, kind, flags, link, entry, content) in &sections {
        let size = content.len() as u64;
        object.extend(words(&[(*name, 4), (*kind, 4), (*flags, 8), (0, 8), (offset, 8), (size, 8)]));
        object.extend(words(&[(*link, 4), (*link, 4), (8, 8), (*entry, 8)]));
        offset += size;
    }
    object.extend(sections.into_iter().flat_map(|section| section.5));
    object
}

/// Attaches `accept_all` to the egress of `v0` until the result is dropped.
fn attach_accepting(options: TcAttachOptions) -> Ebpf {
    let mut ebpf = Ebpf::load(&accepting_object()).unwrap();
    let program: &mut SchedClassifier = ebpf.program_mut("accept_all").unwrap().try_into().unwrap();
    program.load().unwrap();
    program.attach_with_options("v0", TcAttachType::Egress, options).unwrap();
    ebpf
}

/// Runs `body` in the near namespace of a new veth pair.
fn in_namespace(tag: &str, body: fn(Options)) {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new(tag) {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    inside(&pair.near, move || body(options(object, vec![(9000, Class::Bulk)]))).join().unwrap();
}

/// Loads the programs with a guard, and with the discard port in the class tunnel.
fn start(options: &Options) -> Programs {
    let guard = GuardPolicy { mode: GuardMode::Forced, source_per_s: 8, total_per_s: 100 };
    let mut policy = Policy { guard, ..Policy::default() };
    policy.selectors.push((Class::Tunnel, Selector::Port { protocol: 17, port: DISCARD }));
    let mut programs = Programs::load(options.clone()).unwrap();
    programs.apply(&policy).unwrap();
    programs
}

fn assert_counts(programs: &Programs) {
    let counted = || programs.read().unwrap().total(Direction::Egress, Class::Tunnel).packets;
    let before = counted();
    UdpSocket::bind("10.77.0.1:0").unwrap().send_to(b"!", ("10.77.0.2", DISCARD)).unwrap();
    until("the datagram is counted", || counted() > before);
}

fn warnings(programs: &mut Programs) -> Vec<String> {
    programs.refresh();
    let report = programs.report();
    report
        .text()
        .lines()
        .filter_map(|line| line.strip_prefix("trouble\torder\t"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_classifier_runs_first_and_gets_there_again_after_a_restart() {
    in_namespace("first", |options| {
        if KernelVersion::current().unwrap() < KernelVersion::new(6, 6, 0) {
            return println!("skipped: tcx needs Linux 6.6");
        }
        // The mount disappears with this thread's mount namespace.
        enter_private_namespace().unwrap();
        Mount::new("bpf", "bpf", "/sys/fs/bpf".into(), "defaults").unwrap().keep();
        let options = Options {
            pins: Some(dwcp_dataplane::bpf::PinLocation {
                root: "/sys/fs/bpf/dwcp".into(),
                node: "node".into(),
            }),
            ..options
        };

        let _earlier = attach_accepting(TcAttachOptions::TcxOrder(LinkOrder::last()));
        let mut programs = start(&options);
        assert_counts(&programs);
        assert_eq!(warnings(&mut programs), [""; 0]);

        let _later = attach_accepting(TcAttachOptions::TcxOrder(LinkOrder::first()));
        let found = warnings(&mut programs);
        assert!(
            found.len() == 1 && found[0].contains("v0 egress") && found[0].contains("accept_all"),
            "{found:?}"
        );

        drop(programs);
        let mut programs = start(&options);
        assert_eq!(warnings(&mut programs), [""; 0]);
        assert_counts(&programs);
    });
}

#[test]
fn filters_with_a_lower_priority_are_reported() {
    in_namespace("prior", |options| {
        let mut programs = start(&Options { by_filters: true, ..options });
        let at = |priority| {
            attach_accepting(TcAttachOptions::Netlink(NlOptions { priority, ..NlOptions::default() }))
        };
        let _behind = at(49_001);
        assert_eq!(warnings(&mut programs), [""; 0]);
        let ahead = at(1);
        let found = warnings(&mut programs);
        assert!(found.len() == 1 && found[0].contains("after bpf filter at priority 1:"), "{found:?}");
        drop(ahead);
        assert_eq!(warnings(&mut programs), [""; 0]);
    });
}

const DISCARD: u16 = 9;
