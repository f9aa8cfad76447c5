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
fn learn(dictionaries: &Dictionaries) -> (Trainer, ContentId) {
    let mut learner =
        Trainer::new(dictionaries.shared.clone(), dictionaries.received.clone(), Saved::default());
    let kind = documents_for(paris(1));
    let packs = (0..).map(|number| pack("a.json", document(number).as_bytes()));
    let samples = packs.take(1000).find_map(|pack| learner.note(kind, &pack)).expect("that is enough");
    learner.learn(kind, &samples);
    let learned = dictionaries.shared.learned(kind).unwrap();
    learner.learn(kind, &samples);
    assert!(Arc::ptr_eq(&learned, &dictionaries.shared.learned(kind).unwrap()), "none is better");
    (learner, learned.dictionary().id())
}

#[test]
fn dictionary_serves_only_its_peer_and_is_never_saved() {
    let space = TempDir::new().unwrap();
    let dictionaries = Dictionaries::open(space.path()).unwrap();
    let (_, id) = learn(&dictionaries);
    let suited = |holder, name| dictionaries.suited(holder, &pack(name, b"{}"), DAY);
    let found = suited(paris(1), "b.json").expect("it is for documents like this");
    assert_eq!((found.learned.dictionary().id(), found.peer_has_it), (id, false));
    assert!(suited(paris(1), "b.log").is_none(), "another kind of files");
    let rome = Holder::new(Fingerprint([2; 32]), 1);
    assert!(suited(rome, "b.json").is_none(), "it contains data that was sent to paris");
    assert!(dictionaries.memory_bytes() > 5000);
    assert_eq!(fs::read_dir(space.path()).unwrap().count(), 0);
}

#[test]
fn saved_dictionaries_are_loaded_if_they_are_valid_and_stay_until_they_expire() {
    let trained = Dictionaries::default();
    let (_, id) = learn(&trained);
    let learned = trained.shared.learned(documents_for(paris(1))).unwrap();
    let id = u128::from_be_bytes(id.0);
    for (id, is_valid) in [(id, true), (id ^ 1, false)] {
        let space = TempDir::new().unwrap();
        let directory = space.path().join("dictionaries");
        fs::create_dir(&directory).unwrap();
        let name = format!("{}.json.{id:032x}", paris(1).peer);
        fs::write(directory.join(name), learned.dictionary().bytes()).unwrap();
        let dictionaries = Dictionaries::open(space.path()).unwrap();
        assert_eq!(dictionaries.suited(paris(1), &pack("a.json", b"{}"), DAY).is_some(), is_valid);
        let mut trainer = Trainer::new(Shared::default(), Received::default(), Saved::below(space.path()));
        for (age, files) in [(UNCONFIRMED_AGE_MAX - DAY, 1), (UNCONFIRMED_AGE_MAX + DAY, 0)] {
            trainer.expire(SystemTime::now() + age);
            assert_eq!(fs::read_dir(&directory).unwrap().count(), files);
        }
    }
}

#[test]
fn trained_and_received_dictionaries_expire() {
    let dictionaries = Dictionaries::default();
    let (mut learner, id) = learn(&dictionaries);
    let learned = dictionaries.shared.learned(documents_for(paris(1))).unwrap();
    dictionaries.receive(paris(1), &DictionaryMessage::decode(learned.message()).unwrap()).unwrap();
    for (age, stays) in [(UNCONFIRMED_AGE_MAX - DAY, true), (UNCONFIRMED_AGE_MAX + DAY, false)] {
        learner.expire(SystemTime::now() + age);
        assert_eq!(dictionaries.suited(paris(1), &pack("a.json", b"{}"), DAY).is_some(), stays);
        assert_eq!(dictionaries.received_from(paris(1), id).is_some(), stays);
    }
}

#[test]
fn dictionary_is_sent_when_worthwhile_and_lost_when_the_peer_restarts() {
    let dictionaries = Dictionaries::default();
    let (_, id) = learn(&dictionaries);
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
fn retraining_is_due_after_the_interval() {
    let shared = Shared::default();
    let kind = documents_for(paris(1));
    assert!(shared.lookup(kind, paris(1), DAY).1, "nothing is known yet");
    shared.put(kind, None, SystemTime::now());
    assert!(!shared.lookup(kind, paris(1), DAY).1, "nothing was of use");
    shared.put(kind, None, SystemTime::now() - 2 * DAY);
    assert!(shared.lookup(kind, paris(1), DAY).1);
}
