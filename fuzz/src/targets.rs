//! Fuzz targets: functions that take arbitrary bytes and panic if a decoder misbehaves. `cargo xtask fuzz` runs them
//! with coverage guidance. A test of `sim/transfersim` runs them with a few inputs in every test run, so that they
//! keep working.
//!
//! The targets compute valid checksums, because a checksum would stop a fuzzer but not an attacker.
#[path = "learning_targets.rs"]
mod learning;
#[path = "manifest_targets.rs"]
mod manifest;

use std::sync::LazyLock;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{BLOCK_HEADER_BYTES, BlockCodec, BlockHeader, BlockReference, ContentId};
use dwcp_abi::{disk, ipc, wire};
use dwcp_compression::{
    ArchiveIndex, Baseline, Chunker, Copies, Decoder, Dictionary, Encoder, Limits, MemoryBaseline,
    ObjectHistory, PreparedDictionary, Repeats, Resolver,
};
use dwcp_consensus::{ProtocolKind, reencoded};
use dwcp_crdt::{
    Entry, Message, NodeContext, NodeId, Offer, Section, Source, Spans, Stamp, SyncRequest, SyncResponse,
};
use miniz_oxide::deflate::compress_to_vec;

/// A fuzz target.
pub(crate) struct Target {
    /// The name for `cargo xtask fuzz`.
    pub(crate) name: &'static str,
    /// Runs the target on arbitrary bytes.
    pub(crate) run: fn(&[u8]),
    /// Initial inputs that reach deep into the decoder.
    pub(crate) seeds: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub(crate) const TARGETS: &[Target] = &[
    Target { name: "wire", run: |bytes| chosen(WIRE, bytes), seeds: || one_each(WIRE) },
    Target { name: "link", run: |bytes| chosen(LINK, bytes), seeds: || one_each(LINK) },
    Target { name: "head", run: |bytes| chosen(HEADS, bytes), seeds: head_seeds },
    Target { name: "pack", run: pack, seeds: pack_seeds },
    Target { name: "chmod", run: chmod, seeds: || vec![b"D2755,Fug+rwX,o-w,=t".to_vec()] },
    Target {
        name: "rules",
        run: rules,
        seeds: || vec![b"\0\0dir-merge,-e .rules".to_vec(), b"\0\x01- a + b ! :C".to_vec()],
    },
    Target { name: "owners", run: owners, seeds: || vec![b"0-99:nobody,a*:7,:x".to_vec()] },
    Target { name: "block", run: block, seeds: block_seeds },
    Target { name: "archive", run: archive, seeds: || vec![deflated(5)] },
    Target { name: "dictionary", run: dictionary, seeds: dictionary_seeds },
    Target { name: "signature", run: signature, seeds: signature_seeds },
    Target { name: "patch", run: patch, seeds: patch_seeds },
    Target { name: "manifest", run: manifest::segment, seeds: manifest::segment_seeds },
    Target { name: "consensus", run: consensus, seeds: consensus_seeds },
    Target { name: "state", run: state, seeds: state_seeds },
    Target { name: "model", run: learning::model_file, seeds: learning::model_file_seeds },
    Target { name: "weights", run: learning::model_edits, seeds: learning::model_edit_seeds },
    Target { name: "trace", run: learning::trace, seeds: learning::trace_seeds },
    Target { name: "tracejson", run: learning::trace, seeds: learning::json_trace_seeds },
];

type Check = fn(&[u8]);

/// Any value that a decoder accepts must survive encoding and decoding again.
macro_rules! values {
    ($($type:ty),* $(,)?) => {
        &[$(|bytes: &[u8]| {
            let Ok(value) = <$type>::decode(bytes) else { return };
            let mut again = vec![0; 64 << 10];
            let length = value.encode(&mut again).expect("a decoded value can be encoded");
            let read = <$type>::decode(&again[..length]).expect("an encoded value can be decoded");
            assert_eq!(format!("{value:?}"), format!("{read:?}"));
        }),*]
    };
}

const WIRE: &[Check] = values![
    wire::Ack,
    wire::ChunkHead,
    wire::PackHead,
    wire::FileListHead,
    wire::JobOpen<'_>,
    wire::JobShare,
    wire::Urgency,
    wire::RateGrant,
    wire::FetchRequest<'_>,
    wire::FilterRule<'_>,
    wire::JobAccept,
    wire::ObjectOpened,
    wire::ObjectPlain,
    wire::SignatureRequest,
    wire::CompareRequest<'_>,
    wire::CompareReply<'_>,
    wire::Signature<'_>,
    wire::OfferReply<'_>,
    wire::DictionaryMessage<'_>,
    wire::ObjectEnd,
    wire::ObjectDone<'_>,
    wire::JobEnd,
    wire::JobDone<'_>,
    wire::JobChanges<'_>,
    wire::ChangedName<'_>,
    wire::EntryExtension<'_>,
    wire::JobAbort<'_>,
    wire::Ping,
    wire::Close<'_>,
    wire::hello::HandshakeMessage<'_>,
    wire::TunnelOpen<'_>,
    wire::TunnelAck,
    wire::TunnelReset<'_>,
    wire::swarm::Frame<'_>,
    wire::ClusterJoin<'_>,
    wire::MemberInfo<'_>,
    wire::ClusterAdmitted,
    wire::ClusterEnroll<'_>,
    wire::ClusterInvite<'_>,
    wire::ClusterMembershipProof<'_>,
    wire::ClusterCall<'_>,
    wire::ClusterReply<'_>,
    wire::ClusterAction<'_>,
    wire::RecordOperation<'_>,
    wire::SignedInvitation<'_>,
    wire::InvitationToken<'_>,
    wire::PairingToken<'_>,
    wire::PairingRequest<'_>,
    wire::PairingGrant<'_>,
    wire::ReplicatedCommand<'_>,
    wire::SnapshotRecord<'_>,
    wire::OldVersionsHead,
    wire::OldVersionSignature<'_>,
    wire::PatchHead,
    wire::PatchStep,
    wire::manifest::ManifestHead<'_>,
    wire::manifest::SegmentHeader,
    wire::manifest::PieceRecord,
    wire::manifest::Withdrawal<'_>,
    wire::SyncOptions<'_>,
    wire::ListRecord<'_>,
    wire::LongListEntry<'_>,
    wire::ReportRecord<'_>,
    wire::AttachmentMessage<'_>,
];

const LINK: &[Check] = values![
    ipc::Setup<'_>,
    ipc::Attached,
    ipc::AttachError<'_>,
    ipc::Command<'_>,
    ipc::Event<'_>,
    ipc::BaselineObject<'_>,
    ipc::StreamHello,
    ipc::WatchStart<'_>,
    ipc::WatchEvent<'_>,
    ipc::swarm::Command<'_>,
    ipc::swarm::Report<'_>,
    disk::VersionMetadata<'_>,
    disk::HistoryHeader<'_>,
    disk::ReceiverResult<'_>,
];

/// An accepted header must re-encode to the same bytes. Its last four bytes are set to a checksum, which is harmless
/// for headers without one.
macro_rules! headers {
    ($($type:ty: $length:expr),* $(,)?) => {
        &[$(|bytes: &[u8]| {
            let Some(mut head) = bytes.first_chunk::<{ $length }>().copied() else { return };
            let crc = wire::checksum(&head[..$length - 4]);
            head[$length - 4..].copy_from_slice(&crc.to_le_bytes());
            if let Ok(read) = <$type>::from_bytes(&head) {
                assert_eq!(read.to_bytes(), head);
            }
        }),*]
    };
}

/// The headers of frames, blocks and files.
const HEADS: &[Check] = headers![
    wire::FrameHeader: wire::FRAME_HEADER_BYTES,
    wire::TunnelHeader: wire::TUNNEL_HEADER_BYTES,
    BlockHeader: BLOCK_HEADER_BYTES,
    disk::PartialHeader: disk::PARTIAL_HEADER_BYTES,
    disk::SealedHeader: disk::SEALED_HEADER_BYTES,
];

/// One seed per header type, in the order of [`HEADS`].
fn head_seeds() -> Vec<Vec<u8>> {
    let kind = wire::FrameKind::Chunk;
    let frame = wire::FrameHeader { kind, flags: 1, length: 9, job: 8, sequence: 7, payload_crc: 6 };
    let kind = wire::TunnelKind::Data;
    let tunnel = wire::TunnelHeader { kind, flags: 1, length: 5, connection: 7, offset: 1, payload_crc: 6 };
    let (codec, names) = (BlockCodec::Zstd, BlockReference::Nothing);
    let block = BlockHeader { codec, level: 3, names, plain_length: 9, coded_length: 5, plain_crc: 6 };
    let partial = disk::PartialHeader { boot: [1; 16], path: [2; 32], size: 3, mtime_s: 4, mtime_ns: 5 };
    let sealed = disk::SealedHeader { iterations: 600_000, salt: [7; 16] };
    let heads = [
        frame.to_bytes().to_vec(),
        tunnel.to_bytes().to_vec(),
        block.to_bytes().to_vec(),
        partial.to_bytes().to_vec(),
        sealed.to_bytes().to_vec(),
    ];
    heads.iter().enumerate().map(|(number, head)| [&[number as u8][..], &head[..]].concat()).collect()
}

/// The first byte selects the check for the remaining bytes.
fn chosen(all: &[Check], bytes: &[u8]) {
    let Some((first, rest)) = bytes.split_first() else { return };
    all[usize::from(*first) % all.len()](rest);
}

fn one_each(all: &[Check]) -> Vec<Vec<u8>> {
    (0..all.len()).map(|number| [&[number as u8][..], &[1; 40]].concat()).collect()
}

/// The entries of a pack, after the digest.
fn pack(bytes: &[u8]) {
    let Ok(body) = wire::PackBody::split(bytes) else { return };
    for entry in wire::Pack::new(body.entries).filter_map(Result::ok) {
        if let Some(listed) = entry.listed(true) {
            listed
                .encode(&mut vec![0; bytes.len()])
                .expect("the listed form is valid, and no longer than the entry");
        }
        let is_root = entry.name.is_empty() && entry.header.kind == wire::EntryKind::Directory;
        assert!(is_root || wire::check_name(entry.name).is_ok(), "a pack yields a name that escapes");
        let is_link = entry.header.kind == wire::EntryKind::HardLink;
        assert!(!is_link || wire::check_name(entry.content).is_ok(), "a pack yields a link that escapes");
        assert!(
            wire::extension_records(entry.extra).count() <= entry.extra.len(),
            "zero-length extension records"
        );
    }
}

/// The clauses of `--chmod`, which a peer may send.
fn chmod(bytes: &[u8]) {
    for change in wire::mode_changes(bytes).filter_map(Result::ok) {
        for (mode, is_directory) in [(0, false), (0o7777, false), (0o755, true)] {
            assert!(
                change.apply(mode, mode, is_directory, 0o022) <= 0o7777,
                "a clause changes the file type"
            );
        }
    }
}

/// A file of rules, and a line of a per-directory merge file. The first two bytes select the modifiers of its merge rule.
fn rules(bytes: &[u8]) {
    for (_, line) in dwcp_rule_file::lines(bytes).unwrap_or_default() {
        assert!(!line.is_empty() && !line.contains(&0), "a file yields a line that cannot be a rule");
    }
    let Some((bits, line)) = bytes.split_first_chunk() else { return };
    let selected =
        b"!srp-+enwCx".iter().enumerate().filter(|(bit, _)| u16::from_le_bytes(*bits) >> bit & 1 == 1);
    let letters: Vec<u8> = selected.map(|(_, letter)| *letter).collect();
    let rules: Vec<_> = wire::Modifiers::of(&letters).rules_in(line).take(line.len() + 1).collect();
    assert!(rules.len() <= line.len(), "a rule consumes no byte");
    for rule in rules.into_iter().flatten() {
        let text: Vec<u8> = rule.bytes().collect();
        assert_eq!(wire::RuleText::parse(&text), Ok(rule), "a rule changes on its way to the dataplane");
    }
}

/// The value of `--usermap`, which a peer may send.
fn owners(bytes: &[u8]) {
    for pair in wire::owner_mappings(bytes).flatten() {
        assert!((1..=wire::OWNER_NAME_BYTES_MAX).contains(&pair.to.len()), "a name exceeds its limit");
    }
}

fn pack_seeds() -> Vec<Vec<u8>> {
    let entry = |kind, name: &'static [u8], content: &'static [u8]| {
        let header = wire::EntryHeader {
            name_length: name.len() as u16,
            size: content.len() as u64,
            ..wire::EntryHeader::bare(kind)
        };
        let mut bytes = vec![0; 200];
        let length = wire::Entry { header, name, extra: b"", content }.encode(&mut bytes).expect("it fits");
        bytes.truncate(length);
        bytes
    };
    let kinds = [wire::EntryKind::InlineFile, wire::EntryKind::Symlink, wire::EntryKind::HardLink];
    let mut seeds: Vec<_> = kinds.into_iter().map(|kind| entry(kind, b"d/f", b"d/content")).collect();
    seeds.push(seeds.concat());
    seeds.push([&[0; wire::FILE_LIST_HEAD_BYTES][..], &seeds[0]].concat());
    seeds
}

/// The baseline and dictionary that a block may reference.
struct FixedResolver<'a> {
    baseline: MemoryBaseline<'a>,
    dictionary: &'a Dictionary,
}

impl Resolver for FixedResolver<'_> {
    fn baseline(&self, _id: ContentId) -> Option<&dyn Baseline> {
        Some(&self.baseline)
    }

    fn dictionary(&self, _id: ContentId) -> Option<&Dictionary> {
        Some(self.dictionary)
    }

    fn before(&self) -> Option<&dyn Baseline> {
        Some(&self.baseline)
    }
}

/// Trained only once, because training is slower than everything else here.
static DICTIONARY: LazyLock<Dictionary> = LazyLock::new(|| {
    let samples: Vec<Vec<u8>> = (0..700).map(sample).collect();
    let samples: Vec<&[u8]> = samples.iter().map(Vec::as_slice).collect();
    dwcp_compression::train(&samples, None).expect("the inputs are similar")
});

/// One of many small, similar objects.
fn sample(number: u32) -> Vec<u8> {
    let line = |at: u32| {
        let value = (number * 31 + at).wrapping_mul(2_654_435_761);
        format!("{{\"id\": {value}, \"state\": \"running\", \"peer\": \"site-{}\"}}\n", value % 40)
    };
    (0..14).map(line).collect::<String>().into_bytes()
}

/// Guard bytes after the output, which must not be modified.
const MARGIN: usize = 64;
const PLAIN_MAX: usize = 16 * 1024;

/// The input is a codec byte, a two-byte decoded length and the payload. It is wrapped in a valid header.
fn block(bytes: &[u8]) {
    let Some(([codec, low, high], coded)) = bytes.split_first_chunk() else { return };
    let (codec, names) = CODECS[usize::from(*codec) % CODECS.len()];
    let plain_length = usize::from(u16::from_le_bytes([*low, *high])) % (PLAIN_MAX + 1);
    let name = &[0; 16][..name_bytes(names)];
    let header = BlockHeader {
        codec,
        level: *codec.levels().end(),
        names,
        plain_length: plain_length as u32,
        coded_length: coded.len() as u32,
        plain_crc: 0,
    };
    let block = [&header.to_bytes()[..], name, coded].concat();
    let base = if codec == BlockCodec::Archive { ARCHIVE.clone() } else { base() };
    let resolver = FixedResolver { baseline: MemoryBaseline::new(&base), dictionary: &DICTIONARY };
    let mut plain = vec![0xcd; plain_length + MARGIN];
    let decoded = Decoder::new(limits()).decode_with(&block, plain_length as u32, &resolver, &mut plain);
    assert!(decoded.is_err() || decoded == Ok(plain_length));
    assert!(plain[plain_length..].iter().all(|byte| *byte == 0xcd), "wrote past the block");
}

/// The codecs that the first byte selects from.
const CODECS: [(BlockCodec, BlockReference); 9] = [
    (BlockCodec::Delta, BlockReference::Baseline),
    (BlockCodec::Lz4, BlockReference::Nothing),
    (BlockCodec::Snappy, BlockReference::Nothing),
    (BlockCodec::Zstd, BlockReference::Nothing),
    (BlockCodec::Reference, BlockReference::Baseline),
    (BlockCodec::Same, BlockReference::Baseline),
    (BlockCodec::Raw, BlockReference::Nothing),
    (BlockCodec::Zstd, BlockReference::Dictionary),
    (BlockCodec::Archive, BlockReference::Baseline),
];

fn name_bytes(names: BlockReference) -> usize {
    if names == BlockReference::Nothing { 0 } else { 16 }
}

fn limits() -> Limits {
    Limits::new(PLAIN_MAX as u32, 1000).expect("the limits are valid")
}

/// A baseline with repetitions.
fn base() -> Vec<u8> {
    static BASE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        (0..20_000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 27) as u8 ^ (at / 700) as u8).collect()
    });
    BASE.clone()
}

/// The payloads of real blocks.
fn block_seeds() -> Vec<Vec<u8>> {
    let base = base();
    let mut plain = base[3000..9000].to_vec();
    plain.splice(2000..2100, *b"something that is new");
    (500..5000).step_by(333).for_each(|at| plain[at] ^= 1);
    let mut encoder = Encoder::new(limits());
    let index = dwcp_compression::Index::new(&base);
    let baseline = MemoryBaseline::new(&base);
    let mut seeds = Vec::new();
    for (number, (codec, names)) in CODECS.into_iter().enumerate() {
        let mut out = vec![0; 2 * PLAIN_MAX];
        let length = match codec {
            BlockCodec::Delta | BlockCodec::Same => {
                let against =
                    dwcp_compression::MatchContext::whole(&baseline, &index).expect("it is in memory");
                let exact = &base[4000..8000];
                let plain = if codec == BlockCodec::Same { exact } else { &plain };
                encoder
                    .encode_delta(plain, &against, 3000, 3, &mut out)
                    .expect("the buffer is large enough")
                    .encoded
                    .length
            }
            BlockCodec::Archive => {
                unpacked(&mut encoder, &deflated(5), &mut out).expect("the archives are similar")
            }
            BlockCodec::Reference => {
                let choice = dwcp_compression::Choice::new(BlockCodec::Zstd, 3).expect("it has that level");
                let encoded = encoder.encode_after(&plain, &baseline, choice, &mut out);
                encoded.expect("the buffer is large enough").length
            }
            BlockCodec::Zstd if names == BlockReference::Dictionary => {
                let prepared = PreparedDictionary::new(&DICTIONARY, 3).expect("allocation succeeds");
                encoder
                    .encode_with_dictionary(&sample(9), &prepared, &mut out)
                    .expect("the buffer is large enough")
                    .length
            }
            BlockCodec::Raw | BlockCodec::Lz4 | BlockCodec::Snappy | BlockCodec::Zstd => {
                let level = *codec.levels().start();
                let choice = dwcp_compression::Choice::new(codec, level).expect("it has that level");
                encoder.encode(&plain, choice, &mut out).expect("the buffer is large enough").length
            }
        };
        let Some(coded) = out[..length].get(BLOCK_HEADER_BYTES + name_bytes(names)..) else { continue };
        let header = BlockHeader::from_bytes(out.first_chunk().expect("it has a header"))
            .expect("the header is valid");
        let [low, high, ..] = header.plain_length.to_le_bytes();
        seeds.push([&[number as u8, low, high][..], coded].concat());
    }
    let (mut repeats, mut out) = (Repeats::default(), vec![0; 2 * PLAIN_MAX]);
    for (before, plain) in [(&base[..0], &base[..PLAIN_MAX]), (&base[..], &base[..PLAIN_MAX])] {
        let mut own = ObjectHistory { before: &MemoryBaseline::new(before), repeats: &mut repeats };
        let encoded = encoder
            .encode_repeats(plain, &mut own, baseline.id(), 3, &mut out)
            .expect("the buffer is large enough");
        let coded = encoded.map(|encoded| &out[BLOCK_HEADER_BYTES + 16..encoded.length]);
        assert_eq!(coded.is_none(), before.is_empty(), "the second one repeats the first");
        seeds.extend(coded.map(|coded| [&[0][..], &(PLAIN_MAX as u16).to_le_bytes(), coded].concat()));
    }
    seeds
}

static ARCHIVE: LazyLock<Vec<u8>> = LazyLock::new(|| deflated(0));

/// Two deflate streams, of which the second ends with the sample `more`.
fn deflated(more: u32) -> Vec<u8> {
    let stream = |numbers: &[u32]| {
        compress_to_vec(&numbers.iter().flat_map(|number| sample(*number)).collect::<Vec<u8>>(), 6)
    };
    [stream(&[10, 11, 12, 13, 14, 15]), b"between".to_vec(), stream(&[20, 21, 22, 23, 24, 25, more])].concat()
}

/// Encodes `plain` against [`ARCHIVE`]. Returns the block's length if it is smaller.
fn unpacked(encoder: &mut Encoder, plain: &[u8], out: &mut [u8]) -> Option<usize> {
    let baseline = MemoryBaseline::new(&ARCHIVE);
    let map = ArchiveIndex::build(&baseline).expect("it is in memory");
    let encoded = encoder.encode_archive(
        plain,
        Some(&baseline),
        dwcp_compression::ArchiveBaseline { baseline: &baseline, index: &map },
        1,
        usize::MAX,
        out,
    );
    Some(encoded.expect("the buffer is large enough")?.length)
}

/// A sender parses untrusted files as archives. Whatever it encodes must round-trip.
fn archive(bytes: &[u8]) {
    let (plain, mut block) = (&bytes[..bytes.len().min(PLAIN_MAX)], vec![0; 2 * PLAIN_MAX]);
    drop(ArchiveIndex::build(&MemoryBaseline::new(plain)));
    let Some(length) = unpacked(&mut Encoder::new(limits()), plain, &mut block) else { return };
    let (resolver, mut again) =
        (FixedResolver { baseline: MemoryBaseline::new(&ARCHIVE), dictionary: &DICTIONARY }, plain.to_vec());
    let decoded =
        Decoder::new(limits()).decode_with(&block[..length], plain.len() as u32, &resolver, &mut again);
    assert!(decoded.is_ok() && again == plain, "{decoded:?}");
}

/// Loads a peer's dictionary and round-trips a block with it.
fn dictionary(bytes: &[u8]) {
    let Ok(dictionary) = Dictionary::new(bytes) else { return };
    let (plain, mut block) = (sample(3), vec![0; 2 * PLAIN_MAX]);
    let prepared = PreparedDictionary::new(&dictionary, 3).expect("the dictionary was validated");
    let encoded = Encoder::new(limits()).encode_with_dictionary(&plain, &prepared, &mut block);
    let block = &block[..encoded.expect("the buffer is large enough").length];
    let resolver = FixedResolver { baseline: MemoryBaseline::new(&plain), dictionary: &dictionary };
    let mut again = vec![0; plain.len()];
    let decoded = Decoder::new(limits()).decode_with(block, plain.len() as u32, &resolver, &mut again);
    assert!(decoded.is_err() || again == plain, "wrong data with a matching checksum");
}

fn dictionary_seeds() -> Vec<Vec<u8>> {
    vec![DICTIONARY.bytes().to_vec(), DICTIONARY.bytes()[..1000].to_vec()]
}

/// Matches a local file against a peer's signature.
fn signature(bytes: &[u8]) {
    let file = base();
    let mut copies = Copies::new(bytes);
    let mut cutter = Chunker::new(file.len() as u64, 1);
    cutter.push(&file, |chunk| copies.look_up(chunk));
    cutter.finish(|chunk| copies.look_up(chunk));
    let copied = copies.take_copied();
    let mut end = 0;
    for part in &copied {
        assert!(part.target >= end && part.length > 0, "parts overlap");
        end = part.target + part.length;
    }
    assert!(end <= file.len() as u64, "copies extend past the end of the file");
    let known = dwcp_compression::RemoteBaseline { id: ContentId([0; 16]), copied: &copied };
    let plain = &file[..PLAIN_MAX];
    let encoded = Encoder::new(limits()).encode_copies(0, plain, None, known, 1, &mut vec![0; 2 * PLAIN_MAX]);
    assert!(encoded.is_ok());
}

fn signature_seeds() -> Vec<Vec<u8>> {
    let file = base();
    let mut signature = Vec::new();
    let mut cutter = Chunker::new(file.len() as u64, 1);
    cutter.push(&file, |chunk| signature.extend_from_slice(&chunk.entry.to_le_bytes()));
    cutter.finish(|chunk| signature.extend_from_slice(&chunk.entry.to_le_bytes()));
    vec![signature.clone(), [&signature[8..], &signature[..16]].concat()]
}

/// Uses the input in two ways: as a peer's patch for a local file, and as a peer's block checksums with their random
/// factor and length.
fn patch(bytes: &[u8]) {
    let file = base();
    if let Ok(Some(patched)) = dwcp_compression::apply_patch(bytes, &file) {
        assert!(
            bytes.starts_with(&dwcp_compression::content_id(&patched).0),
            "the result does not match the patch's content ID"
        );
    }
    let Some((factor, request)) = bytes.split_first_chunk() else { return };
    let Some((length, sums)) = request.split_first_chunk() else { return };
    let (factor, length) = (u64::from_le_bytes(*factor), u32::from_le_bytes(*length));
    if let Some(patch) = dwcp_compression::make_patch(&file, factor, length, sums) {
        assert!(patch.len() < file.len());
        assert!(dwcp_compression::apply_patch(&patch, &file).is_ok(), "a generated patch is valid");
    }
}

fn patch_seeds() -> Vec<Vec<u8>> {
    let file = base();
    let mut old = file.clone();
    old.splice(9000..9100, *b"something that was there");
    let factor = 0x1234_5678_9abc_def0_u64;
    let (length, sums) = (old.len() as u32, dwcp_compression::block_sums(&old, factor));
    let request = [&factor.to_le_bytes()[..], &length.to_le_bytes(), &sums].concat();
    let (length, sums) = (file.len() as u32, dwcp_compression::block_sums(&file, factor));
    vec![request, dwcp_compression::make_patch(&old, factor, length, &sums).expect("the inputs are similar")]
}

/// A protocol byte followed by a replica message. Encodings must be canonical, or two replicas would sign different
/// bytes.
fn consensus(bytes: &[u8]) {
    let Some((protocol, message)) = bytes.split_first() else { return };
    if let Some(again) = reencoded(PROTOCOLS[usize::from(*protocol) % PROTOCOLS.len()], message) {
        assert_eq!(again, message, "one value, one encoding");
    }
}

const PROTOCOLS: [ProtocolKind; 4] =
    [ProtocolKind::Pbft, ProtocolKind::Bullshark, ProtocolKind::ProBft, ProtocolKind::Raft];

/// A zero-filled message of each kind: the epoch, a flag for protocol-specific messages, the kind and the fields.
fn consensus_seeds() -> Vec<Vec<u8>> {
    let kinds = (0..PROTOCOLS.len() as u8).flat_map(|protocol| (0..2).map(move |own| (protocol, own)));
    let message = |(protocol, own), kind| [&[protocol][..], &[0; 8], &[own, kind], &[0; 200]].concat();
    kinds.flat_map(|head| (0..16).map(move |kind| message(head, kind))).collect()
}

/// A cluster frame that carries a gossip message.
fn state(bytes: &[u8]) {
    let Some((head, message)) = bytes.split_first_chunk() else { return };
    if let Ok((kind, length)) = wire::read_cluster_frame_header(head) {
        assert_eq!(wire::cluster_frame_header(kind, length), Ok(*head));
    }
    if let Ok(read) = Message::decode(message) {
        assert_eq!(read.encoded(), message, "one value, one encoding");
    }
}

fn state_seeds() -> Vec<Vec<u8>> {
    let mut spans = Spans::default();
    spans.insert(Stamp(2), Stamp(5));
    let entry = |key: &[u8], value| {
        let over = vec![(NodeId(1), Stamp(1))];
        Entry { time: Stamp(6), key: key.to_vec(), value, replaces: over }
    };
    let entries = vec![(Stamp(4), entry(b"k", Some(b"v".to_vec()))), (Stamp(5), entry(b"l", None))];
    let node = NodeId(3);
    let hello =
        SyncRequest { request_id: 1, seen: vec![NodeContext { node, source: Source::Recipient, spans }] };
    let offers = vec![Offer { node, end: Stamp(6), sum: 8 }];
    let sections = vec![Section { node, from: Stamp(2), to: Stamp(6), entries }];
    let answer = SyncResponse { request_id: 1, more: true, offers, sections };
    let framed = |message: Message| {
        let body = message.encoded();
        let head = wire::cluster_frame_header(wire::ClusterFrameKind::State, body.len());
        [&head.expect("it is short")[..], &body[..]].concat()
    };
    vec![framed(Message::SyncRequest(hello)), framed(Message::SyncResponse(answer))]
}
