//! Checks the exact diagnostics for invalid files, and that the shipped sample and reference page are current.
use std::path::{Path, PathBuf};

use dwcp_config::{
    Changes, Config, ExportPeers, Layer, Overrides, Workers, load, load_with, locate, parse, reference,
};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

fn findings(text: &str) -> Vec<String> {
    match parse(text, "f.yaml") {
        Ok(_) => Vec::new(),
        Err(findings) => findings.0.iter().map(ToString::to_string).collect(),
    }
}

const IDENTITY: &str = "sha256:00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

#[test]
fn all_errors_are_reported_with_position_and_hint() {
    let text = "\
enabled: yep
transprot:
  min_streams: 4
transport:
  min_stream: 4
  connect_timeout: 5 parsecs
  congestion_algorithm: cubik
  max_streams: 4000
min_streams: 3
compression: fast
";
    let expected = [
        "f.yaml:1:10 enabled: expected true or false, found `yep`",
        "f.yaml:2:1 transprot: unknown key, did you mean `transport`?",
        "f.yaml:5:3 transport.min_stream: unknown key, did you mean `transport.min_streams`?",
        "f.yaml:6:20 transport.connect_timeout: expected a duration such as 150ms, 30s, 5m or 1h30m, from 100ms to 10m, found `5 parsecs`",
        "f.yaml:7:25 transport.congestion_algorithm: expected one of auto, bbr, cubic, reno, host (did you mean `cubic`?), found `cubik`",
        "f.yaml:8:16 transport.max_streams: must be from 1 to 1024, found 4000",
        "f.yaml:9:1 min_streams: unknown key, did you mean `transport.min_streams`?",
        "f.yaml:10:14 compression: is a section: write its keys below it, indented",
    ];
    assert_eq!(findings(text), expected);
}

#[test]
fn bounds_are_shown_with_units() {
    let text = "\
compression: {dictionary_update_interval: 1s, min_compression_ratio: 65.5}
transport: {send_buffer_size: 1000, pacing_rate: 1kbps}
security: {jwt_ttl: 2d}
";
    let expected = [
        "f.yaml:1:43 compression.dictionary_update_interval: must be from 1m to 365d, found 1s",
        "f.yaml:1:70 compression.min_compression_ratio: must be from 1 to 65, found 65.5",
        "f.yaml:2:31 transport.send_buffer_size: must be 0 or from 64KiB to 256MiB, found 1000",
        "f.yaml:2:50 transport.pacing_rate: must be 0 or from 64kbps to 10000Gbps, found 1kbps",
        "f.yaml:3:21 security.jwt_ttl: must be from 1m to 1d, found 48h",
    ];
    assert_eq!(findings(text), expected);
    let wide = findings("transport: {max_streams: 100000}");
    let expected =
        "f.yaml:1:26 transport.max_streams: expected a whole number, from 1 to 1024, found `100000`";
    assert_eq!(wide, [expected]);
    for most in ["dictionary_update_interval: 365d", "min_compression_ratio: 65"] {
        assert!(findings(&format!("compression: {{{most}}}")).is_empty(), "{most}");
    }
}

#[test]
fn tunnels_are_checked_against_peers_and_each_other() {
    let text = format!(
        "\
peers: [{{name: paris, identity: '{IDENTITY}'}}]
tunnels:
  listen:
    - 5432 paris:127.0.0.1:5432
    - 127.0.0.1:5432 pari:db:1
    - 0.0.0.0:80 paris:web:80
  allow: ['*:127.0.0.1:22', 'rome:*:*', 'role=hub:*:*', 'all,rome:*:*']
"
    );
    let expected = [
        "f.yaml:3:3 tunnels.listen: two tunnels listen at 127.0.0.1:5432",
        "f.yaml:3:3 tunnels.listen: 0.0.0.0:80 is reachable from other hosts, which requires \
         tunnels.listen_beyond_loopback: true",
        "f.yaml:7:3 tunnels.allow: `all` cannot be combined with names",
    ];
    assert_eq!(findings(&text), expected);
    assert_eq!(
        findings("tunnels: {listen: ['80'], allow: [a b]}"),
        [
            "f.yaml:1:20 tunnels.listen: expected LISTEN PEER:HOST:PORT such as `127.0.0.1:15432 paris:127.0.0.1:5432`, found `80`",
            "f.yaml:1:35 tunnels.allow: expected PEER:HOST:PORT such as `paris:127.0.0.1:5432`; `*` matches \
             anything, and 8000-8099 is a port range, found `a b`",
        ]
    );
}

#[test]
fn rules_between_keys_are_checked() {
    let text = format!(
        "\
transport: {{min_streams: 64, initial_streams: 32}}
peers:
  - {{name: paris, identity: '{IDENTITY}', address: 'paris:'}}
  - {{name: paris, identity: '{IDENTITY}'}}
  - {{name: berlin}}
  - {{name: tokyo, identity: abc, adress: 'x:1'}}
exports:
  - {{name: in, path: relative, peers: [pari]}}
  - {{name: in, path: /srv/out, access: everything}}
  - {{name: a/b, path: /x}}
"
    );
    let expected = [
        "f.yaml:5:5 peers[2].identity: is missing",
        "f.yaml:6:29 peers[3].identity: expected sha256: and 64 hexadecimal digits (`dwcp identity` on the peer prints them), found `abc`",
        "f.yaml:6:34 peers[3].adress: unknown key, did you mean `address`?",
        "f.yaml:9:40 exports[1].access: expected one of read, write, read-write, found `everything`",
        "f.yaml:1:30 transport.initial_streams: is 32, not between min_streams (64) and max_streams (256)",
        "f.yaml:4:12 peers[1].name: `paris` is also the name of peers[0]",
        "f.yaml:9:12 exports[1].name: `in` is also the name of exports[0]",
        "f.yaml:10:12 exports[2].name: `a/b` is not a valid name: use letters, digits, `.`, `_`, `-`, no leading \
         dot or dash, at most 64 characters",
        "f.yaml:4:29 peers[1].identity: is also the identity of peers[0] `paris`",
        "f.yaml:3:113 peers[0].address: expected host:port such as paris.example.net:9000 or [2001:db8::1]:9000, found `paris:`",
        "f.yaml:8:22 exports[0].path: must be absolute, found `relative`",
        "f.yaml:8:39 exports[0].peers: `pari` is not in `peers:`, did you mean `paris`?",
    ];
    assert_eq!(findings(&text), expected);
}

#[test]
fn default_initial_streams_is_clamped() {
    let first = |text| parse(text, "f.yaml").unwrap().transport.initial_streams;
    assert_eq!(first("transport: {max_streams: 16}"), 16);
    assert_eq!(first("transport: {min_streams: 64}"), 64);
    assert_eq!(findings("transport: {max_streams: 16, initial_streams: 32}").len(), 1);
}

#[test]
fn stay_connected_requires_an_address() {
    let found = |more| {
        findings(&format!("peers: [{{name: paris, identity: '{IDENTITY}', stay_connected: true{more}}}]"))
    };
    assert_eq!(found(", address: 'paris:9000'"), Vec::<String>::new());
    let message = "peers[0].stay_connected: needs the peer's `address`: this node dials it";
    assert!(matches!(&found("")[..], [only] if only.ends_with(message)), "{:?}", found(""));
}

#[test]
fn syntax_errors_have_a_position() {
    let found = findings("a: [1, 2\nb: }\n");
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].starts_with("f.yaml:2:"), "{found:?}");
    assert_eq!(findings("- a\n"), ["f.yaml:1:1: expected `key: value` lines"]);
}

#[test]
fn hostile_files_are_bounded() {
    let many = "x: 1\n".to_owned() + &(0..5000).map(|n| format!("k{n}: 1\n")).collect::<String>();
    assert_eq!(findings(&many).len(), 200);
    assert!(findings(&"[".repeat(100_000)).len() == 1);
    assert!(findings(&format!("peers: [{}]", "{name: a},".repeat(300)))[0].contains("more than 256"));
    assert!(findings("dataplane: {cores: 0-65535}")[0].contains("expected auto or cores"));
}

#[test]
fn the_wrapper_and_other_spellings_are_read() {
    let text = format!(
        "\
dwcp:
  version: 2.0
  transport: {{send_buffer_size: 16777216, pacing_rate: 10Gbps}}
  dataplane: {{workers: 3, cores: [1, 2, 5]}}
  recovery: {{backoff: [1s, 500ms]}}
  peers: [{{name: paris, identity: '{IDENTITY}'}}]
  exports: [{{name: in, path: /srv/in, peers: all}}, {{name: out, path: /srv/out, peers: [paris]}}]
"
    );
    let config = parse(&text, "f.yaml").expect("valid");
    assert_eq!(config.version, "2.0");
    assert_eq!(config.transport.send_buffer_size.0, 16 << 20);
    assert_eq!(config.transport.pacing_rate.bytes_per_s(), 1_250_000_000);
    assert_eq!(config.dataplane.workers, Workers::Count(3));
    assert_eq!(config.recovery.backoff.len(), 2);
    assert_eq!(config.peers[0].identity.to_string(), IDENTITY);
    assert_eq!(config.exports[0].peers, ExportPeers::All);
    assert_eq!(config.exports[1].peers, ExportPeers::Only(vec!["paris".into()]));
}

#[test]
fn overlay_overrides_base_and_environment_overrides_both() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    std::fs::write(at("dwcp.yaml"), "mode: datacenter\ntransport: {max_streams: 512}\n").unwrap();
    std::fs::write(at("dwcp.staging.yaml"), "dwcp:\n  mode: internet\n").unwrap();
    let variables = [("DWCP__TRANSPORT__MIN_STREAMS", "8"), ("DWCP_LOG_LEVEL", "debug"), ("HOME", "/")];
    let variables = variables.map(|(name, text)| (name.to_owned(), text.to_owned()));
    let loaded = load(Some(&at("dwcp.staging.yaml")), variables).expect("valid");
    let config = loaded.config;
    assert_eq!(loaded.files, [at("dwcp.yaml"), at("dwcp.staging.yaml")]);
    assert_eq!(
        (config.mode.as_str(), config.transport.max_streams, config.transport.min_streams),
        ("internet", 512, 8)
    );
    assert_eq!((config.environment.as_str(), config.monitoring.log_level.as_str()), ("staging", "debug"));
    assert_eq!(config.monitoring.health_check_interval.as_secs(), 30);

    let wrong = load(None, [("DWCP__TRANSPORT__MIN_STREMS".to_owned(), "8".to_owned())]).unwrap_err();
    assert_eq!(
        wrong.to_string(),
        "environment DWCP__TRANSPORT__MIN_STREMS: unknown key, did you mean `transport.min_streams`?"
    );
    let list = load(None, [("DWCP__EXPORTS".to_owned(), "x".to_owned())]).unwrap_err();
    assert_eq!(
        list.to_string(),
        "environment DWCP__EXPORTS: is a list: edit the configuration file or use `dwcp exports add`"
    );
    let missing = load(Some(Path::new("/nowhere/x.yaml")), []).unwrap_err();
    assert!(missing.to_string().starts_with("/nowhere/x.yaml: cannot be opened"), "{missing}");
}

#[test]
fn lists_from_the_file_have_an_origin() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, "mode: internet\nexports:\n  - name: in\n    path: /srv/in\n").unwrap();
    let loaded = load(Some(&file), []).unwrap();
    let names: Vec<&str> = loaded.origins.keys().map(String::as_str).collect();
    assert_eq!(names, ["exports", "exports.in", "mode"]);
    assert_eq!(loaded.origins["exports"].to_string(), format!("{}:2", file.display()));
}

#[test]
fn exports_for_members_and_pools_are_closed_to_peers_by_default() {
    let none = ExportPeers::Only(Vec::new());
    for (keys, expected) in [
        ("within: region=eu", &ExportPeers::All),
        ("members: all", &none),
        ("pool: 1GiB", &none),
        ("members: [a, b], peers: all", &ExportPeers::All),
    ] {
        let listed = parse(&format!("exports: [{{name: e, path: /e, {keys}}}]"), "f.yaml").unwrap();
        let entry = Changes::from([("exports.e".to_owned(), Some(format!("{{path: /e, {keys}}}")))]);
        let layer = Layer { values: &Overrides::default().with(&entry), name: "o.yaml" };
        assert_eq!(listed.exports[0].peers, *expected, "{keys}");
        assert_eq!(load_with(None, &[layer], []).unwrap().config.exports, listed.exports, "{keys}");
        assert_eq!(parse(&dwcp_config::effective(&listed).to_string(), "node").unwrap(), listed, "{keys}");
    }
}

#[test]
fn a_pool_cannot_be_reached_through_another_export() {
    for (exports, finding) in [
        ("{name: p, path: /srv/p, pool: 1GB}, {name: all, path: /srv/}", "overlaps the export `all`"),
        ("{name: p, path: /srv/p, pool: 1GB}, {name: in, path: /srv/p/in}", "overlaps the export `in`"),
        ("{name: p, path: /p/../srv, pool: 1GB}", "must not contain `..`"),
        ("{name: p, path: /p, pool: 1GB, peers: all}", "cannot be set for a pool"),
        ("{name: p, path: /p, pool: 1GB}, {name: q, path: /q, pool: 1GB}", "at most one pool"),
        ("{name: e, path: /e, within: []}", "omit the key"),
        ("{name: e, path: /e, hook: reload}", "absolute path"),
        ("{name: e, path: /e, access: write, hook: /e/bin/reload}", "a peer could replace it"),
        ("{name: e, path: /e, hook: /bin/true, hook_timeout: 2h}", "at most 1h"),
    ] {
        let found = findings(&format!("exports: [{exports}]"));
        assert!(matches!(&found[..], [only] if only.contains(finding)), "{exports}: {found:?}");
    }
    assert_eq!(findings("exports: [{name: p, path: /srv/p, pool: 1GB}, {name: q, path: /srv/pq}]"), [""; 0]);
}

#[test]
fn added_entries_follow_and_never_replace_file_entries() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, format!("peers:\n  - {{name: paris, identity: '{IDENTITY}'}}\n")).unwrap();
    let with = |entries: &[(&str, &str)]| {
        let changes = entries.iter().map(|(key, value)| ((*key).to_owned(), Some((*value).to_owned())));
        let added = Overrides::default().with(&changes.collect());
        load_with(Some(&file), &[Layer { values: &added, name: "o.yaml" }], [])
    };
    let other = format!(r#"{{"identity":"{}"}}"#, IDENTITY.replace('0', "1"));
    let export = r#"{"access":"write","path":"/srv/in","peers":["rome"]}"#;
    let loaded = with(&[("peers.rome", &other), ("exports.in", export), ("peers.paris", &other)]).unwrap();
    let names: Vec<&str> = loaded.config.peers.iter().map(|peer| peer.name.as_str()).collect();
    assert_eq!(names, ["paris", "rome"]);
    assert_eq!(loaded.config.exports[0].peers, ExportPeers::Only(vec!["rome".into()]));
    let place = format!("{}:2", file.display());
    let origins = ["peers.paris", "peers.rome"].map(|key| loaded.origins[key].to_string());
    assert_eq!(origins, [place.as_str(), "o.yaml"]);
    let warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    assert_eq!(
        warnings,
        [format!("o.yaml peers.paris: is ignored: {place} has an entry with the same name")]
    );

    let same = format!("{{identity: '{IDENTITY}'}}");
    for (key, value, finding) in [
        ("peers.rome", "{}", "peers.rome.identity: is missing"),
        ("peers.rome", "rome:9000", "peers.rome: expected the keys of an entry"),
        ("peers.rome", &same, "peers.rome.identity: is also the identity of peers[0] `paris`"),
        ("peers.a/b", &other, "peers.a/b.name: `a/b` is not a valid name"),
        ("peers.", &other, "peers.: unknown key, did you mean `peers`?"),
        ("exports.in", "{path: srv}", "exports.in.path: must be absolute"),
        ("exports.in", "{path: /srv, acess: read}", "exports.in.acess: unknown key, did you mean `access`?"),
        ("exports.in", "{path: /srv, peers: [pari]}", "exports.in.peers: `pari` is not in `peers:`"),
    ] {
        let found = with(&[(key, value)]).unwrap_err().to_string();
        assert!(found.starts_with(&format!("o.yaml {finding}")) && !found.contains('\n'), "{found}");
    }
}

#[test]
fn overrides_rank_between_files_and_environment() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, "enabled: false\ntransport: {max_streams: 300, min_streams: 4}\n").unwrap();
    let changes = [("transport.max_streams", "400"), ("mode", "internet"), ("enabled", "true")];
    let changes = changes.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
    let overrides = Overrides::default().with(&Changes::from(changes));
    let environment = [("DWCP_MODE".to_owned(), "datacenter".to_owned())];
    let layer = |values| [Layer { values, name: "overrides.yaml" }];
    let loaded = load_with(Some(&file), &layer(&overrides), environment).unwrap();
    assert_eq!((loaded.config.transport.max_streams, loaded.config.mode.as_str()), (400, "datacenter"));
    assert!(!loaded.config.enabled, "an override must not switch on what the file switches off");
    assert_eq!(loaded.warnings.len(), 1, "{:?}", loaded.warnings);
    let origin = |key: &str| loaded.origins.get(key).map(ToString::to_string);
    assert_eq!(origin("transport.min_streams"), Some(format!("{}:2", file.display())));
    assert_eq!(origin("transport.max_streams").as_deref(), Some("overrides.yaml"));
    assert_eq!(origin("mode").as_deref(), Some("environment"));
    assert_eq!(origin("compression.level"), None);

    let wrong =
        Overrides::default().with(&Changes::from([("transport.max_streams".into(), Some("2".into()))]));
    let findings = load_with(Some(&file), &layer(&wrong), []).unwrap_err().to_string();
    assert!(findings.contains("transport.min_streams: is 4, above transport.max_streams (2)"), "{findings}");
    // The error is attributed to the defaults, not to the environment.
    let findings = load_with(None, &layer(&wrong), []).unwrap_err().to_string();
    assert!(findings.contains("defaults transport.min_streams: is 16, above"), "{findings}");
}

#[test]
fn other_dialects_are_read_with_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, "hde: {level: 9}\ntransport: {pacing_enabled: false}\nhde.algorithm: lz4\n")
        .unwrap();
    let loaded = load(Some(&file), []).unwrap();
    assert_eq!((loaded.config.compression.level.0, loaded.config.transport.enable_pacing), (9, false));
    assert_eq!(loaded.config.compression.algorithm.as_str(), "lz4");
    let warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    assert!(warnings[0].ends_with("config.yaml:1:1 hde: is an alias of `compression`"), "{warnings:?}");
}

/// Seeded mutations of real configurations. The loader must accept each or report bounded errors. `DWCP_FUZZ_ROUNDS`
/// sets the number of rounds.
#[test]
fn mutated_files_are_refused_or_read_but_never_break_the_loader() {
    let sample = std::fs::read_to_string(repository().join("configs/dwcp.yaml")).unwrap();
    let dense = format!(
        "dwcp: {{peers: [{{name: a, identity: '{IDENTITY}'}}], recovery: {{backoff: [1s]}}, hde: {{level: 3}}}}"
    );
    let rounds =
        std::env::var("DWCP_FUZZ_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(1000_u64);
    let mut read = 0;
    for seed in 0..rounds {
        let source = if seed % 2 == 0 { &sample } else { &dense };
        let text = mutate(source.as_bytes(), seed + 1);
        let text = String::from_utf8_lossy(&text);
        match parse(&text, "f.yaml") {
            Ok(_) => read += 1,
            Err(findings) => {
                assert!((1..=200).contains(&findings.0.len()), "seed {seed}");
                let longest = findings.0.iter().map(|finding| finding.message.len()).max().unwrap();
                assert!(longest < 2000, "seed {seed}: a message of {longest} bytes");
            }
        }
        // Parsed as overrides, the same text must round-trip or be refused.
        if let Ok(overrides) = Overrides::parse(&text, "o.yaml") {
            assert_eq!(Overrides::parse(&overrides.text(), "o.yaml"), Ok(overrides), "seed {seed}");
        }
    }
    assert!(
        read > 0 && read < rounds,
        "{read} of {rounds} were valid: the mutations are too weak or too strong"
    );
}

/// Applies a few edits: flips bits, deletes or duplicates runs, inserts YAML syntax, or truncates.
fn mutate(source: &[u8], seed: u64) -> Vec<u8> {
    let mut random = SplitMix64::seed_from_u64(seed);
    let mut next = |bound: usize| (random.next_u64() % bound.max(1) as u64) as usize;
    let words = [
        "&a ",
        "*a",
        "!!int ",
        "? ",
        "- ",
        "{",
        "}",
        "[",
        "]",
        "\u{0}",
        "\t",
        "|\n",
        "'",
        "\"",
        "---\n",
        "9999999999999999999",
        "-1",
        "1e400",
        ": ",
    ];
    let mut text = source.to_vec();
    for _ in 0..=next(4) {
        let at = next(text.len());
        let end = (at + next(40)).min(text.len());
        match next(5) {
            0 => text[at] ^= 1 << next(8),
            1 => drop(text.drain(at..end)),
            2 => {
                let run = text[at..end].to_vec();
                let to = next(text.len());
                text.splice(to..to, run);
            }
            3 => drop(text.splice(at..at, words[next(words.len())].bytes())),
            _ => text.truncate(at.max(1)),
        }
        if text.is_empty() {
            text.push(b'a');
        }
    }
    text
}

#[test]
fn every_key_can_be_explained() {
    for key in dwcp_config::KEYS {
        let text = dwcp_config::explain(key.name).unwrap().to_string();
        assert!(text.starts_with(key.name) && text.contains("default: "), "{text}");
    }
    assert!(dwcp_config::explain("hde.level").unwrap().to_string().starts_with("compression.level\n"));
    assert_eq!(dwcp_config::explain("colour"), None);
    let kind = |name| dwcp_config::explain(name).unwrap().kind;
    assert_eq!(kind("transport.max_streams"), "number, from 1 to 1024");
    assert_eq!(kind("transport.pacing_rate"), "rate, 0 or from 64kbps to 10000Gbps");
}

#[test]
fn json_values_convert_to_canonical_text() {
    let changes = [("transport.pacing_rate", "200Mbps"), ("transport.stream_scaling_factor", "2")];
    let changes = changes.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
    let overrides = Overrides::default().with(&Changes::from(changes));
    let config = load_with(None, &[Layer { values: &overrides, name: "o.yaml" }], []).unwrap().config;
    let values = dwcp_config::effective(&config);
    assert_eq!(values["transport.pacing_rate"], 200_000_000);
    for key in dwcp_config::KEYS.iter().filter(|key| !values[key.name].is_array()) {
        assert_eq!(dwcp_config::text_of(key.name, &values[key.name]), key.text(&config), "{}", key.name);
    }
    assert_eq!(dwcp_config::text_of("of.a.later.version", &7.into()), "7");
}

#[test]
fn the_command_line_wins_over_the_variable() {
    let variable = Some(PathBuf::from("/b"));
    assert_eq!(locate(Some(Path::new("/a")), variable.clone()), Some("/a".into()));
    assert_eq!(locate(None, variable), Some("/b".into()));
}

#[test]
fn the_shipped_sample_matches_the_defaults() {
    let sample = repository().join("configs/dwcp.yaml");
    let loaded = load(Some(&sample), []).unwrap_or_else(|findings| panic!("{findings}"));
    assert_eq!(loaded.config, Config::default());
    let text = std::fs::read_to_string(sample).unwrap();
    for key in dwcp_config::KEYS {
        let leaf = key.name.rsplit('.').next().unwrap();
        assert!(text.contains(&format!("{leaf}:")), "the sample does not mention {}", key.name);
    }
}

#[test]
fn the_examples_of_the_shipped_sample_only_need_their_comment_signs_removed() {
    let sample = std::fs::read_to_string(repository().join("configs/dwcp.yaml")).unwrap();
    // A comment is either commented-out YAML or, after exactly one space, prose.
    let is_yaml = |text: &&str| !text.starts_with(' ') || text.starts_with("  ");
    let lines = sample.lines().map(|line| line.strip_prefix('#').filter(is_yaml).unwrap_or(line));
    let lines = lines.map(|line| match line.split_once("sha256:<") {
        Some((key, _)) => format!("{key}{IDENTITY}\n"),
        None => format!("{line}\n"),
    });
    let config = parse(&lines.collect::<String>(), "f.yaml").unwrap();
    assert_eq!((config.peers.len(), config.exports.len()), (1, 1));
    // The effective configuration that a node reports is itself a valid configuration.
    assert_eq!(parse(&dwcp_config::effective(&config).to_string(), "node").unwrap(), config);
}

#[test]
fn the_reference_page_is_current() {
    let page = repository().join("docs/configuration.md");
    if std::env::var_os("DWCP_BLESS").is_some() {
        std::fs::write(&page, reference()).unwrap();
    }
    let found = std::fs::read_to_string(page).unwrap();
    assert!(
        found == reference(),
        "docs/configuration.md is out of date: DWCP_BLESS=1 cargo test -p dwcp-config reference"
    );
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}
