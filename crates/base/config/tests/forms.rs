//! Values, keys and files as people and other programs write them. Each form has its usual meaning, or is refused with
//! the cause.
use std::time::Duration;

use dwcp_config::{Changes, Config, KEYS, Layer, LocalClock, Overrides, load, load_with, parse};

fn text(config: &Config, name: &str) -> String {
    KEYS.iter().find(|key| key.name == name).unwrap().text(config)
}

/// The value's canonical text or the error, from a file, an override and an environment variable.
fn read_everywhere(name: &str, value: &str) -> [Result<String, String>; 3] {
    let values = Overrides::default().with(&Changes::from([(name.to_owned(), Some(value.to_owned()))]));
    let variable = format!("DWCP__{}", name.to_uppercase().replace('.', "__"));
    let results = [
        parse(&format!("{name}: {value}\n"), "f.yaml"),
        load_with(None, &[Layer { values: &values, name: "set" }], []).map(|loaded| loaded.config),
        load(None, [(variable, value.to_owned())]).map(|loaded| loaded.config),
    ];
    results.map(|result| result.map(|config| text(&config, name)).map_err(|errors| errors.to_string()))
}

fn error(text: &str) -> String {
    parse(text, "f.yaml").unwrap_err().to_string()
}

#[test]
fn usual_forms_have_their_usual_meaning_in_every_layer() {
    let forms: &[(&str, &[&str], &str)] = &[
        ("sync.enabled", &["Yes", "ON", "True", "y", "1", "enabled", "'true'", " true "], "true"),
        ("compression.enabled", &["No", "off", "FALSE", "0", "disabled"], "false"),
        ("transport.max_streams", &["1_000", "1e3", "1.0e+03", "1000.0", "0x3e8", "+1000"], "1000"),
        ("transport.tcp_streams", &["auto", "off", "unlimited"], "0"),
        ("rollout.v3_percentage", &["25%", "25 %"], "25"),
        (
            "transport.pacing_rate",
            &["2G", "2g", "2Gbit", "2 GBit/s", "2gbps", "2Gb/s", "2Gb", "2e9"],
            "2Gbps",
        ),
        ("transport.pacing_rate", &["250MB/s", "250MBps", "250MB", "250 Mbytes/sec", "0.002Tbps"], "2Gbps"),
        ("transport.pacing_rate", &["1MiB/s", "1MiB", "8Mibit/s", "1024KiB/s"], "8388608"),
        ("transport.pacing_rate", &["none", "Off", "false"], "0"),
        (
            "compression.baseline_store_size",
            &["3G", "3g", "3Gi", "3 gib", "3072M", "3.221225472e+09"],
            "3GiB",
        ),
        ("compression.baseline_store_size", &["7mb", "7MB", "7000kb", "7000000 bytes"], "7000000"),
        ("state.keep_transfers", &["90min", "1h 30m", "1H30M", "1.5 hours", "1 hr 1800 sec"], "1h30m"),
        ("state.keep_transfers", &["1w", "7 Days", "1 week"], "168h"),
        ("recovery.backoff", &["[1 s, 2min]", "1sec, 2m"], "1s,2m"),
        ("monitoring.log_level", &["WARN", "Warning"], "warn"),
        ("consensus.algorithm", &["T-PBFT", "t_pbft"], "tpbft"),
        ("compression.algorithm", &["ZSTD_MAX"], "zstd-max"),
        ("compression.algorithm", &["off", "false"], "none"),
        ("compression.level", &["Max"], "19"),
        ("dataplane.backend", &["io-uring"], "io_uring"),
        ("dataplane.cores", &["[2, 3]", "2 - 3"], "2,3"),
        ("environment", &["PROD"], "production"),
        ("guard.mode", &["yes", "True"], "on"),
        ("security.tls.min_version", &["TLSv1.3", "tls1_3"], "1.3"),
        ("security.authentication.mechanism", &["[JWT, api-key]"], "jwt,api_key"),
        ("classes.bulk.match", &["TCP/5001"], "tcp/5001"),
        ("api.listen", &["8081", ":8081"], "0.0.0.0:8081"),
        ("api.listen", &["localhost", "LocalHost:8080", "127.0.0.1"], "127.0.0.1:8080"),
        ("consensus.listen", &["::1", "'[::1]'"], "[::1]:6000"),
        ("selector.listen", &["5001"], "127.0.0.1:5001"),
        ("consensus.address", &["oslo.example"], "oslo.example:6000"),
        ("fleet.data_address", &["2001:db8::7"], "[2001:db8::7]:9000"),
        ("node.name", &[""], ""),
        ("transport.bandwidth_limit", &["", "unlimited", "0Mbps"], ""),
        (
            "transport.bandwidth_limit",
            &["Friday-9:00, 5 Mbit sun@10:00,OFF"],
            "fri@09:00,5Mbps sun@10:00,off",
        ),
    ];
    for (name, values, expected) in forms {
        for value in *values {
            for result in read_everywhere(name, value) {
                assert_eq!(result.as_deref(), Ok(*expected), "{name}: {value}");
            }
        }
    }
}

#[test]
fn every_boolean_and_word_key_ignores_case() {
    let defaults = Config::default();
    let mut checked = 0;
    for key in KEYS {
        let (kind, default) = (dwcp_config::explain(key.name).unwrap().kind, key.text(&defaults));
        if kind == "true or false" || kind.split(" | ").any(|word| word == default) {
            let config = parse(&format!("{}: {}\n", key.name, default.to_uppercase()), "f.yaml");
            assert_eq!(text(&config.expect(key.name), key.name), default, "{}", key.name);
            checked += 1;
        }
    }
    assert!(checked > 40, "{checked}");
}

#[test]
fn ambiguous_forms_are_refused_with_the_cause() {
    for (name, value, cause) in [
        ("transport.pacing_rate", "10mb/s", "write 10Mbit/s or 10MB/s"),
        ("transport.pacing_rate", "10MBPS", "bits or bytes"),
        ("transport.bandwidth_limit", "10Mi", "write 10Mibit/s or 10MiB/s"),
        ("transport.bandwidth_limit", "2000", "rsync's 2000 is written 2000KiB/s"),
        ("transport.bandwidth_limit", "50k", "rsync's 50k is written 50KiB/s"),
        ("transport.pacing_rate", "1,5Gbps", "a comma is ambiguous"),
        ("transport.max_streams", "1,000", "a comma is ambiguous"),
        ("transport.max_streams", "1.000", "whole number"),
        ("transport.read_timeout", "45", "needs a unit"),
        ("state.keep_transfers", "3M", "may mean months"),
        ("compression.baseline_store_size", "unlimited", "expected a size"),
        ("compression.baseline_store_size", "8Gbit", "expected a size"),
        ("dataplane.hugepages", "true", "auto, never"),
        ("api.listen", "oslo.example:8080", "host names are not resolved"),
        ("fleet.data_address", "2001:db8::7:9000", "[2001:db8::1]:9000"),
        ("fleet.data_address", "9000", "expected host:port"),
    ] {
        for result in read_everywhere(name, value) {
            assert!(result.as_ref().is_err_and(|error| error.contains(cause)), "{name}: {value}: {result:?}");
        }
    }
}

#[test]
fn an_override_is_stored_as_it_was_typed() {
    let changes = Changes::from([("hde.enabled".to_owned(), Some("no".to_owned()))]);
    let stored = Overrides::parse(&Overrides::default().with(&changes).text(), "overrides.yaml").unwrap();
    assert_eq!(Vec::from_iter(stored.iter()), [("compression.enabled", "no")]);
}

#[test]
fn an_empty_variable_is_ignored() {
    let loaded = load(None, [("DWCP_LOG_LEVEL".to_owned(), String::new())]).unwrap();
    assert!(!loaded.origins.contains_key("monitoring.log_level"));
}

#[test]
fn peers_and_exports_take_the_forms_of_other_tools() {
    let (digits, colons) = ("c4".repeat(32), ["C4"; 32].join(":"));
    for identity in [&digits, &colons, &format!("SHA256:{digits}"), &format!("sha256 Fingerprint={colons}")] {
        let file = format!(
            "peers:\n- {{name: a, address: a.example, identity: '{identity}'}}\n\
             exports:\n- {{name: x, path: /x, access: RW}}\n- {{name: y, path: /y, access: write-only}}\n"
        );
        let config = parse(&file, "f.yaml").unwrap();
        assert_eq!(config.peers[0].identity.to_string(), format!("sha256:{digits}"));
        assert_eq!(config.peers[0].address, "a.example:9000");
        let access: Vec<_> = config.exports.iter().map(|export| export.access.as_str()).collect();
        assert_eq!(access, ["read-write", "write"]);
    }
    let peer = |identity: &str| error(&format!("peers: [{{name: a, identity: '{identity}'}}]"));
    assert!(peer(&format!("SHA1 Fingerprint={}", ["C4"; 20].join(":"))).contains("not a SHA-1"));
    assert!(peer(&format!("SHA256:{}", "z".repeat(43))).contains("SSH key"));
    // A forgotten value must not grant access or create a nameless entry.
    for key in ["peers", "within", "access"] {
        assert!(error(&format!("exports:\n- name: x\n  path: /x\n  {key}:\n")).contains(key));
    }
    assert!(error("exports:\n- name:\n  path: /x\n").contains("name: is missing"));
}

#[test]
fn aliases_and_merge_keys_are_expanded() {
    let file = "\
x-wait: &wait 45s
open: &open {access: read-write, privileged: yes}
x-closed: &closed {access: read, path: /shared}
dwcp:
  transport: {connect_timeout: *wait}
  exports:
    - {name: a, <<: [*closed, *open]}
    - {path: /b, <<: *open, name: b, privileged: no}
---
";
    let loaded = dwcp_config::parse_with_warnings(file, "f.yaml").unwrap();
    assert_eq!(loaded.config.transport.connect_timeout, Duration::from_secs(45));
    let exports = loaded.config.exports.iter();
    let exports: Vec<_> =
        exports.map(|it| (it.path.to_str().unwrap(), it.access.as_str(), it.privileged)).collect();
    assert_eq!(exports, [("/shared", "read", true), ("/b", "read-write", false)]);
    assert_eq!(loaded.warnings.iter().map(|warning| &warning.key).collect::<Vec<_>>(), ["open"]);
    assert!(error("transprt: &t {max_streams: 8}").contains("did you mean `transport`"));
    assert!(parse("monitoring_eu: &m {log_level: warn}", "f.yaml").is_ok());
    assert!(error("transport: {<<: 5}").contains("needs the alias of a section"));
}

#[test]
fn the_expansion_of_aliases_is_bounded() {
    let level = |n: usize| format!("x-{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 9].join(", "));
    let wide = format!("x-0: &a0 a\n{}", (1..10).map(level).collect::<String>());
    assert!(error(&wide).contains("more than 20000 values, counting those that aliases repeat"));
    let deep: String = (1..20).map(|n| format!("x-{n}: &a{n} [*a{}]\n", n - 1)).collect();
    assert!(error(&format!("x-0: &a0 a\n{deep}")).contains("deeper than 12"));
    let long = format!("x-0: &a0 {}\n{}{}", "a".repeat(100_000), level(1), level(2));
    assert!(error(&long).contains("aliases repeat more than 1048576 bytes"));
    assert!(error("x-a: &a [*a]").contains("a value that contains it"));
}

#[test]
fn files_may_be_utf16_or_have_latin1_comments() {
    let directory = tempfile::tempdir().unwrap();
    let read = |name: &str, bytes: &[u8]| {
        let file = directory.path().join(name);
        std::fs::write(&file, bytes).unwrap();
        load(Some(&file), []).map(|loaded| loaded.config).map_err(|errors| errors.to_string())
    };
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let text = "\u{feff}# A comment\r\nnode: {name: Tromsø}\r\n";
        let bytes: Vec<u8> = text.encode_utf16().flat_map(unit).collect();
        assert_eq!(read("f.yaml", &bytes).unwrap().node_name, "Tromsø");
        let without_mark = read("f.yaml", &bytes[2..]).unwrap_err();
        assert!(without_mark.contains("has null bytes: save it as UTF-8"), "{without_mark}");
    }
    assert_eq!(read("f.yaml", b"node: {name: a} # Troms\xf8\n").unwrap().node_name, "a");
    let message = read("f.yaml", b"# Troms\xf8\nnode: {name: Troms\xf8}\n").unwrap_err();
    assert!(message.contains("f.yaml:2:14: this text is not UTF-8"), "{message}");
    assert_eq!(read("dwcp.yaml", b"---\n---\ndwcp:\n"), Ok(Config::default()));
    assert_eq!(read("dwcp.dev.yaml", b"").unwrap().environment.as_str(), "production");
}

#[test]
fn leftovers_of_pasting_are_named() {
    for (file, cause) in [
        ("```yaml\nmode: internet\n```\n", "line 1 has a Markdown code fence"),
        ("mode:\u{a0}internet\nenabled: true\n", "line 1 has a no-break or other special space (U+00A0)"),
        ("# “quoted”\nmode: “internet”\n", "line 2 has a typographic quotation mark"),
        ("{\n// a note\n\"mode\": \"internet\"}", "line 2 has a comment"),
        ("node: {name: \"a\\nb\"}", "found `a\\nb`"),
    ] {
        assert!(error(file).contains(cause), "{}", error(file));
    }
}

#[test]
fn suggestions_for_keys_are_related_to_the_input() {
    for (typed, expected) in [
        ("transport.maxStreams", &["transport.max_streams"][..]),
        ("trasnport.max-streams", &["transport.max_streams"]),
        ("transport_max_streams", &["transport.max_streams"]),
        ("max_streams", &["transport.max_streams"]),
        ("transport.bandwith_limit", &["transport.bandwidth_limit"]),
        ("guard.foo", &[]),
        ("api.enabled", &[]),
        ("compression.speed", &[]),
    ] {
        assert_eq!(dwcp_config::similar_keys("", typed), expected, "{typed}");
    }
}

#[test]
fn a_past_time_is_its_last_occurrence() {
    // Saturday 2026-03-28 22:00.
    let clock = LocalClock::utc(1_774_735_200_000);
    for (text, hours) in [
        ("1w", 168),
        ("3 hours ago", 3),
        ("2026-03-27", 46),
        ("yesterday 20:00", 26),
        ("23:00", 23),
        ("Fri", 46),
    ] {
        assert_eq!(clock.parse_since(text), Ok(Duration::from_secs(hours * 3600)), "{text}");
    }
    assert!(clock.parse_since("tomorrow").unwrap_err().contains("not in the past"));
    assert!(clock.parse_since("2").unwrap_err().contains("needs a unit"));
}
