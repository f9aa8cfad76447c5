//! Compares the stores with models in memory, also without disk space and with unreadable files.
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use super::{Key, Spill, SpillMap};

fn key(number: u64) -> Key {
    Key { group: number % 7, member: number.wrapping_mul(0x9e37_79b9_7f4a_7c15) }
}

#[test]
fn spilled_records_are_read_back_in_both_directions() {
    let state = tempfile::tempdir().unwrap();
    let mut spill = Spill::new(1 << 16);
    spill.spill_to(state.path());
    let records: Vec<_> = (0..200).map(|number| vec![number as u8; number * number * 31 % 5000]).collect();
    let starts: Vec<_> = records.iter().map(|record| spill.push(&[record]).unwrap()).collect();
    let mut record = Vec::new();
    for index in (0..200).chain((0..200).rev()) {
        let next = spill.read(starts[index], &mut record).unwrap();
        assert_eq!(record, records[index]);
        assert_eq!(next, starts.get(index + 1).copied().unwrap_or(spill.length()));
    }
    assert_eq!(std::fs::read_dir(state.path()).unwrap().count(), 0, "the file has no name");
    spill.clear();
    assert_eq!(spill.push(&[b"x"]), Some(0));
}

#[test]
fn map_has_the_newest_values_before_and_after_compaction() {
    let state = tempfile::tempdir().unwrap();
    let mut map = SpillMap::new(100);
    map.spill_to(state.path());
    let mut model = BTreeMap::new();
    for step in 0..20_000 {
        let key = key(step * step % 15_013);
        assert_eq!(map.get(key).unwrap(), model.insert(key, [step]));
        assert!(map.insert(key, [step]));
    }
    map.compact();
    let mut found = BTreeMap::new();
    let scanned = map.scan(key(3).with_any(u64::MAX), |key, value| {
        found.insert(key, value).map_or(ControlFlow::Continue(()), ControlFlow::Break)
    });
    assert_eq!(scanned.unwrap(), None, "no key is visited twice");
    model.retain(|key, _| key.group == 3);
    assert_eq!(found, model);
}

#[test]
fn stores_without_a_disk_are_bounded_and_lose_nothing_that_they_accepted() {
    let mut map = SpillMap::new(10);
    map.spill_to(Path::new("/dev/null/state"));
    let accepted = (0..1000).take_while(|number| map.insert(key(*number), [*number])).count() as u64;
    assert!((160..320).contains(&accepted), "{accepted}");
    assert!((0..accepted).all(|number| map.get(key(number)).unwrap() == Some([number])));

    let mut spill = Spill::new(50);
    spill.spill_to(Path::new("/dev/null/state"));
    let starts: Vec<_> = (0..=u8::MAX).map_while(|number| spill.push(&[&[number]])).collect();
    assert_eq!(starts.len(), 200);
    let mut record = Vec::new();
    for (number, start) in starts.into_iter().enumerate() {
        spill.read(start, &mut record).unwrap();
        assert_eq!(record, [number as u8]);
    }
}

#[test]
fn temporary_node_without_a_directory_spills_to_disk() {
    let state = Path::new("/dev/null/spilling-node");
    let _files = dwcp_sys::state_files::InMemory::new(state);
    let mut map = SpillMap::new(10);
    map.spill_to(state);
    assert!((0..1000).all(|number| map.insert(key(number), [])));
}
