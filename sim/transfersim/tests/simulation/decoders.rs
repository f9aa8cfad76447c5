//! Feeds mutated bytes to every wire and IPC decoder. None may panic, and every accepted value must survive a round
//! trip. `DWCP_DECODER_ROUNDS` sets the number of rounds.
use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::disk::{
    CHUNK_WRITTEN, PARTIAL_HEADER_BYTES, PartialHeader, PartialLayout, VersionMetadata, written_runs,
};
use dwcp_abi::ipc::{
    Access, Attach, Attached, BaselineObject, Baselines, BaselinesQuery, CancelJob, Class, Command,
    ConfigEnd, Counts, Ebpf, Event, Export, FetchJob, ForgetJob, GuardMode, JobFinished, JobOptions,
    JobProgress, JobState, LaneChange, Outcome, PathLimit, PathStats, Peer, Rdma, RingReset, Selector,
    SelectorKind, SendJob, Setup, Snapshot, SnapshotEnd, Transport, envelope, strings,
};
use dwcp_abi::wire::hello::{HandshakeMessage, Hello, Refuse, VersionRange, Welcome};
use dwcp_abi::wire::{
    Ack, Attribute, BaselineRef, BlockHeader, Change, ChangedName, ChunkHead, ChunkRanges, Close, Codec,
    CompareReply, CompareRequest, ContentDigest, ContentId, DELTA_HEAD_BYTES, DeltaHead, DeltaKind,
    DictionaryMessage, Entry, EntryExtension, EntryHeader, EntryKind, ErrorCode, FLAG_EXTENSIONS,
    FetchRequest, FilterAction, FilterRule, FrameHeader, FrameKind, JobAbort, JobAccept, JobChanges, JobDone,
    JobEnd, JobOpen, JobShare, Node, NodeKind, ObjectDone, ObjectEnd, ObjectOpened, ObjectPlain, OfferReply,
    OldVersionSignature, OldVersionsHead, OwnerName, Pack, PackHead, PatchHead, PatchStep, Ping, Signature,
    SignatureRequest, TreeOptions, check_name, extension_records, open_pack,
};
use dwcp_transfersim::Rng;
use dwcp_transfersim::mutate;

fn rounds() -> u64 {
    std::env::var("DWCP_DECODER_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(3000)
}

fn encoded<'a>(value: &impl Encoded<'a>) -> Vec<u8> {
    let mut bytes = vec![0; 64 << 10];
    let length = value.encode(&mut bytes).expect("a sample fits");
    bytes.truncate(length);
    bytes
}

/// Mutates each sample, and checks that every decoded value is unchanged after encoding and decoding it again.
macro_rules! check_mutations {
    ($rng:expr, $($type:ty: $sample:expr),* $(,)?) => {$({
        let sample = encoded(&$sample);
        assert_eq!(encoded(&<$type>::decode(&sample).expect("a sample can be read")), sample);
        for _ in 0..rounds() {
            let bytes = mutate($rng, &sample);
            if let Ok(value) = <$type>::decode(&bytes) {
                let again = encoded(&value);
                let value_again = <$type>::decode(&again).expect("what was written can be read");
                assert_eq!(format!("{value:?}"), format!("{value_again:?}"));
            }
        }
    })*};
}

#[test]
fn swarm_frames_and_messages() {
    use dwcp_abi::ipc::swarm as ipc;
    use dwcp_abi::wire::swarm::{Begin, Frame, Item, Join, LinkKind, Notice, Request, RequestFrame};
    let (order, path) =
        ([1; 16], ipc::LocalPath { export: b"/e", path: b"p", privileged: false, may_read: true });
    check_mutations!(&mut Rng::new(25),
        Frame<'_>: Frame::Join(Join { order, link: 2, kind: LinkKind::Audit, duration_ms: 3 }),
        Frame<'_>: Frame::Request(RequestFrame { request: Request::Have { word: 1, bits: 2 }, accepts_delta: true }),
        Frame<'_>: Frame::Notice(Notice::Unavailable(7)),
        Frame<'_>: Frame::Begin(Begin { item: Item::Fresh(1), length: 2 }),
        Frame<'_>: Frame::Data(b"bytes"),
        ipc::Command<'_>: ipc::Command::Scan(ipc::Scan { token: 1, path, options: TreeOptions::DELETE, filters: b"" }),
        ipc::Report<'_>: ipc::Report::Done(ipc::Done { token: 1, error: ErrorCode::Io, text: b"why" }),
    );
}

#[test]
fn wire_frames() {
    let mut rng = Rng::new(1);
    let mut ack = Ack::new(77);
    [1, 2, 9, 12].iter().for_each(|&sequence| assert!(ack.add(sequence)));
    let (code, text, digest) = (ErrorCode::Io, &b"why"[..], [3; 32]);
    let head = ChunkHead { object: 1, offset: 2, length: 3, codec: Codec::Raw, reserved: [0; 3], attempt: 4 };
    check_mutations!(&mut rng,
        Ack: ack,
        ChunkHead: head,
        PackHead: PackHead { number: 1, attempt: 2, plain_length: 0 },
        JobOpen<'_>: JobOpen { attempt: 1, options: TreeOptions::SKIP_UNCHANGED, baselines: true, packs: 0, destination: b"/there", filters: b"\x02\x01\0*" },
        FetchRequest<'_>: FetchRequest { attempt: 1, options: TreeOptions::NONE, sources: b"\x02\0/a", filters: b"\x02\x01\0*" },
        FilterRule<'_>: FilterRule { action: FilterAction::Exclude, pattern: b"*.o" },
        JobAccept: JobAccept { is_query: true },
        ObjectOpened: ObjectOpened {
            object: 5,
            held: true,
            chunks: ChunkRanges::of_bytes([(0, 1 << 20), (4 << 20, 9 << 20)], 1 << 30),
            baseline: BaselineRef { content: ContentId([6; 16]), length: 7 },
        },
        ObjectPlain: ObjectPlain { object: 5, chunks: ChunkRanges::of_bytes([(0, 1 << 20)], 1 << 30) },
        SignatureRequest: SignatureRequest { object: 5, seed: 1 << 60 },
        CompareRequest<'_>: CompareRequest { object: 5, offset: 1 << 17, seed: 1 << 60, entries: &[8; 16] },
        CompareReply<'_>: CompareReply { object: 5, offset: 1 << 17, present: [1; 16], described: [2; 16], sums: &[8; 128] },
        OfferReply<'_>: OfferReply { offer_id: 6, missing: b"\x05" },
        OldVersionsHead: OldVersionsHead { factor: 1 << 60 },
        OldVersionSignature<'_>: OldVersionSignature { index: 1, length: 2, sums: b"12345" },
        PatchHead: PatchHead { content: ContentId([6; 16]), length: 2, steps: 1 },
        PatchStep: PatchStep { literal: 1, start: 2, copied: 3 },
        DictionaryMessage<'_>: DictionaryMessage { id: ContentId([6; 16]), bytes: &[8; 1024] },
        Signature<'_>: Signature { object: 5, baseline: BaselineRef { content: ContentId([6; 16]), length: 7 }, offset: 15 << 10, total: 16 << 10, bytes: &[8; 1024] },
        ObjectEnd: ObjectEnd { object: 5, size: 6, digest },
        ObjectDone<'_>: ObjectDone { object: 5, code, text },
        JobEnd: JobEnd { packs: 1, entries: 2, objects: 3 },
        JobDone<'_>: JobDone { failures: 1, text, changes: b"c", report: b"" },
        JobChanges<'_>: JobChanges {
            savings: dwcp_abi::wire::JobSavings { copied: 1, reused: 2, matched: 3 },
            created: 1,
            replaced: 2,
            bytes: 3,
            deleted: 4,
            metadata: 5,
            names: b"\x03\x01\0a",
            notes: text,
        },
        ChangedName<'_>: ChangedName { change: Change::Deleted, name: b"a/b" },
        EntryExtension<'_>: EntryExtension::Digest(ContentDigest { digest }),
        EntryExtension<'_>: EntryExtension::Attribute(Attribute { name: b"user.a", value: b"v" }),
        EntryExtension<'_>: EntryExtension::User(OwnerName { name: b"daemon" }),
        EntryExtension<'_>: EntryExtension::Node(Node { kind: NodeKind::Block, major: 8, minor: 1 }),
        EntryExtension<'_>: EntryExtension::Similar(ContentId([6; 16])),
        EntryExtension<'_>: EntryExtension::Allocated(1 << 40),
        EntryExtension<'_>: EntryExtension::Part(ContentId([6; 16])),
        EntryExtension<'_>: EntryExtension::Sparse(&[6; 32]),
        JobAbort<'_>: JobAbort { code, text },
        Ping: Ping { token: 9 },
        Close<'_>: Close { code, text },
    );
}

#[test]
fn ipc_messages() {
    let mut rng = Rng::new(2);
    let (peer, sources, text) = (&b"peer"[..], &b"\x02\0/a"[..], &b"why"[..]);
    let options =
        JobOptions { streams: 4, is_urgent: true, is_restricted: true, tree: TreeOptions::SKIP_UNCHANGED };
    let counts = Counts {
        entries_done: 1,
        entries_total: 2,
        bytes_done: 3,
        bytes_total: 4,
        bytes_wire: 5,
        bytes_resent: 6,
        bytes_resumed: 8,
        failures: 7,
    };
    let filters = &b"\x02\x01\0*"[..];
    let send = SendJob { job: 1, attempt: 1, peer, destination: b"/d", options, filters, sources };
    let fetch = FetchJob { job: 1, attempt: 1, peer, destination: b"/d", options, filters, sources };
    let progress =
        JobProgress { job: 1, attempt: 1, state: JobState::Running, scanned: true, lanes: 3, counts };
    let finished = JobFinished {
        job: 1,
        attempt: 1,
        outcome: Outcome::Partial,
        lanes: 3,
        counts,
        elapsed_ns: 9,
        text,
        changes: b"c",
        is_accepted: true,
    };
    check_mutations!(&mut rng,
        Command<'_>: Command::Send(send),
        Command<'_>: Command::Fetch(fetch),
        Command<'_>: Command::Cancel(CancelJob { job: 1 }),
        Command<'_>: Command::Forget(ForgetJob { job: 1 }),
        Command<'_>: Command::Snapshot(Snapshot { token: 1 }),
        Command<'_>: Command::Pause(dwcp_abi::ipc::PauseJob { job: 1 }),
        Command<'_>: Command::Baselines(BaselinesQuery { token: 1, keep_bytes: 2, unused_s: 3, path: b"/a" }),
        Command<'_>: Command::Share(dwcp_abi::ipc::ShareJob { job: 1, share: JobShare::default() }),
        Command<'_>: Command::Ping(dwcp_abi::ipc::Ping { token: 1, peer }),
        Event<'_>: Event::Progress(progress),
        Event<'_>: Event::IncomingEnded(dwcp_abi::ipc::IncomingEnded {
            job: dwcp_abi::ipc::IncomingJob {
                serial: 1,
                peer,
                job: 2,
                attempt: 3,
                is_fetch: false,
                options: TreeOptions::DELETE,
                export: b"data",
                paths: b"\x06\0data/a",
                path_count: 1,
                state: progress.state,
                counts: progress.counts,
                at_ms: 4,
                elapsed_ms: 5,
            },
            outcome: finished.outcome,
            deleted: 1,
            deleted_names: b"\x01\0n",
            text,
        }),
        Event<'_>: Event::Finished(finished),
        Event<'_>: Event::Lane(LaneChange { peer, up: true, lanes: 3, encrypted: true, lifetime_ms: 5, text }),
        Event<'_>: Event::SnapshotEnd(SnapshotEnd { token: 1 }),
        Event<'_>: Event::RingReset(RingReset { count: 1 }),
        Event<'_>: Event::Decision(dwcp_abi::ipc::PathDecision {
            peer,
            internet: true,
            congestion: 1,
            active: 2,
            target: 3,
            limit: PathLimit::Headroom,
            rtt_min_us: 4,
            rate_bytes_per_s: 5,
        }),
        Event<'_>: Event::Path(PathStats {
            peer,
            internet: true,
            limit: PathLimit::Headroom,
            rtt_us: 1,
            rtt_min_us: 1,
            resent_millionths: 1,
            delivered_bytes_per_s: 1,
            pacing_bytes_per_s: 1,
            is_paced_by_ebpf: true,
            busy: 1,
            transitions: 1,
            configured_bytes_per_s: 1,
            congestion: b"bbr",
        }),
        Event<'_>: Event::Baselines(Baselines {
            token: 1,
            parts_left: 2,
            deleted: 3,
            deleted_bytes: 4,
            objects: b"o",
        }),
        BaselineObject<'_>: BaselineObject { versions: 1, packed: 2, bytes: 3, stored_at_s: 4, used_at_s: 5, path: b"/a" },
        Event<'_>: Event::Pong(dwcp_abi::ipc::Pong { token: 1, rtt_ns: 2, text }),
        Event<'_>: Event::Tunnel(dwcp_abi::ipc::TunnelStats {
            listen: b"127.0.0.1:1",
            peer,
            target: b"db:5432",
            state: dwcp_abi::ipc::TunnelState::Failed,
            open: 1,
            opened: 2,
            refused: 3,
            bytes_sent: 4,
            bytes_received: 5,
            text,
        }),
    );
}

#[test]
fn setup_messages() {
    let mut rng = Rng::new(3);
    let transport = Transport {
        links: dwcp_abi::ipc::PathClassification::Hybrid,
        min_streams: 1,
        initial_streams: 2,
        max_streams: 3,
        tcp_streams: 2,
        scaling_thousandths: 1500,
        encrypt: true,
        congestion: 1,
        send_buffer_size: 4,
        recv_buffer_size: 5,
        pacing_bytes_per_s: 6,
        connect_timeout_ms: 7,
        read_timeout_ms: 8,
        write_timeout_ms: 9,
        codec: 3,
        codec_level: 1,
        codec_adaptive: false,
        codec_ratio_min_thousandths: 1050,
        deltas: true,
        delta_portfolio: true,
        baseline_store_bytes: 1 << 30,
        baseline_chain_max: 10,
        baseline_interval_s: 300,
        dictionary_interval_s: 86_400,
        storage_concurrency: 64,
        fairness: dwcp_abi::ipc::Fairness::Fair,
        log_level: dwcp_abi::ipc::LogLevel::Trace,
    };
    let export = Export {
        name: b"e",
        path: b"/e",
        access: Access::ReadWrite,
        peers: b"\x01\0b",
        privileged: true,
        has_hook: true,
        append_only_s: 0,
    };
    let (fingerprint, pacing_bytes_per_s) = ([1; 32], 7);
    let peer = Peer { name: b"b", fingerprint, address: b"b:1", pacing_bytes_per_s, stay_connected: true };
    let attached = Attached { version: 1, workers: 2, instance: 3, pid: 4, fingerprint: [5; 32] };
    let attach = Attach {
        version: 1,
        workers: 2,
        cores: b"\x01\0\x02\0",
        backend: 1,
        hugepages: true,
        buffer_bytes: 3,
        workers_max: 0,
        lanes_max: 0,
        listen: b":7433",
    };
    let kernel = Ebpf {
        enabled: true,
        pacing: true,
        cgroup: b"a/b",
        guard: GuardMode::On,
        guard_source_per_s: 1,
        guard_total_per_s: 2,
    };
    let class = Class { class: 1, flow_bytes_per_s: 2, peer_bytes_per_s: 3, congestion: 1, priority: 4 };
    let selector = Selector {
        class: 1,
        kind: SelectorKind::Cgroup,
        protocol: 6,
        local_port: 2,
        remote_port: 3,
        local: [4; 16],
        remote: [5; 16],
        value: 6,
        path: b"c/d",
    };
    check_mutations!(&mut rng,
        Setup<'_>: Setup::Ebpf(kernel),
        Setup<'_>: Setup::Class(class),
        Setup<'_>: Setup::Selector(selector),
        Setup<'_>: Setup::Rdma(Rdma { wanted: true, device: b"mlx5_0", port: 1, pkey_index: 2, service_level: 3, traffic_class: 4 }),
        Setup<'_>: Setup::Admission(dwcp_abi::ipc::Admission { open: true }),
        Setup<'_>: Setup::ModelPart(dwcp_abi::ipc::ModelPart { bytes: b"trees" }),
        Setup<'_>: Setup::ModelEnd(dwcp_abi::ipc::ModelEnd { model: [1; 12], role: dwcp_abi::ipc::ModelRole::Shadow, percent: 7 }),
        Setup<'_>: Setup::Attach(attach),
        Setup<'_>: Setup::Transport(transport),
        Setup<'_>: Setup::Peer(peer),
        Setup<'_>: Setup::Export(export),
        Setup<'_>: Setup::ConfigEnd(ConfigEnd { generation: 1 }),
        Attached: attached,
    );
}

#[test]
fn handshake_messages() {
    let mut rng = Rng::new(4);
    let versions = VersionRange { min: 1, max: 2 };
    let (features, instance, clear) = (1, 2, true);
    let chunk_length_max = 3;
    let samples = [
        HandshakeMessage::Hello(Hello {
            path: Some(dwcp_abi::wire::PathLabel { number: 2, is_standby: true, limit_bytes_per_s: 125_000 }),
            versions,
            features,
            instance,
            token: 9,
            plaintext: clear,
            chunk_length_max,
        }),
        HandshakeMessage::Welcome(Welcome {
            path: None,
            version: 1,
            features,
            instance,
            plaintext: clear,
            chunk_length_max,
        }),
        HandshakeMessage::Refuse(Refuse { code: 1, versions, text: b"why" }),
    ];
    for sample in samples {
        let mut bytes = vec![0; 2048];
        let length = sample.encode_framed(&mut bytes).expect("a sample fits");
        bytes.truncate(length);
        for _ in 0..rounds() {
            let bytes = mutate(&mut rng, &bytes);
            if let Ok(Some((_, taken))) = HandshakeMessage::decode_framed(&bytes) {
                assert!(taken <= bytes.len(), "a greeting has more bytes than there are");
            }
        }
    }
}

#[test]
fn headers_envelopes_and_lists() {
    let mut rng = Rng::new(5);
    let header =
        FrameHeader { kind: FrameKind::Chunk, flags: 1, length: 9, job: 8, sequence: 7, payload_crc: 6 };
    let delta =
        DeltaHead { has_pages: true, kind: DeltaKind::Exact, segments: 3, lengths: [3, 3, 3, 9, 9, 50, 70] };
    let list = b"\x03\0abc\0\0\x01\0z";
    for _ in 0..10 * rounds() {
        let bytes = mutate(&mut rng, &header.to_bytes());
        if let Some(head) = bytes.first_chunk()
            && let Ok(read) = FrameHeader::from_bytes(head)
        {
            assert_eq!(&read.to_bytes(), head);
        }
        if let Some(head) = bytes.first_chunk()
            && let Ok(read) = BlockHeader::from_bytes(head)
        {
            assert_eq!(&read.to_bytes(), head);
        }
        let bytes = mutate(&mut rng, &delta.to_bytes());
        if let Ok(read) = DeltaHead::read(&mut Reader::new(&bytes), 1 << 20) {
            assert_eq!(read.to_bytes(), bytes[..DELTA_HEAD_BYTES]);
        }
        let bytes = mutate(&mut rng, list);
        let whole: usize = strings(&bytes).filter_map(Result::ok).map(<[u8]>::len).sum();
        assert!(whole <= bytes.len(), "a list has more bytes than there are");
        if let Ok(length) = envelope(&bytes) {
            assert!(length <= dwcp_abi::ipc::ENVELOPE_MAX);
        }
    }
}

#[test]
fn packs() {
    let mut rng = Rng::new(6);
    let header = |kind: EntryKind, name: &[u8], size| EntryHeader {
        name_length: name.len() as u16,
        size,
        object: u64::from(kind == EntryKind::Object),
        ..EntryHeader::bare(kind)
    };
    let entry = |kind, name: &'static [u8], content: &'static [u8], size| Entry {
        header: header(kind, name, size),
        name,
        extra: b"",
        content,
    };
    let mut pack = vec![7; 32];
    for sample in [
        entry(EntryKind::Directory, b"d", b"", 0),
        entry(EntryKind::InlineFile, b"d/f", b"content", 7),
        entry(EntryKind::Object, b"d/o", b"", 1 << 20),
        entry(EntryKind::Symlink, b"d/l", b"../f", 4),
        entry(EntryKind::HardLink, b"d/h", b"d/f", 3),
        Entry {
            header: EntryHeader { flags: FLAG_EXTENSIONS, ..header(EntryKind::Special, b"d/p", 0) },
            name: b"d/p",
            extra: b"\x05\x01\0\0\0\0\0\0\0\0",
            content: b"",
        },
        entry(EntryKind::Failed, b"x", b"why", 3),
    ] {
        pack.extend_from_slice(&encoded(&sample));
    }
    let (_, entries) = open_pack(&pack).expect("a pack has a digest");
    assert_eq!(Pack::new(entries).filter_map(Result::ok).count(), 7, "the sample is a pack");
    for _ in 0..5 * rounds() {
        let bytes = mutate(&mut rng, &pack);
        let Ok((_, entries)) = open_pack(&bytes) else { continue };
        for entry in Pack::new(entries).filter_map(Result::ok) {
            let is_root = entry.name.is_empty() && entry.header.kind == EntryKind::Directory;
            assert!(is_root || check_name(entry.name).is_ok(), "a pack hands out a name that escapes");
            let leads = entry.header.kind != EntryKind::HardLink || check_name(entry.content).is_ok();
            assert!(leads, "a pack hands out a hard link that escapes");
            assert!(
                extension_records(entry.extra).count() <= entry.extra.len(),
                "zero-length extension records"
            );
            assert_eq!(Entry::decode(&encoded(&entry)).expect("what was written can be read"), entry);
        }
    }
}

#[test]
fn baseline_metadata() {
    let mut rng = Rng::new(8);
    let note = VersionMetadata { length: 1, stored_at_ms: 2, parent: [3; 16], path: b"/srv/dump" };
    let mut sample = vec![0; 200];
    let length = note.encode_framed(&mut sample).expect("a sample fits");
    sample.truncate(length);
    for _ in 0..10 * rounds() {
        let bytes = mutate(&mut rng, &sample);
        if let Ok((read, end)) = VersionMetadata::decode_framed(&bytes) {
            let mut again = vec![0; 200];
            assert_eq!(read.encode_framed(&mut again), Ok(end));
            assert_eq!(again[..end], bytes[..end]);
        }
    }
}

#[test]
fn resume_maps() {
    let mut rng = Rng::new(7);
    let header = PartialHeader { boot: [1; 16], path: [2; 32], size: 3 << 20, mtime_s: 4, mtime_ns: 5 };
    let sample = [&header.to_bytes()[..], &[0, 1, 1, 0, 0, 1]].concat();
    for _ in 0..10 * rounds() {
        let bytes = mutate(&mut rng, &sample);
        let Some((head, map)) = bytes.split_first_chunk::<PARTIAL_HEADER_BYTES>() else { continue };
        if let Ok(read) = PartialHeader::from_bytes(head) {
            assert_eq!(&read.to_bytes(), head);
            assert!(PartialLayout::of(read.size).is_none_or(|layout| layout.end > read.size));
        }
        let covered: u64 = written_runs(map).map(|(start, end)| end - start).sum();
        assert_eq!(covered, map.iter().filter(|&&byte| byte == CHUNK_WRITTEN).count() as u64);
    }
}
