//! State that nodes share: signatures, stored versions and dictionaries.
use std::sync::Arc;
use std::time::Duration;

use dwcp_compression::{
    Baseline, ChainError, Chunker, ContentId, Copies, DICTIONARY_BYTES_MAX, DecodeError, Decoder, Dictionary,
    DictionaryError, Discard, Encoder, Eviction, MemoryBaseline, PreparedDictionary, Resolver,
    SingleBaseline, VersionRecord, VersionRules, Versions, encoded_length_max, train,
};
use proptest::prelude::*;

use crate::data::{limits, mixed, next, text};

fn noise(length: usize, seed: u64) -> Vec<u8> {
    let mut state = seed;
    (0..length).map(|_| next(&mut state) as u8).collect()
}

/// Signs `old`, matches `new` against the signature and encodes it. Returns the sizes of the signature and the blocks.
fn by_signature(old: &[u8], new: &[u8], block_bytes: usize) -> (usize, usize) {
    let (seed, mut signature) = (new.len() as u64, Vec::new());
    let mut cutter = Chunker::new(old.len() as u64, seed);
    old.chunks(700_001).for_each(|part| {
        cutter.push(part, |chunk| signature.extend_from_slice(&chunk.entry.to_le_bytes()));
    });
    cutter.finish(|chunk| signature.extend_from_slice(&chunk.entry.to_le_bytes()));
    let mut copies = Copies::new(&signature);
    let mut cutter = Chunker::new(old.len() as u64, seed);
    cutter.push(new, |chunk| copies.look_up(chunk));
    cutter.finish(|chunk| copies.look_up(chunk));
    let copied = copies.take_copied();
    let baseline = MemoryBaseline::new(old);
    let (mut encoder, mut decoder) = (Encoder::new(limits()), Decoder::new(limits()));
    let mut sent = 0;
    for (at, plain) in new.chunks(block_bytes).enumerate() {
        let offset = (at * block_bytes) as u64;
        let mut block = vec![0; encoded_length_max(plain.len()) + 16];
        let known = dwcp_compression::RemoteBaseline { id: baseline.id(), copied: &copied };
        let encoded = encoder.encode_copies(offset, plain, None, known, 3, &mut block).unwrap();
        sent += encoded.length;
        let mut out = vec![0; plain.len()];
        let known = SingleBaseline(Some(&baseline), None);
        let length = plain.len() as u32;
        assert_eq!(decoder.decode_with(&block[..encoded.length], length, &known, &mut out), Ok(plain.len()));
        assert!(out == plain, "block {at}");
    }
    (signature.len(), sent)
}

#[test]
fn small_signature_finds_common_ranges() {
    let old = noise(8 << 20, 1);
    let new = [&old[5 << 20..], &noise(100_000, 2), &old[..5 << 20]].concat();
    let (signature, sent) = by_signature(&old, &new, 512 * 1024);
    assert!(signature * 100 < old.len(), "{signature}");
    assert!((100_000..125_000).contains(&sent), "{sent}");
    let (_, sent) = by_signature(&old, &old, 512 * 1024);
    assert!(sent < 1000, "{sent}");
    let (_, sent) = by_signature(&noise(1 << 20, 4), &new, 512 * 1024);
    assert!((new.len()..new.len() + 1000).contains(&sent), "{sent}");
}

fn id(n: u8) -> ContentId {
    ContentId([n; 16])
}

fn record(n: u8, parent: Option<u8>, used_s: u64) -> VersionRecord {
    let at = Duration::from_secs(used_s);
    let object = Arc::from(&b""[..]);
    VersionRecord {
        content: id(n),
        object,
        parent: parent.map(id),
        stored_bytes: 100,
        kept_at: at,
        used_at: at,
    }
}

/// A version of `path` that was stored at `kept_s`.
fn version_of(path: &str, n: u8, kept_s: u64) -> VersionRecord {
    VersionRecord { object: Arc::from(path.as_bytes()), ..record(n, None, kept_s) }
}

fn versions(chain_max: u32, bytes_max: u64, records: &[VersionRecord]) -> Versions {
    let mut versions =
        Versions::new(VersionRules { chain_max, interval: Duration::from_secs(300), bytes_max });
    records.iter().cloned().for_each(|record| versions.insert(record));
    versions
}

/// Performs all eviction steps. A delta takes a tenth of the full size.
fn relieve(versions: &mut Versions) -> Vec<Eviction> {
    let mut steps = Vec::new();
    while let Some(step) = versions.next_eviction() {
        if let Eviction::Pack { version, newest } = step {
            let record = versions.record(version).unwrap().clone();
            versions.insert(VersionRecord { parent: Some(newest), stored_bytes: 10, ..record });
        }
        steps.push(step);
    }
    steps
}

#[test]
fn old_versions_become_deltas_before_eviction() {
    let mut store = versions(10, 250, &[]);
    store.insert(version_of("/a", 1, 1000));
    store.insert(version_of("/a", 2, 2000));
    assert_eq!(relieve(&mut store), []);
    store.insert(version_of("/a", 3, 3000));
    assert_eq!(relieve(&mut store), [Eviction::Pack { version: id(1), newest: id(3) }]);
    store.insert(version_of("/b", 4, 4000));
    assert_eq!(relieve(&mut store), [Eviction::Pack { version: id(2), newest: id(3) }]);
    store.insert(version_of("/b", 5, 5000));
    assert_eq!(relieve(&mut store), [Eviction::Pack { version: id(4), newest: id(5) }]);
    store.insert(version_of("/c", 6, 6000));
    let last = relieve(&mut store);
    assert_eq!(
        last,
        [Eviction::Delete([1, 2, 3].map(id).to_vec())],
        "deltas are evicted before their parent"
    );
}

#[test]
fn quickly_superseded_versions_are_evicted_first() {
    let mut store = versions(10, 450, &[]);
    for (n, kept_s) in [(1, 0), (2, 100), (3, 200), (4, 400), (5, 450)] {
        store.insert(version_of("/a", n, kept_s));
    }
    assert_eq!(relieve(&mut store), [Eviction::Delete(vec![id(2)])]);
    let rules = VersionRules { bytes_max: 350, ..store.rules() };
    store.set_rules(rules);
    assert_eq!(relieve(&mut store), [Eviction::Delete(vec![id(3)])]);
    store.set_rules(VersionRules { bytes_max: 250, ..rules });
    let step = Eviction::Pack { version: id(1), newest: id(5) };
    assert_eq!(relieve(&mut store), [step], "versions 1 and 4 are 400 s apart");
}

#[test]
fn chains_respect_length_limit() {
    for chain_max in [0, 1, 3, 10] {
        let mut store = versions(chain_max, 250, &[]);
        let mut longest = 0;
        for n in 0..60 {
            store.insert(version_of("/a", n, 1000 * u64::from(n)));
            relieve(&mut store);
            for known in (0..=n).filter(|n| store.record(id(*n)).is_some()) {
                longest = longest.max(store.chain(id(known)).unwrap().len());
            }
            assert_eq!(store.record(id(n)).unwrap().parent, None, "the newest is stored in full");
            assert!(store.stored_bytes() <= 250);
        }
        assert_eq!(longest, 1 + chain_max as usize);
    }
}

#[test]
fn invalid_chains_are_errors() {
    let cyclic = versions(10, 10_000, &[record(1, Some(2), 0), record(2, Some(3), 0), record(3, Some(1), 0)]);
    assert_eq!(cyclic.chain(id(1)), Err(ChainError::Cycle(id(1))));
    assert_eq!(versions(9, 9, &[record(1, Some(1), 0)]).chain(id(1)), Err(ChainError::Cycle(id(1))));
    let broken = versions(10, 10_000, &[record(1, Some(2), 0)]);
    assert_eq!(broken.chain(id(1)), Err(ChainError::Missing(id(2))));
    let long: Vec<_> = (0..20).map(|n| record(n, (n < 19).then_some(n + 1), 0)).collect();
    let long = versions(10, 10_000, &long);
    assert_eq!(long.chain(id(0)), Err(ChainError::TooLong { content: id(0), chain_max: 10 }));
    assert!(long.chain(id(9)).is_ok());
}

#[test]
fn prune_removes_only_selected_versions() {
    let all = [
        version_of("/srv/a", 1, 10),
        version_of("/srv/a", 2, 20),
        version_of("/srv/b/c", 3, 30),
        version_of("/srvx", 4, 40),
        record(5, None, 50),
        VersionRecord { parent: Some(id(1)), ..version_of("/srv/a", 6, 5) },
    ];
    let at = Duration::from_secs;
    let request = Discard { object: b"", unused_since: at(1000), keep_bytes: 0 };
    let removed = |request| versions(10, 10_000, &all).discard(request);
    assert_eq!(removed(request), [6, 1, 2, 3, 4, 5].map(id));
    assert_eq!(removed(Discard { keep_bytes: 400, ..request }), [6, 1].map(id));
    assert_eq!(removed(Discard { unused_since: at(20), ..request }), [6, 1, 2].map(id));
    for object in [&b"/srv"[..], b"/srv/"] {
        assert_eq!(removed(Discard { object, ..request }), [6, 1, 2, 3].map(id));
    }
    assert_eq!(removed(Discard { object: b"/srv/b/c", ..request }), [id(3)]);
    let mut store = versions(10, 10_000, &all);
    store.touch(id(6), at(60));
    assert_eq!(store.discard(Discard { unused_since: at(20), ..request }), [id(2)], "6 is a delta against 1");
    let stats = store.stats();
    let seen: Vec<_> = stats.iter().map(|stats| (&stats.object[..], stats.versions, stats.packed)).collect();
    assert_eq!(seen, [(&b"/srv/a"[..], 2, 1), (b"", 1, 0), (b"/srvx", 1, 0), (b"/srv/b/c", 1, 0)]);
    assert_eq!((stats[0].stored_bytes, stats[0].kept_at, stats[0].used_at), (200, at(10), at(60)));
}

#[test]
fn removing_version_removes_descendants() {
    let mut store = versions(
        10,
        1000,
        &[record(1, None, 1), record(2, Some(1), 2), record(3, Some(2), 3), record(4, None, 4)],
    );
    let mut removed = store.remove(id(1));
    removed.sort();
    assert_eq!(removed, [id(1), id(2), id(3)]);
    assert_eq!(store.stored_bytes(), 100);
}

fn documents(count: u64, seed: u64) -> Vec<Vec<u8>> {
    let mut state = seed;
    let mut document = || {
        let (a, b, c) = (next(&mut state) % 10_000, next(&mut state) % 500, next(&mut state) % 97);
        format!(
            "{{\"host\":\"node-{c}\",\"service\":\"replication\",\"lag_bytes\":{a},\"lane\":{b},\"state\":\"streaming\"}}"
        )
    };
    (0..count).map(|_| document().into_bytes()).collect()
}

#[test]
fn history_shrinks_similar_messages() {
    let documents = documents(400, 5);
    let (mut encoder, mut decoder) = (Encoder::new(limits()), Decoder::new(limits()));
    let mut past = documents[..300].concat();
    for begins in [*b"{\"ho", 0xEC30_A437_u32.to_le_bytes()] {
        // History that starts with the dictionary magic is not used, but the block still round-trips.
        past[..4].copy_from_slice(&begins);
        let baseline = MemoryBaseline::new(&past);
        let (mut after, mut alone) = (0, 0);
        for plain in &documents[300..] {
            let mut block = vec![0; encoded_length_max(plain.len())];
            alone += encoder.encode(plain, dwcp_compression::Choice::ZSTD_3, &mut block).unwrap().length;
            let length = encoder
                .encode_after(plain, &baseline, dwcp_compression::Choice::ZSTD_3, &mut block)
                .unwrap()
                .length;
            after += length;
            let mut out = vec![0; plain.len()];
            let known = SingleBaseline(Some(&baseline), None);
            decoder.decode_with(&block[..length], plain.len() as u32, &known, &mut out).unwrap();
            assert_eq!(&out, plain);
        }
        let is_shorter = after * 10 < alone * 8;
        assert_eq!(is_shorter, begins == *b"{\"ho", "{after} {alone}");
    }
}

struct Dictionaries(Option<Dictionary>);

impl Resolver for Dictionaries {
    fn dictionary(&self, id: ContentId) -> Option<&Dictionary> {
        self.0.as_ref().filter(|dictionary| dictionary.id() == id)
    }
}

#[test]
fn trained_dictionary_round_trips() {
    let documents = documents(6000, 3);
    let samples: Vec<&[u8]> = documents.iter().map(Vec::as_slice).collect();
    let dictionary = train(&samples, None).unwrap();
    let again = Dictionary::new(dictionary.bytes()).unwrap();
    assert_eq!(again.id(), dictionary.id());
    let prepared = PreparedDictionary::new(&dictionary, 3).unwrap();
    let mut encoder = Encoder::new(limits());
    let (mut with, mut without) = (0, 0);
    let known = Dictionaries(Some(again));
    for document in &documents[..50] {
        let mut block = vec![0; encoded_length_max(document.len())];
        without += encoder.encode(document, dwcp_compression::Choice::ZSTD_3, &mut block).unwrap().length;
        let length = encoder.encode_with_dictionary(document, &prepared, &mut block).unwrap().length;
        with += length;
        let (block, expected) = (&mut block[..length], document.len() as u32);
        let mut out = vec![0; document.len()];
        let mut decoder = Decoder::new(limits());
        decoder.decode_with(block, expected, &known, &mut out).unwrap();
        assert_eq!(&out, document);
        let missing = decoder.decode_with(block, expected, &Dictionaries(None), &mut out);
        assert_eq!(missing, Err(DecodeError::DictionaryMissing(dictionary.id())));
        for at in 0..block.len() {
            block[at] ^= 0x41;
            let result = decoder.decode_with(block, expected, &known, &mut out);
            assert!(result.is_err() || &out == document, "byte {at}");
            block[at] ^= 0x41;
        }
    }
    assert!(with < without, "{with} {without}");
    let no_gain = train(&samples, Some(&dictionary));
    assert!(matches!(no_gain, Err(DictionaryError::NoGain { .. })), "{no_gain:?}");
}

#[test]
fn training_rejects_few_or_random_samples() {
    let documents = documents(20, 3);
    let samples: Vec<&[u8]> = documents.iter().map(Vec::as_slice).collect();
    assert!(matches!(train(&samples, None), Err(DictionaryError::TooFew { .. })));
    let noise: Vec<Vec<u8>> = (0..2000).map(|seed| noise(400, seed + 1)).collect();
    let samples: Vec<&[u8]> = noise.iter().map(Vec::as_slice).collect();
    assert!(train(&samples, None).is_err());
    for bytes in [&[][..], b"no dictionary", &vec![0; DICTIONARY_BYTES_MAX + 1]] {
        assert!(matches!(Dictionary::new(bytes), Err(DictionaryError::Invalid { .. })));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn signature_delta_round_trips(length in 0..2_000_000_usize, seed: u64, block in 1..600_000_usize) {
        let old = if seed.is_multiple_of(2) { mixed(length, seed) } else { text(length) };
        let at = length / 3;
        let new = [&old[at..], &noise(length / 50, seed), &old[..at / 2]].concat();
        by_signature(&old, &new, block.max(1 + length / 40));
    }
}
