//! Tests of a dictionary's life cycle, from the first sample to its use by a peer.
use std::fs;
use std::time::SystemTime;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{EntryHeader, EntryKind, PackWriter};
use tempfile::TempDir;

use super::*;

const DAY: Duration = Duration::from_secs(86_400);

/// One of many similar documents.
fn document(number: u32) -> String {
    let line = |at: u32| {
        let value = (number * 31 + at).wrapping_mul(2_654_435_761);
        format!("{{\"account\": {value}, \"state\": \"accepted\", \"branch\": \"site-{}\"}}\n", value % 40)
    };
    (0..20).map(line).collect()
}

fn pack(name: &str, content: &[u8]) -> Arc<Vec<u8>> {
    let mut bytes = vec![0; content.len() + 4096];
    let mut writer = PackWriter::new(&mut bytes);
    writer.append(EntryHeader::bare(EntryKind::InlineFile), name.as_bytes(), content).unwrap();
    let length = writer.finish(|entries| *blake3::hash(entries).as_bytes());
    bytes.truncate(length);
    Arc::new(bytes)
}

fn paris(instance: u64) -> Holder {
    Holder::new(Fingerprint([1; 32]), instance)
}

fn documents_for(holder: Holder) -> DictionaryKey {
    DictionaryKey { peer: holder.peer, class: Class::of_extension(b"json") }
}

/// Trains as the training thread does, but on the calling thread.
fn learn(space: &TempDir) -> ContentId {
    let shared = Shared::default();
    let mut learner = Trainer::new(shared.clone(), Files::open(space.path()).unwrap());
    let kind = documents_for(paris(1));
    let packs = (0..).map(|number| pack("a.json", document(number).as_bytes()));
    let samples = packs.take(1000).find_map(|pack| learner.note(kind, &pack)).expect("that is enough");
    let samples: Vec<&[u8]> = samples.iter().map(Vec::as_slice).collect();
    let better = dwcp_compression::train(&samples, None).unwrap();
    let id = better.id();
    learner.keep(kind, TrainedDictionary::new(better), None);
    let previous = shared.learned(kind);
    assert_eq!(previous.as_ref().map(|previous| previous.dictionary().id()), Some(id));
    learner.keep(kind, None, previous);
    assert!(shared.learned(kind).is_some(), "the previous dictionary stays if none is better");
    id
}

fn files(space: &TempDir) -> usize {
    fs::read_dir(space.path().join("dictionaries")).unwrap().count()
}

#[test]
fn dictionary_survives_a_restart_and_serves_only_its_peer() {
    let space = TempDir::new().unwrap();
    let id = learn(&space);
    let dictionaries = Dictionaries::open(space.path()).unwrap();
    let suited = |holder, name| dictionaries.suited(holder, &pack(name, b"{}"), DAY);
    let found = suited(paris(1), "b.json").expect("it is for documents like this");
    assert_eq!((found.learned.dictionary().id(), found.peer_has_it), (id, false));
    assert!(suited(paris(1), "b.log").is_none(), "another kind of files");
    let rome = Holder::new(Fingerprint([2; 32]), 1);
    assert!(suited(rome, "b.json").is_none(), "it contains data that was sent to paris");
    assert!(dictionaries.memory_bytes() > 5000);
}

#[test]
fn invalid_and_misnamed_files_are_deleted() {
    let space = TempDir::new().unwrap();
    learn(&space);
    let directory = space.path().join("dictionaries");
    let file = fs::read_dir(&directory).unwrap().next().unwrap().unwrap().path();
    let sound = fs::read(&file).unwrap();
    fs::write(directory.join("new"), &sound).unwrap();
    fs::write(directory.join(format!("{}.json.{:032x}", Fingerprint([1; 32]), 2)), &sound).unwrap();
    drop(Dictionaries::open(space.path()).unwrap());
    assert_eq!(files(&space), 1);
    let mut damaged = sound;
    *damaged.last_mut().unwrap() ^= 1;
    fs::write(&file, damaged).unwrap();
    let dictionaries = Dictionaries::open(space.path()).unwrap();
    assert_eq!(files(&space), 0);
    assert!(dictionaries.suited(paris(1), &pack("a.json", b"{}"), DAY).is_none());
}

#[test]
fn dictionary_is_sent_when_worthwhile_and_lost_when_the_peer_restarts() {
    let space = TempDir::new().unwrap();
    let id = learn(&space);
    let dictionaries = Dictionaries::open(space.path()).unwrap();
    let suited = |instance| dictionaries.suited(paris(instance), &pack("a.json", b"{}"), DAY).unwrap();
    let found = suited(1);
    let cost = found.learned.message().len();
    assert!(!dictionaries.miss(&found, cost - 1), "giving it would have cost more");
    assert!(dictionaries.miss(&found, 1));
    assert!(!dictionaries.miss(&found, cost - 1), "it is on its way");
    let given = DictionaryMessage::decode(found.learned.message()).unwrap();
    assert_eq!(given.id, id);

    let peer = Dictionaries::open(TempDir::new().unwrap().path()).unwrap();
    let berlin = Holder::new(Fingerprint([3; 32]), 5);
    peer.receive(berlin, &given).unwrap();
    assert!(peer.received_from(berlin, id).is_some());
    assert!(peer.received_from(paris(1), id).is_none(), "it belongs to another peer");
    let misnamed = DictionaryMessage { id: ContentId([7; 16]), ..given };
    assert_eq!(peer.receive(berlin, &misnamed), Err(RefusedDictionary::Name));
    let none = DictionaryMessage { bytes: b"no dictionary", ..given };
    assert!(matches!(peer.receive(berlin, &none), Err(RefusedDictionary::Invalid(_))));

    dictionaries.confirm(paris(1), id);
    assert!(suited(1).peer_has_it);
    assert!(!suited(2).peer_has_it, "another process of the peer");
    for other in 0..DICTIONARIES_CACHED_MAX as u8 / 2 {
        assert!(suited(1).peer_has_it);
        dictionaries.confirm(paris(1), ContentId([other; 16]));
    }
    assert!(!suited(1).peer_has_it, "it may have made room for later ones");
    dictionaries.confirm(paris(1), id);
    dictionaries.reset_peer(paris(1));
    assert!(!suited(1).peer_has_it, "a pack did not arrive");
}

#[test]
fn evicted_dictionary_leaves_no_file() {
    let space = TempDir::new().unwrap();
    learn(&space);
    let file = fs::read_dir(space.path().join("dictionaries")).unwrap().next().unwrap().unwrap().path();
    let bytes = fs::read(&file).unwrap();
    fs::remove_file(file).unwrap();
    let shared = Shared::default();
    let learner = Trainer::new(shared.clone(), Files::open(space.path()).unwrap());
    let kind = |peer| DictionaryKey { peer: Fingerprint([peer; 32]), class: Class::default() };
    let kinds: Vec<DictionaryKey> = (0..100).map(kind).collect();
    for &kind in &kinds {
        learner.keep(kind, TrainedDictionary::new(Dictionary::new(&bytes).unwrap()), None);
    }
    let known = kinds.iter().filter(|kind| shared.learned(**kind).is_some()).count();
    assert!(known < kinds.len());
    assert_eq!(files(&space), known);
}

#[test]
fn retraining_is_due_after_the_interval() {
    let shared = Shared::default();
    let kind = documents_for(paris(1));
    assert!(shared.lookup(kind, paris(1), DAY).1, "nothing is known yet");
    shared.put(kind, None, SystemTime::now());
    assert!(!shared.lookup(kind, paris(1), DAY).1, "nothing was of use");
    shared.put(kind, None, SystemTime::now() - 2 * DAY);
    assert!(shared.lookup(kind, paris(1), DAY).1);
}
