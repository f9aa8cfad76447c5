//! Compares every layout, identifier and message that control and dataplane share with the files in `golden/`. A change
//! there requires a new version: raise `SHM_VERSION` or `IPC_VERSION`, regenerate the files with `DWCP_BLESS=1 cargo
//! test -p dwcp-abi --test golden`, and review the diff.
#[path = "golden/causes.rs"]
mod causes;
#[path = "golden/cluster_fleet.rs"]
mod cluster_fleet;
#[path = "golden/compare.rs"]
mod compare;
#[path = "golden/manifest.rs"]
mod manifest;
#[path = "golden/schedule.rs"]
mod schedule;
#[path = "golden/shm.rs"]
mod shm;
#[path = "golden/swarm.rs"]
mod swarm;
#[path = "golden/sync.rs"]
mod sync;
#[path = "golden/watch.rs"]
mod watch;

use std::fmt::Write as _;
use std::path::Path;

use dwcp_abi::codec::Encoded;
use dwcp_abi::disk::*;
use dwcp_abi::ipc::{self, *};
use dwcp_abi::wire::*;
use dwcp_abi::wire::{Consent, Promise, RateGrant, Urgency};

fn assert_golden(name: &str, rendered: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("DWCP_BLESS").is_some() {
        std::fs::write(&path, rendered).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(golden, rendered, "\n{name} differs: raise the version, then see the top of this file");
}

const URGENCY: Urgency = Urgency { weight: 4, due_in_ms: 5, bytes_left: 6, promise: Promise::Wanted };

#[test]
fn commands() {
    let options = JobOptions {
        streams: 0x0102,
        is_urgent: true,
        is_restricted: false,
        tree: TreeOptions::SKIP_UNCHANGED,
    };
    let (job, attempt, peer) = (0x1112_1314_1516_1718, 0x2122_2324, &b"peer"[..]);
    let (destination, sources) = (&b"/d"[..], &b"\x02\0/a\x03\0/bc"[..]);
    let filters = &b"\x02\x03\0*.o"[..];
    let all = [
        Command::Send(SendJob { job, attempt, peer, destination, options, filters, sources }),
        Command::Fetch(FetchJob { job, attempt, peer, destination, options, filters, sources }),
        Command::Cancel(CancelJob { job }),
        Command::Forget(ForgetJob { job }),
        Command::Snapshot(Snapshot { token: 0x3132_3334_3536_3738 }),
        Command::Ping(ipc::Ping { token: 0x4142_4344_4546_4748, peer }),
        Command::Pause(PauseJob { job }),
        Command::Baselines(ipc::BaselinesQuery {
            token: 0x5152_5354_5556_5758,
            keep_bytes: 0x6162_6364_6566_6768,
            unused_s: 0x7172_7374_7576_7778,
            path: b"/d",
        }),
        Command::Share(ShareJob { job, share: JobShare { weight: 16, bytes_per_s: 1 << 33 } }),
        Command::ForgetIncoming(ipc::ForgetIncoming { serial: 0x8182_8384_8586_8788 }),
        Command::Lease(ipc::LeaseShare {
            job,
            share: JobShare { weight: 200, bytes_per_s: 1 << 20 },
            duration_ms: 5000,
        }),
        Command::Urgency(ipc::LocalUrgency { job, urgency: URGENCY }),
        Command::LeaseIncoming(ipc::IncomingLease {
            serial: 9,
            share: JobShare { weight: 200, bytes_per_s: 1 << 20 },
            consent: Consent::Given,
            duration_ms: 5000,
        }),
    ];
    let mut text = format!("version {IPC_VERSION}\n");
    for command in all {
        // Exhaustive, so that a new message cannot be left out.
        let name = match command {
            Command::Send(_) => "Send",
            Command::Fetch(_) => "Fetch",
            Command::Cancel(_) => "Cancel",
            Command::Forget(_) => "Forget",
            Command::Snapshot(_) => "Snapshot",
            Command::Ping(_) => "Ping",
            Command::Pause(_) => "Pause",
            Command::Baselines(_) => "Baselines",
            Command::Share(_) => "Share",
            Command::Lease(_) => "Lease",
            Command::ForgetIncoming(_) => "ForgetIncoming",
            Command::Urgency(_) => "Urgency",
            Command::LeaseIncoming(_) => "LeaseIncoming",
        };
        writeln!(text, "{name} {}", hex(&command)).unwrap();
    }
    assert_golden("commands.txt", &text);
}

#[test]
fn events() {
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
    let (job, attempt, lanes, text) = (0x1112_1314_1516_1718, 0x2122_2324, 0x3132, &b"why"[..]);
    let (state, outcome) = (JobState::Running, Outcome::Partial);
    let all = [
        Event::Progress(JobProgress { job, attempt, state, scanned: true, lanes, counts }),
        Event::Finished(JobFinished {
            job,
            attempt,
            outcome,
            lanes,
            counts,
            elapsed_ns: 0x4142_4344_4546_4748,
            text,
            changes: b"c",
            is_accepted: true,
        }),
        Event::Lane(LaneChange {
            peer: b"peer",
            up: true,
            lanes,
            encrypted: false,
            lifetime_ms: 0x5152_5354,
            text,
        }),
        Event::SnapshotEnd(SnapshotEnd { token: 0x5152_5354_5556_5758 }),
        Event::RingReset(RingReset { count: 0x6162_6364_6566_6768 }),
        Event::Path(PathStats {
            peer: b"peer",
            internet: true,
            limit: PathLimit::Queue,
            rtt_us: 0x7172_7374,
            rtt_min_us: 0x7576_7778,
            resent_millionths: 0x7900_0001,
            delivered_bytes_per_s: 0x8182_8384_8586_8788,
            pacing_bytes_per_s: 0x9192_9394_9596_9798,
            is_paced_by_ebpf: true,
            busy: 0xa1a2,
            transitions: 0xb1b2_b3b4,
            configured_bytes_per_s: 0xc1c2_c3c4_c5c6_c7c8,
            congestion: b"bbr",
        }),
        Event::Tunnel(TunnelStats {
            listen: b"127.0.0.1:1",
            peer: b"peer",
            target: b"db:5432",
            state: TunnelState::Failed,
            open: 0x0102_0304,
            opened: 0x1112_1314_1516_1718,
            refused: 0x2122_2324_2526_2728,
            bytes_sent: 0x3132_3334_3536_3738,
            bytes_received: 0x4142_4344_4546_4748,
            text,
        }),
        Event::TunnelPeer(TunnelPeerStats {
            peer: b"peer",
            lanes: 0x0102,
            rtt_us: 0x1112_1314,
            initiated_open: 0x8182_8384,
            accepted_open: 0x2122_2324,
            accepted: 0x3132_3334_3536_3738,
            refused: 0x4142_4344_4546_4748,
            bytes_sent: 0x5152_5354_5556_5758,
            bytes_received: 0x6162_6364_6566_6768,
            lanes_lost: 0x7172_7374_7576_7778,
        }),
        Event::Pong(Pong { token: 0x0102_0304_0506_0708, rtt_ns: 0x1112_1314_1516_1718, text }),
        Event::Baselines(ipc::Baselines {
            token: 0x2122_2324_2526_2728,
            parts_left: 0x3132_3334,
            deleted: 0x4142_4344,
            deleted_bytes: 0x5152_5354_5556_5758,
            objects: b"o",
        }),
        Event::Decision(PathDecision {
            peer: b"peer",
            internet: true,
            congestion: 2,
            active: 0x0102,
            target: 0x1112,
            limit: PathLimit::Loss,
            rtt_min_us: 0x2122_2324,
            rate_bytes_per_s: 0x3132_3334_3536_3738,
        }),
        Event::Incoming(incoming_job()),
        Event::IncomingEnded(ipc::IncomingEnded {
            job: incoming_job(),
            outcome: Outcome::Partial,
            deleted: 0x7172_7374_7576_7778,
            deleted_names: b"\x01\0n",
            text,
        }),
        Event::CodecTrial(CodecTrial {
            model_id: *b"0123456789ab",
            features: [0xf0; 48],
            plain_length: 0x0102_0304,
            link_bytes_per_s: 0x1112_1314_1516_1718,
            cores_thousandths: 0x2122_2324,
            slowdown_thousandths: 0x3132_3334,
            heuristic: CodecResult { candidate: CANDIDATE_RAW, coded_length: 0x4142_4344, encode_ns: 0 },
            model: CodecResult { candidate: 3, coded_length: 0x5152_5354, encode_ns: 0x6162_6364_6566_6768 },
        }),
        Event::SelectorCounts(SelectorCounts {
            heuristic: 1,
            model: 2,
            missing: 3,
            out_of_range: 4,
            not_finite: 5,
            slowdown_thousandths: 6,
        }),
        Event::CurrentFile(ipc::CurrentFile { job, attempt, name: b"a/b" }),
        Event::Urgency(ipc::IncomingUrgency { serial: 9, urgency: URGENCY }),
        Event::Grant(ipc::LocalGrant { job, grant: RateGrant { bytes_per_s: 7, consent: Consent::Refused } }),
        Event::PathReport(path_report()),
        Event::PeerOutdated(dwcp_abi::ipc::PeerOutdated { peer: b"paris", text: b"upgrade it" }),
    ];
    let mut rendered = format!("version {IPC_VERSION}\n");
    for event in all {
        // Exhaustive, so that a new message cannot be left out.
        let name = match event {
            Event::Progress(_) => "Progress",
            Event::Finished(_) => "Finished",
            Event::Lane(_) => "Lane",
            Event::SnapshotEnd(_) => "SnapshotEnd",
            Event::RingReset(_) => "RingReset",
            Event::Path(_) => "Path",
            Event::Tunnel(_) => "Tunnel",
            Event::TunnelPeer(_) => "TunnelPeer",
            Event::Pong(_) => "Pong",
            Event::Baselines(_) => "Baselines",
            Event::Decision(_) => "Decision",
            Event::Incoming(_) => "Incoming",
            Event::IncomingEnded(_) => "IncomingEnded",
            Event::CodecTrial(_) => "CodecTrial",
            Event::SelectorCounts(_) => "SelectorCounts",
            Event::CurrentFile(_) => "CurrentFile",
            Event::Urgency(_) => "Urgency",
            Event::Grant(_) => "Grant",
            Event::PathReport(_) => "PathReport",
            Event::PeerOutdated(_) => "PeerOutdated",
        };
        writeln!(rendered, "{name} {}", hex(&event)).unwrap();
    }
    let object = ipc::BaselineObject {
        versions: 0x6162_6364,
        packed: 0x7172_7374,
        bytes: 0x8182_8384_8586_8788,
        stored_at_s: 0x9192_9394_9596_9798,
        used_at_s: 0xa1a2_a3a4_a5a6_a7a8,
        path: b"/d",
    };
    writeln!(rendered, "BaselineObject {}", hex(&object)).unwrap();
    JobState::ALL.iter().for_each(|state| writeln!(rendered, "{state:?} {}", hex(state)).unwrap());
    PathLimit::ALL.iter().for_each(|limit| writeln!(rendered, "{limit:?} {}", hex(limit)).unwrap());
    TunnelState::ALL.iter().for_each(|state| writeln!(rendered, "{state:?} {}", hex(state)).unwrap());
    Outcome::ALL.iter().for_each(|outcome| writeln!(rendered, "{outcome:?} {}", hex(outcome)).unwrap());
    assert_golden("events.txt", &rendered);
}

fn path_report() -> ipc::PathReport<'static> {
    ipc::PathReport {
        peer: b"peer",
        index: 1,
        count: 2,
        route: ipc::PathRoute::Relayed,
        uplink: b"lte",
        remote: b"hub",
        state: ipc::PathState::Down,
        fault: ipc::PathFault::Silent,
        text: b"why",
        failures: 6,
        lanes: 7,
        rtt_us: 8,
        sent_bytes: 9,
        received_bytes: 10,
        send_bytes_per_s: 11,
        receive_bytes_per_s: 12,
        capacity_bytes_per_s: 13,
        limit: PathLimit::Queue,
        resent_millionths: 14,
        shares_bottleneck: true,
    }
}

fn incoming_job() -> ipc::IncomingJob<'static> {
    ipc::IncomingJob {
        serial: 0x0102_0304_0506_0708,
        peer: b"peer",
        job: 0x1112_1314_1516_1718,
        attempt: 0x2122_2324,
        is_fetch: true,
        options: TreeOptions::DELETE,
        export: b"data",
        paths: b"\x06\0data/a",
        path_count: 0x3132_3334,
        state: JobState::Running,
        counts: Counts { bytes_done: 0x4142_4344_4546_4748, ..Counts::NOTHING },
        at_ms: 0x5152_5354_5556_5758,
        elapsed_ms: 0x6162_6364_6566_6768,
    }
}

#[test]
fn setup() {
    let fingerprint: [u8; 32] = std::array::from_fn(|index| 0xa0 + index as u8);
    let transport = Transport {
        links: PathClassification::Internet,
        min_streams: 0x0102,
        initial_streams: 0x0304,
        max_streams: 0x0506,
        tcp_streams: 0x0708,
        scaling_thousandths: 0x090a,
        encrypt: true,
        congestion: 1,
        send_buffer_size: 0x1112_1314,
        recv_buffer_size: 0x2122_2324,
        pacing_bytes_per_s: 0x3132_3334_3536_3738,
        connect_timeout_ms: 0x4142_4344,
        read_timeout_ms: 0x5152_5354,
        write_timeout_ms: 0x5556_5758,
        codec: 3,
        codec_level: 9,
        codec_adaptive: true,
        codec_ratio_min_thousandths: 0x6162,
        deltas: true,
        delta_portfolio: true,
        baseline_store_bytes: 0x7172_7374_7576_7778,
        baseline_chain_max: 0x8182,
        baseline_interval_s: 0x9192_9394,
        dictionary_interval_s: 0xc1c2_c3c4,
        storage_concurrency: 0xd1d2,
        fairness: Fairness::Aggressive,
        log_level: LogLevel::Debug,
    };
    let attach = Attach {
        version: 0x6162_6364,
        workers: 0x0102,
        cores: &[3, 0],
        backend: 2,
        hugepages: true,
        buffer_bytes: 0x1112_1314_1516_1718,
        workers_max: 0x2122,
        lanes_max: 0x3132,
        listen: b"[::]:9000",
    };
    let export = Export {
        name: b"data",
        path: b"/srv",
        access: Access::ReadWrite,
        peers: b"\x01\0p",
        privileged: true,
        has_hook: true,
        append_only_s: 0,
    };
    let all = [
        Setup::Attach(attach),
        Setup::Transport(transport),
        Setup::Peer(Peer {
            name: b"peer",
            fingerprint,
            address: b"host:9000",
            pacing_bytes_per_s: 0x8182_8384_8586_8788,
            stay_connected: true,
        }),
        Setup::Export(export),
        Setup::Tunnel(Tunnel { listen: b"127.0.0.1:1", peer: b"peer", target: b"db:5432" }),
        Setup::TunnelAllow(TunnelAllow { peer: b"peer", host: b"db", port_first: 0x0102, port_last: 0x0304 }),
        Setup::ConfigEnd(ConfigEnd { generation: 0x7172_7374_7576_7778 }),
        Setup::Ebpf(Ebpf {
            enabled: true,
            pacing: true,
            cgroup: b"dwcp.slice",
            guard: GuardMode::Force,
            guard_source_per_s: 0x0102_0304,
            guard_total_per_s: 0x0506_0708,
        }),
        Setup::Class(ipc::Class {
            class: 2,
            flow_bytes_per_s: 0x1112_1314_1516_1718,
            peer_bytes_per_s: 0x2122_2324_2526_2728,
            congestion: 3,
            priority: 7,
        }),
        Setup::Selector(Selector {
            class: 4,
            kind: SelectorKind::Connection,
            protocol: 6,
            local_port: 0x3132,
            remote_port: 0x4142,
            local: std::array::from_fn(|index| index as u8),
            remote: std::array::from_fn(|index| 0xa0 + index as u8),
            value: 0x5152_5354,
            path: b"a/b",
        }),
        Setup::Rdma(Rdma {
            wanted: true,
            device: b"mlx5_0",
            port: 2,
            traffic_class: 106,
            service_level: 3,
            pkey_index: 258,
        }),
        Setup::Admission(Admission { open: true }),
        Setup::ModelPart(ModelPart { bytes: b"trees" }),
        Setup::ModelEnd(ModelEnd { model: *b"0123456789ab", role: ModelRole::Acting, percent: 100 }),
        Setup::Member(Peer {
            name: b"m",
            fingerprint,
            address: b"",
            pacing_bytes_per_s: 0,
            stay_connected: false,
        }),
        Setup::Roles(ipc::MemberRoles {
            fingerprint,
            dials_out: true,
            is_rendezvous: false,
            is_relay: false,
        }),
        Setup::Relay(ipc::RelayRate { bytes_per_s: 0x0102_0304 }),
        Setup::Address(ipc::PeerAddress { address: b"other:9000" }),
        Setup::Uplink(ipc::Uplink {
            name: b"lte",
            interface: b"wwan0",
            source: b"192.0.2.1",
            bytes_per_s: 0x0102_0304,
            is_standby: true,
        }),
        Setup::OwnFile(ipc::OwnFile { path: b"/etc/dwcp/config.yaml", is_secret: true }),
    ];
    let mut text = format!("version {IPC_VERSION}\nenvelope at most {ENVELOPE_MAX}\n");
    for message in all {
        // Exhaustive, so that a new message cannot be left out.
        let name = match message {
            Setup::Attach(_) => "Attach",
            Setup::Transport(_) => "Transport",
            Setup::Peer(_) => "Peer",
            Setup::Export(_) => "Export",
            Setup::Tunnel(_) => "Tunnel",
            Setup::TunnelAllow(_) => "TunnelAllow",
            Setup::ConfigEnd(_) => "ConfigEnd",
            Setup::Ebpf(_) => "Ebpf",
            Setup::Class(_) => "Class",
            Setup::Selector(_) => "Selector",
            Setup::Rdma(_) => "Rdma",
            Setup::Admission(_) => "Admission",
            Setup::ModelPart(_) => "ModelPart",
            Setup::ModelEnd(_) => "ModelEnd",
            Setup::Member(_) => "Member",
            Setup::Roles(_) => "Roles",
            Setup::Relay(_) => "Relay",
            Setup::Address(_) => "Address",
            Setup::Uplink(_) => "Uplink",
            Setup::OwnFile(_) => "OwnFile",
        };
        writeln!(text, "{name} {}", hex(&message)).unwrap();
    }
    let (instance, pid) = (0x8182_8384_8586_8788, 0x9192_9394);
    let attached = Attached { version: 0x6162_6364, workers: 0x0708, instance, pid, fingerprint };
    writeln!(text, "Attached {}", hex(&attached)).unwrap();
    writeln!(text, "Unable {}", hex(&ipc::AttachError { version: 0, text: b"why" })).unwrap();
    ModelRole::ALL.iter().for_each(|role| writeln!(text, "{role:?} {}", hex(role)).unwrap());
    GuardMode::ALL.iter().for_each(|mode| writeln!(text, "{mode:?} {}", hex(mode)).unwrap());
    SelectorKind::ALL.iter().for_each(|kind| writeln!(text, "{kind:?} {}", hex(kind)).unwrap());
    Access::ALL.iter().for_each(|access| writeln!(text, "{access:?} {}", hex(access)).unwrap());
    assert_golden("setup.txt", &text);
}

#[test]
fn tunnel_frames() {
    use dwcp_abi::wire::*;
    let (connection, offset) = (0x1112_1314, 0x2122_2324_2526_2728);
    let mut text = format!(
        "header {TUNNEL_HEADER_BYTES}\npayload at most {TUNNEL_PAYLOAD_MAX}\nfirst window {TUNNEL_INITIAL_WINDOW}\n\
         target at most {TUNNEL_TARGET_MAX}\ntext at most {TUNNEL_TEXT_MAX}\nfeature {}\n",
        hello::FEATURE_TUNNEL
    );
    writeln!(text, "stripe lane {}\nprotocol {:#x}", hello::FEATURE_STRIPE_LANE, hello::PROTOCOL_FEATURES)
        .unwrap();
    for kind in TunnelKind::ALL {
        let mut bytes = [0; 256];
        // Exhaustive, so that a new frame cannot be left out.
        let length = match kind {
            TunnelKind::Open => {
                let open = TunnelOpen { credit: 0x3132_3334_3536_3738, target: b"db:5432" };
                tunnel_frame(*kind, TUNNEL_FLAG_OPENER, connection, 0, &open, &mut bytes)
            }
            TunnelKind::Data => {
                bytes[TUNNEL_HEADER_BYTES..][..5].copy_from_slice(b"bytes");
                let flags = TUNNEL_FLAG_BLOCKED | TUNNEL_FLAG_COMPRESSED;
                write_tunnel_header(*kind, flags, connection, offset, 5, &mut bytes)
            }
            TunnelKind::Accept
            | TunnelKind::Fin
            | TunnelKind::Ping
            | TunnelKind::Pong
            | TunnelKind::Stripes => write_tunnel_header(*kind, 0, connection, offset, 0, &mut bytes),
            TunnelKind::Ack => {
                let ack = TunnelAck { credit: 0x4142_4344_4546_4748 };
                tunnel_frame(*kind, 0, connection, offset, &ack, &mut bytes)
            }
            TunnelKind::Reset => {
                let reset = TunnelReset { code: ErrorCode::Cancelled, text: b"why" };
                tunnel_frame(*kind, 0, connection, 0, &reset, &mut bytes)
            }
        };
        writeln!(text, "{kind:?} {}", hex::encode(&bytes[..length.unwrap()])).unwrap();
    }
    assert_golden("tunnel_frames.txt", &text);
}

#[test]
fn sealed_files() {
    let header = SealedHeader { iterations: 600_000, salt: *b"0123456789abcdef" };
    let mut text = format!("segment {SEALED_SEGMENT_BYTES}\ntag {SEALED_TAG_BYTES}\n");
    for line in header.to_bytes().chunks(16) {
        let bytes: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(text, "{}", bytes.join(" ")).unwrap();
    }
    assert_golden("sealed_files.txt", &text);
}

#[test]
fn kept_versions() {
    let note = VersionMetadata {
        length: 0x0102_0304_0506_0708,
        stored_at_ms: 0x1112_1314_1516_1718,
        parent: [0x21; 16],
        path: b"/srv/dump",
    };
    let mut bytes = [0; 100];
    let length = note.encode_framed(&mut bytes).unwrap();
    let text = hex::encode(&bytes[..length]);
    assert_golden("kept_versions.txt", &format!("{text}\n"));
}

#[test]
fn partial_files() {
    let (boot, path) =
        (std::array::from_fn(|index| index as u8), std::array::from_fn(|index| 0xa0 + index as u8));
    let header = PartialHeader { boot, path, size: 0x0100_0203, mtime_s: -2, mtime_ns: 0x1112_1314 };
    let mut text = format!("version {PARTIAL_VERSION}\nwritten {CHUNK_WRITTEN}\n");
    text.push_str(&hex::encode(header.to_bytes()));
    let layout = PartialLayout::of(header.size).unwrap();
    writeln!(text, "\nchunks {}\nheader {}", layout.chunks, layout.header_at).unwrap();
    writeln!(text, "written {}\nsynced {}\nend {}", layout.written_at, layout.synced_at, layout.end).unwrap();
    assert_golden("partial_files.txt", &text);
}

fn hex<'a>(value: &impl Encoded<'a>) -> String {
    let mut bytes = [0; 1024];
    let length = value.encode(&mut bytes).unwrap();
    hex::encode(&bytes[..length])
}

#[test]
fn clusters() {
    let node = ReplicatedNode { signing: [1; 32], random: [2; 32], about: b"about" };
    let protocol = ReplicatedProtocol { protocol: 2, positions: 1000, seats: 10 };
    let put = ReplicatedPut { key: b"key", value: b"value", expected: u64::MAX };
    let (certificate, signature) = (&b"certificate"[..], [9; 64]);
    let candidate = ReplicatedCandidate { node, requested_at: 5, certificate, signature };
    let mut text = String::new();
    let mut line = |name: &str, bytes: &[u8]| {
        let digits = hex::encode(bytes);
        writeln!(text, "{name} {digits}").unwrap();
    };
    let mut bytes = [0; 512];
    for command in [
        ReplicatedCommand::Noop(0),
        ReplicatedCommand::Put(put),
        ReplicatedCommand::Delete(b"key"),
        ReplicatedCommand::Admit(candidate),
        ReplicatedCommand::Remove(3),
        ReplicatedCommand::Protocol(protocol),
        ReplicatedCommand::Identified(IdentifiedCommand { name: [8; 16], command: b"command" }),
    ] {
        let length = command.encode(&mut bytes).unwrap();
        assert_eq!(ReplicatedCommand::decode(&bytes[..length]), Ok(command));
        line("command", &bytes[..length]);
    }
    for fact in [
        SnapshotRecord::Protocol(protocol),
        SnapshotRecord::Member(ReplicatedMember { replica: 3, node }),
        SnapshotRecord::Value(ReplicatedValue { key: b"key", version: 7, value: b"value" }),
        SnapshotRecord::Proposal(ReplicatedProposal { replica: 3, epoch: 4, command: b"command" }),
    ] {
        let length = fact.encode(&mut bytes).unwrap();
        assert_eq!(SnapshotRecord::decode(&bytes[..length]), Ok(fact));
        line("fact", &bytes[..length]);
    }
    let about = MemberInfo { fingerprint: [3; 32], name: b"paris", address: b"10.0.0.1:6000", region: b"eu" };
    let length = about.encode(&mut bytes).unwrap();
    line("about", &bytes[..length]);
    let (signing, random, about) = ([5; 32], [6; 32], &b"about"[..]);
    let join = ClusterJoin { secret: [4; 16], signing, random, about, requested_at: 5, signature };
    let length = join.encode(&mut bytes).unwrap();
    line("join", &bytes[..length]);
    let length = ClusterAdmitted { cluster: [7; 32], replica: 4 }.encode(&mut bytes).unwrap();
    line("admitted", &bytes[..length]);
    for kind in ClusterFrameKind::ALL {
        let header = cluster_frame_header(*kind, 0x1234).unwrap();
        assert_eq!(read_cluster_frame_header(&header), Ok((*kind, 0x1234)));
        line("frame", &header);
    }
    assert!(cluster_frame_header(ClusterFrameKind::Message, CLUSTER_FRAME_BYTES_MAX + 1).is_err());
    assert!(read_cluster_frame_header(&[0xff; 8]).is_err());
    assert_golden("cluster.txt", &text);
}
