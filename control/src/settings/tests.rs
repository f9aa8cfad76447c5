//! Tests of loading, changing and storing the configuration.
use std::os::unix::fs::PermissionsExt;

use super::*;

fn sources(directory: &tempfile::TempDir) -> Sources {
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, "transport: {max_streams: 300}\n").unwrap();
    Sources::new(Some(file), directory.path())
}

fn change(key: &str, value: Option<&str>) -> Changes {
    Changes::from([(key.to_owned(), value.map(str::to_owned))])
}

#[test]
fn valid_changes_persist_and_invalid_ones_change_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let sources = sources(&directory);
    let first = load(&sources).unwrap();
    let second = set(&sources, &change("transport.max_streams", Some("400")), Persist::Yes).unwrap();
    assert_eq!(load(&sources).unwrap().config.transport.max_streams, 400);
    assert_ne!(first.hash, second.hash);
    let overrides = sources.overrides.as_ref().unwrap();
    assert_eq!(std::fs::metadata(overrides).unwrap().permissions().mode() & 0o777, 0o600);
    let text = std::fs::read_to_string(overrides).unwrap();
    for (key, value) in [("transport.max_streams", "2"), ("transport.max_strems", "500"), ("mode", "x")] {
        let wrong = set(&sources, &change(key, Some(value)), Persist::Yes);
        assert!(matches!(wrong, Err(SetError::Invalid(_))), "{key}");
    }
    let unknown = set(&sources, &change("transport.max_strems", None), Persist::Yes).unwrap_err().to_string();
    assert!(unknown.contains("did you mean `transport.max_streams`?"), "{unknown}");
    set(&sources, &change("mode", Some("internet")), Persist::No).unwrap();
    assert_eq!(std::fs::read_to_string(sources.overrides.as_ref().unwrap()).unwrap(), text);
    let third = set(&sources, &change("transport.max_streams", None), Persist::Yes).unwrap();
    assert_eq!((third.config.transport.max_streams, third.hash), (300, first.hash));
}

#[test]
fn list_entries_persist_and_are_unset_as_a_whole() {
    let directory = tempfile::tempdir().unwrap();
    let sources = sources(&directory);
    let (export, identity) = ("{path: /srv/in, peers: [rome]}", dwcp_config::Identity([1; 32]));
    let changes = Changes::from([
        ("peers.rome".to_owned(), Some(format!("{{identity: '{identity}'}}"))),
        ("exports.in".to_owned(), Some(export.to_owned())),
    ]);
    set(&sources, &changes, Persist::Yes).unwrap();
    let config = load(&sources).unwrap().config;
    assert_eq!((config.peers.len(), config.exports.len()), (1, 1));
    let refused = set(&sources, &change("peers.rome", None), Persist::Yes).unwrap_err().to_string();
    assert!(refused.contains("exports.in.peers: `rome` is not in `peers:`"), "{refused}");
    let long = change("exports.out", Some(&format!("{{path: /srv/out}}{}", " ".repeat(1 << 20))));
    assert!(matches!(set(&sources, &long, Persist::Yes), Err(SetError::Unwritable { .. })));

    std::fs::write(sources.overrides.as_ref().unwrap(), format!("exports.in: '{export}'\n")).unwrap();
    let explanation = load(&sources).unwrap_err().to_string();
    assert!(explanation.ends_with("or `dwcp config unset exports.in`"), "{explanation}");
    set(&sources, &change("exports.in", None), Persist::Yes).unwrap();
    assert!(load(&sources).unwrap().config.exports.is_empty());
}

#[test]
fn cluster_settings_do_not_reach_local_keys() {
    let directory = tempfile::tempdir().unwrap();
    let sources = sources(&directory);
    let current = load(&sources).unwrap();
    let refused = validate_cluster_settings(&sources, &current, "fleet.forward", Some("false")).unwrap_err();
    assert!(refused.to_string().contains("per-node setting"), "{refused}");

    let cached = "fleet.forward: 'false'\nexports.all: '{path: /, members: all}'\nmode: internet\n";
    std::fs::write(sources.common.as_ref().unwrap(), cached).unwrap();
    let config = load(&sources).unwrap().config;
    assert!(config.fleet.forward && config.exports.is_empty());
    assert_eq!(config.mode, dwcp_config::Mode::Internet);
}

#[test]
fn last_good_configuration_replaces_invalid_files() {
    let directory = tempfile::tempdir().unwrap();
    let sources = sources(&directory);
    let wrong = |sources: &Sources| {
        std::fs::write(sources.file.as_ref().unwrap(), "transport: {max_strems: 300}\n").unwrap();
        load(sources).unwrap_err()
    };
    let first = load(&sources).unwrap();
    assert!(load_last_good(&sources, wrong(&sources)).is_none(), "nothing was used yet");
    save_last_good(&sources, &first.config);
    let instead = load_last_good(&sources, wrong(&sources)).unwrap();
    assert_eq!(instead.config, first.config);
    assert_eq!((&instead.source, instead.origins["mode"].as_str()), (&sources.file, LAST_GOOD));
    assert!(instead.load_error.unwrap().to_string().contains("config.yaml:1:13 transport.max_strems"));
}

#[test]
fn hint_survives_truncation() {
    let finding = |key: &str| {
        let (file, message) = ("/etc/dwcp/config.yaml".into(), "unknown key ".repeat(20));
        Diagnostic { file, at: None, key: key.into(), message }
    };
    let explanation = explain(&Diagnostics(vec![finding("transport.max_strems"), finding("mod")]));
    let (beginning, _) = explanation.split_at(160);
    for part in ["2 errors", "`dwcp config reload`", "/etc/dwcp/config.yaml transport.max_strems"] {
        assert!(beginning.contains(part), "{beginning}");
    }
}

#[test]
fn keys_from_a_newer_version_do_not_prevent_startup() {
    let directory = tempfile::tempdir().unwrap();
    let sources = sources(&directory);
    let export = |name: &str| dwcp_config::Export {
        name: name.into(),
        path: directory.path().join(name),
        ..dwcp_config::Export::default()
    };
    let config = Config { exports: vec![export("in"), export("out")], ..Config::default() };
    save_last_good(&sources, &config);
    let last_good = sources.last_good.as_ref().unwrap();
    let text = std::fs::read_to_string(last_good).unwrap();
    std::fs::write(last_good, format!("{text}    only_on: sundays\nwarp:\n  factor: 9\n")).unwrap();

    std::fs::write(sources.overrides.as_ref().unwrap(), "warp.factor: 9\n").unwrap();
    let diagnostics = load(&sources).unwrap_err();
    let explanation = diagnostics.to_string();
    assert!(explanation.contains("overrides.yaml warp.factor: unknown key"), "{explanation}");
    assert!(
        explanation.contains("delete its line there, or `dwcp config unset warp.factor`"),
        "{explanation}"
    );
    let instead = load_last_good(&sources, diagnostics).unwrap();
    let names: Vec<_> = instead.config.exports.iter().map(|export| export.name.as_str()).collect();
    assert_eq!(names, ["in"], "an unknown key may have restricted the other export");
    assert_eq!(instead.warnings.len(), 2, "{:?}", instead.warnings);
}

#[test]
fn write_error_names_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let sources = Sources::new(None, &directory.path().join("gone"));
    let error = set(&sources, &change("mode", Some("internet")), Persist::Yes).unwrap_err();
    assert!(error.to_string().contains("gone/overrides.yaml cannot be written"), "{error}");
    let nowhere = set(&Sources::default(), &change("mode", Some("internet")), Persist::Yes);
    assert!(matches!(nowhere, Err(SetError::NoStateDirectory)));
}

#[test]
fn cluster_settings_take_precedence_and_never_prevent_startup() {
    let directory = tempfile::tempdir().unwrap();
    let sources = sources(&directory);
    let first = load(&sources).unwrap();
    let common = Overrides::default().with(&change("transport.max_streams", Some("500")));
    save_cluster_settings(&sources, &common).unwrap();
    let second = load(&sources).unwrap();
    assert_eq!((second.config.transport.max_streams, &second.common), (500, &common));
    assert_eq!(second.origins["transport.max_streams"], "cluster");
    let own = set(&sources, &change("transport.max_streams", Some("400")), Persist::No).unwrap();
    assert_eq!(own.config.transport.max_streams, 500);
    assert!(own.warnings.iter().any(|warning| warning.contains("--cluster")), "{:?}", own.warnings);

    for (key, value) in [
        ("transport.max_streams", "2"),
        ("transport.streems", "1"),
        ("api.listen", "127.0.0.1:1"),
        ("tls.ca_file", "/ca.crt"),
        ("exports.all", "{path: /}"),
    ] {
        assert!(validate_cluster_settings(&sources, &first, key, Some(value)).is_err(), "{key}");
        save_cluster_settings(&sources, &Overrides::default().with(&change(key, Some(value)))).unwrap();
    }
    // A setting that was valid on the node that set it may be invalid with another version or other files.
    save_cluster_settings(&sources, &Overrides::default().with(&change("transport.max_streams", Some("2"))))
        .unwrap();
    let third = load(&sources).unwrap();
    assert_eq!(third.config.transport.max_streams, 300);
    assert!(third.warnings[0].contains("are ignored"), "{:?}", third.warnings);
    std::fs::write(sources.common.as_ref().unwrap(), "- damaged").unwrap();
    assert_eq!(load(&sources).unwrap().config.transport.max_streams, 300);
}

/// A member of another version may have stored any key, under any alias.
#[test]
fn cluster_settings_and_rollouts_reach_only_shareable_keys() {
    let directory = tempfile::tempdir().unwrap();
    let sources = sources(&directory);
    let own = load(&sources).unwrap();
    for (key, value) in [
        ("security.loopback_role", "admin"),
        ("tls.enabled", "false"),
        ("authentication.allowed_subjects", "admin:CN=*"),
        ("tunnels.allow", "*:*:*"),
        ("monitoring.tracing_endpoint", "http://collector.example/"),
        ("state.postgres_password_file", "/secret"),
        ("state.keep_transfers", "1m"),
        ("state.keep_audit", "1m"),
        ("guard.mode", "force"),
        ("enabled", "false"),
        ("exports.all", "{path: /}"),
    ] {
        assert!(validate_cluster_settings(&sources, &own, key, Some(value)).is_err(), "{key}");
        assert!(
            validate_rollout(&sources, &own, &Overrides::default().with(&change(key, Some(value)))).is_err()
        );
        let stored = format!("{key}: '{value}'\ncompression.level: '7'\n");
        for file in [&sources.common, &sources.rollout] {
            std::fs::write(file.as_ref().unwrap(), &stored).unwrap();
        }
        let loaded = load(&sources).unwrap();
        let changed = loaded.change_from(&own, Persist::No, Vec::new()).changes;
        assert_eq!(Vec::from_iter(changed.iter().map(|change| &change.key)), ["compression.level"], "{key}");
        assert!(loaded.warnings.iter().any(|warning| warning.contains(&format!("unset --cluster {key}"))));
    }
}

#[test]
fn change_report_lists_keys_that_apply_immediately() {
    let directory = tempfile::tempdir().unwrap();
    let sources = sources(&directory);
    let before = load(&sources).unwrap();
    let changes = Changes::from([
        ("mode".to_owned(), Some("internet".to_owned())),
        ("api.listen".to_owned(), Some(":1".to_owned())),
    ]);
    let after = set(&sources, &changes, Persist::No).unwrap();
    let change = after.change_from(&before, Persist::No, Vec::new());
    assert_eq!(change.applied, ["mode"]);
    let mode = change.changes.iter().find(|change| change.key == "mode").unwrap();
    assert_eq!((mode.from.as_str(), mode.to.as_str()), ("hybrid", "internet"));
}
