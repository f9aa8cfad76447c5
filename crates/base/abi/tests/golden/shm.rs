//! The shared-memory layouts: regions, rings and pages.
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};

use dwcp_abi::shm::*;

use super::assert_golden;

#[test]
fn regions() {
    let mut text = format!("version {SHM_VERSION}\nmagic {REGION_MAGIC:#018x}\n");
    for (name, kind) in [("worker", RegionKind::Worker(2)), ("node", RegionKind::Node)] {
        writeln!(text, "\n{name} region, {} bytes", kind.region_bytes()).unwrap();
        for section in kind.sections() {
            writeln!(text, "{:7} {:7} {}", section.offset_bytes, section.length_bytes, section.name).unwrap();
        }
        let words: Vec<_> = (0..kind.region_bytes() / 8).map(|_| AtomicU64::new(0)).collect();
        write_header(&words, kind, 0x1122_3344_5566_7788).unwrap();
        text += &dump(&words);
    }
    assert_golden("regions.txt", &text);
}

#[test]
fn ring() {
    let mut text = format!(
        "commands {COMMAND_RING_BYTES}\nevents {EVENT_RING_BYTES}\nheader {RING_HEADER_BYTES}\n\
         record at most {RECORD_BYTES_MAX}\ntail {RING_TAIL_WORD}\nhead {RING_HEAD_WORD}\n\
         sleeping {RING_SLEEPING_WORD}\n"
    );
    let words: Vec<_> = (0..RING_HEADER_BYTES / 8 + 8).map(|_| AtomicU64::new(0)).collect();
    let mut producer = Producer::attach(&words[..]).unwrap();
    let mut consumer = Consumer::attach(&words[..]).unwrap();
    for record in [&b"first"[..], b"the second"] {
        producer.push(record).unwrap();
    }
    consumer.pop(&mut [0; 56]).unwrap();
    producer.push(b"third wraps around").unwrap();
    words[RING_SLEEPING_WORD].store(1, Ordering::Relaxed);
    text += &dump(&words);
    assert_golden("ring.txt", &text);
}

#[test]
fn worker_statistics() {
    let mut text = format!("page {WORKER_PAGE_BYTES}\ncounters at most {WORKER_COUNTERS_MAX}\n");
    for counter in WorkerCounter::ALL {
        writeln!(text, "{:2} {:?} {}", counter.index(), counter.kind(), counter.name()).unwrap();
    }
    writeln!(text, "latency bounds in us {LATENCY_BOUNDS_US:?}").unwrap();
    let words: Vec<_> = (0..WORKER_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
    let mut stats = WorkerStats::default();
    WorkerCounter::ALL.iter().for_each(|counter| stats.set(*counter, 0x100 + counter.index() as u64));
    LATENCY_BOUNDS_US.iter().for_each(|bound| stats.observe_send_latency_ns(bound * 1_000));
    stats.observe_send_latency_ns(11_000_000_000);
    for &algorithm in Algorithm::ALL {
        writeln!(text, "{} {}", algorithm as u8, algorithm.name()).unwrap();
        let number = 0x200 + algorithm as u64;
        let (blocks, bytes_in, bytes_out, ns) = (number, number + 8, number + 16, number + 24);
        stats.compressed(algorithm, AlgorithmStats { blocks, bytes_in, bytes_out, ns });
    }
    WorkerStatsWriter::attach(&words[..]).publish(&stats);
    text += &dump(&words);
    assert_golden("worker_statistics.txt", &text);
}

#[test]
fn timed_chunks() {
    let mut text = format!("page {TRACES_PAGE_BYTES}\nsent {SENT_STAGES:?}\nreceived {RECEIVED_STAGES:?}\n");
    let words: Vec<_> = (0..TRACES_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
    let mut stats = TraceBuffer::default();
    stats.add(&TraceRecord {
        received: true,
        foreign: true,
        peer_crc: 1,
        job: 2,
        ended_ns: 3,
        bytes: 4,
        stages_ns: [5, 6, 7, 8, 9, 10, 11],
    });
    TracesWriter::attach(&words[..]).publish(&stats);
    text += &dump(&words);
    assert_golden("timed_chunks.txt", &text);
}

#[test]
fn node_statistics() {
    use dwcp_abi::bpf::{Class, Counter, Direction};
    let mut text = format!("page {NODE_PAGE_BYTES}\ncounters at most {NODE_COUNTERS_MAX}\n");
    for counter in NodeCounter::ALL {
        writeln!(text, "{:2} {:?} {}", counter.index(), counter.kind(), counter.name()).unwrap();
    }
    for program in ProgramFlag::ALL {
        writeln!(text, "program {:#x} {}", program.bit(), program.name()).unwrap();
    }
    let words: Vec<_> = (0..NODE_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
    let mut stats = NodeStats::default();
    NodeCounter::ALL.iter().for_each(|counter| stats.set(*counter, 0x100 + counter.index() as u64));
    for core in [0, 1, FLOW_CORES_MAX - 1] {
        for direction in Direction::ALL {
            for class in Class::ALL {
                let packets = (core as u64) << 16 | (direction as u64) << 8 | u64::from(class.number());
                stats.set_flow(core, direction, class, Counter { packets, bytes: packets | 1 << 32 });
            }
        }
    }
    NodeStatsWriter::attach(&words[..]).publish(&stats);
    text += &dump(&words);
    writeln!(text, "\nfeatures page {FEATURES_PAGE_BYTES}").unwrap();
    let words: Vec<_> = (0..FEATURES_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
    FeaturesWriter::attach(&words[..]).publish("io_uring\ton\t\nhugepages\toff\tnone reserved\n");
    text += &dump(&words);
    assert_golden("node_statistics.txt", &text);
}

#[test]
fn flows() {
    let mut text = format!("flows page {FLOWS_PAGE_BYTES}, at most {FLOWS_SHOWN_MAX}\n");
    let words: Vec<_> = (0..FLOWS_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
    let record = |number: u32| FlowRecord {
        key: std::array::from_fn(|index| number << 16 | index as u32).into(),
        flow: std::array::from_fn(|index| u64::from(number) << 32 | index as u64).into(),
        bytes_per_s: 0x7172_7374_7576_7778,
    };
    FlowsWriter::attach(&words[..]).publish([1, 2].into_iter().map(record), 3, 4);
    text += &dump(&words);
    assert_golden("flows.txt", &text);
}

/// Every word that is not zero, with its byte offset.
fn dump(words: &[AtomicU64]) -> String {
    let mut text = String::new();
    for (index, word) in words.iter().enumerate() {
        let value = word.load(Ordering::Relaxed);
        if value != 0 {
            writeln!(text, "{:6} {value:016x}", index * 8).unwrap();
        }
    }
    text
}
