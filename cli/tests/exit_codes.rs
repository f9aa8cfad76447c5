//! Tests the exit codes that scripts rely on, using realistic daemon responses.
use std::os::unix::net::UnixListener;

use crate::support::{Daemon, Ran, Request, answer, dwcp, fixture, run};

#[test]
fn usage_is_2() {
    for arguments in [
        &["statsu"][..],
        &["send", "a"],
        &["send", "a", "b"],
        &["send", "a", "[::1]:/b"],
        &["fetch", "a:b", "c:d", "/e"],
        &["transfers", "show", "seven"],
        &["transfers", "--state", "done", "show", "7"],
        &["--addr", "https://node", "status"],
    ] {
        let ran = run(arguments);
        assert_eq!(ran.code, 2, "{arguments:?} {}", ran.stderr);
        assert_eq!(ran.stdout, "");
    }
    assert!(run(&["statsu"]).stderr.contains("some similar subcommands exist: 'status', 'stats'"));
}

#[test]
fn an_unreachable_daemon_is_3() {
    for arguments in
        [&["stats"][..], &["status"], &["peers"], &["send", "a", "b:c"], &["transfers", "follow", "7"]]
    {
        // Empty variables are treated as unset.
        let empty = [("DWCP_TRUST", ""), ("DWCP_CREDENTIALS", "")];
        let ran = Ran::of(dwcp(arguments).env("DWCP_SOCKET", "/nonexistent/control.sock").envs(empty));
        assert_eq!(ran.code, 3, "{arguments:?} {}", ran.stderr);
        assert!(ran.stderr.contains("/nonexistent/control.sock"), "{}", ran.stderr);
    }
}

/// With --json, stdout carries only results.
#[test]
fn errors_are_json_with_the_json_flag() {
    let nobody = Ran::of(dwcp(&["--json", "stats"]).env("DWCP_SOCKET", "/nonexistent/control.sock"));
    for (ran, code, message, hint) in [
        (nobody, 3, "/nonexistent/control.sock", "dwcp doctor"),
        (run(&["statsu", "--json"]), 2, "unrecognized subcommand 'statsu'", "'status'"),
        (run(&["--json", "cluster"]), 2, "subcommand", "Usage: "),
    ] {
        assert_eq!((ran.code, ran.stdout.as_str()), (code, ""), "{}", ran.stderr);
        let document: serde_json::Value = serde_json::from_str(&ran.stderr).unwrap();
        assert_eq!((&document["schema"], &document["code"]), (&"dwcp.error/1".into(), &code.into()));
        assert!(document["message"].as_str().unwrap().contains(message), "{document}");
        assert!(document["hint"].as_str().unwrap().contains(hint), "{document}");
    }
    assert!(run(&["--json", "--help"]).stdout.contains("Usage: "));
}

#[test]
fn silence_is_4_and_for_status_3() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("control.sock");
    // Bound but never accepted: the connection succeeds, and no response comes.
    let _listener = UnixListener::bind(&socket).unwrap();
    for (command, code) in [("stats", 4), ("status", 3)] {
        let ran = Ran::of(dwcp(&["--timeout", "50ms", command]).env("DWCP_SOCKET", &socket));
        assert_eq!(ran.code, code, "{}", ran.stderr);
    }
    let ran = Ran::of(dwcp(&["--timeout", "50ms", "send", "a", "b:c"]).env("DWCP_SOCKET", &socket));
    assert_eq!(ran.code, 4, "{}", ran.stderr);
    assert!(ran.stderr.contains("may have been created"), "{}", ran.stderr);
}

/// A daemon that refuses everything.
fn refusing(status: &'static str, problem: &'static str) -> Daemon {
    Daemon::start(move |_: &Request, stream| answer(stream, status, problem))
}

#[test]
fn refusals_have_the_code_of_their_reason() {
    for (status, problem, code, part) in [
        (
            "404 Not Found",
            r#"{"type":"urn:dwcp:problem:unknown-peer","title":"Unknown peer","status":404,"detail":"no peer is named 'berlim'","nearest":"berlin"}"#,
            2,
            "did you mean 'berlin'?",
        ),
        ("422 Unprocessable Content", r#"{"status":422,"detail":"too many sources"}"#, 2, "too many sources"),
        ("409 Conflict", r#"{"status":409,"detail":"it has ended"}"#, 5, "it has ended"),
        (
            "503 Service Unavailable",
            r#"{"type":"urn:dwcp:problem:refused","status":503,"title":"draining"}"#,
            5,
            "draining",
        ),
        (
            "507 Insufficient Storage",
            r#"{"type":"urn:dwcp:problem:refused","status":507,"detail":"the job store did not take it"}"#,
            5,
            "did not take it",
        ),
        ("403 Forbidden", r#"{"status":403,"detail":"read only"}"#, 7, "read only"),
        ("504 Gateway Timeout", r#"{"status":504,"detail":"busy"}"#, 4, "busy"),
        ("500 Internal Server Error", r#"{"status":500,"detail":"store is full"}"#, 1, "store is full"),
        ("418 I'm a teapot", "short and stout", 1, "unexpected status 418"),
    ] {
        let ran = refusing(status, problem).run(&["send", "a", "berlim:c"]);
        assert_eq!(ran.code, code, "{}", ran.stderr);
        assert!(ran.stderr.contains(part), "{}", ran.stderr);
        assert_eq!(ran.stdout, "");
    }
}

/// The daemon is reachable, so its error is more useful than a missing version.
#[test]
fn version_shows_the_daemons_error() {
    let ran = refusing("403 Forbidden", r#"{"status":403,"detail":"read only"}"#).run(&["version"]);
    assert!(ran.code == 0 && ran.stdout.ends_with("\ndaemon: read only\n"), "{ran:?}");
}

#[test]
fn an_unknown_transfer_is_1() {
    let problem = r#"{"type":"urn:dwcp:problem:unknown-transfer","status":404,"detail":"no transfer 9"}"#;
    for action in ["show", "cancel", "follow"] {
        let ran = refusing("404 Not Found", problem).run(&["transfers", action, "9", "--json"]);
        assert_eq!(ran.code, 1, "{}", ran.stderr);
        // Scripts need the type, because many errors share this exit code.
        let error: serde_json::Value = serde_json::from_str(&ran.stderr).unwrap();
        assert_eq!(error["type"], "urn:dwcp:problem:unknown-transfer");
    }
}

#[test]
fn status_exits_with_the_health() {
    for (health, http, code) in
        [("healthy", "200 OK", 0), ("degraded", "200 OK", 1), ("unhealthy", "503 Service Unavailable", 2)]
    {
        let daemon = Daemon::start(move |request: &Request, stream| match request.line.as_str() {
            "GET /health" => {
                let document = fixture("health.json");
                answer(stream, http, &document.replacen("healthy", health, 1));
            }
            _ => answer(stream, "200 OK", &fixture("status.json")),
        });
        let ran = daemon.run(&["status", "--json"]);
        assert_eq!(ran.code, code, "{}", ran.stderr);
        let document: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
        assert_eq!(document["health"], health);
    }
}

#[test]
fn a_daemon_of_another_version_is_1() {
    let daemon = refusing("200 OK", r#"{"schema":"dwcp.peers/9","peers":[]}"#);
    let ran = daemon.run(&["peers"]);
    assert_eq!(ran.code, 1);
    assert!(ran.stderr.contains("different versions"), "{}", ran.stderr);
}

#[test]
fn a_wrong_configuration_is_78() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, "transport:\n  mni_streams: 4\n").unwrap();
    let file = file.to_str().unwrap();
    for arguments in [
        &["config", "validate", file][..],
        &["server", "--config", file],
        &["server", "--validate", "--config", file],
    ] {
        let ran = run(arguments);
        assert_eq!(ran.code, 78, "{}", ran.stderr);
        let output = ran.stdout + &ran.stderr;
        assert!(output.contains("config.yaml:2:3"), "{output}");
        assert!(output.contains("min_streams"), "{output}");
    }
    let ran = run(&["config", "validate", "--json", file]);
    let document: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(
        (ran.code, &document["valid"], &document["findings"][0]["line"]),
        (78, &false.into(), &2.into())
    );

    std::fs::write(file, "transport:\n  min_streams: 4\n").unwrap();
    assert_eq!(run(&["config", "validate", file]).code, 0);
    let ran = run(&["config", "show", file]);
    assert!(ran.stdout.contains("transport.min_streams: 4\n"), "{}", ran.stdout);
}

#[test]
fn validate_defaults_to_the_nodes_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("own.yaml");
    std::fs::write(&file, "mod: internet\n").unwrap();
    let document = serde_json::json!({"schema": "dwcp.config/1", "source": file.to_str().unwrap(), "hash": "",
        "loaded_at": "2026-11-21T09:50:00.000Z", "warnings": [], "restart_required": [], "config": {}});
    let document = document.to_string();
    let daemon = Daemon::start(move |_: &Request, stream| answer(stream, "200 OK", &document));
    let ran = daemon.run(&["config", "validate"]);
    assert!(ran.code == 78 && ran.stdout.contains("own.yaml:1:1 mod: "), "{ran:?}");
}

/// Provisioning scripts run the same commands repeatedly.
#[test]
fn a_tunnel_that_is_there_already_is_no_error() {
    let answer = r#"{"schema":"dwcp.tunnel/1","listen":"127.0.0.1:15432","peer":"berlin","target":"db:5432",
        "origin":"operator","state":"listening","last_error":null,"connections":0,"connections_total":0,
        "refused_total":0,"bytes_sent":0,"bytes_received":0}"#;
    let ran = refusing("200 OK", answer).run(&["tunnel", "add", "15432", "berlin:db:5432"]);
    assert!(ran.code == 0 && ran.stderr.contains("listening"), "{ran:?}");
}

#[test]
fn cancelling_pausing_and_resuming_ask_once() {
    let daemon =
        Daemon::start(|_: &Request, stream| answer(stream, "202 Accepted", &fixture("transfer.json")));
    let expected: [(&[&str], &str); 5] = [
        (&["transfers", "cancel", "7"], "DELETE /api/v1/dwcp/transfers/7"),
        (&["pause", "7"], "POST /api/v1/dwcp/transfers/7/pause"),
        (&["priority", "7", "low"], "PATCH /api/v1/dwcp/transfers/7"),
        (&["limit", "7", "10Mbps"], "PATCH /api/v1/dwcp/transfers/7"),
        (&["resume", "7"], "POST /api/v1/dwcp/transfers/7/resume"),
    ];
    for (arguments, line) in expected {
        let ran = daemon.run(arguments);
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        let lines: Vec<String> = daemon.requests.try_iter().map(|request| request.line).collect();
        assert_eq!(lines, [line]);
    }
}

#[test]
fn help_exits_0_only_if_nothing_else_was_asked_for() {
    for (arguments, code) in [
        (&["send", "-h"][..], 0),
        (&["send", "-avh"], 2),
        (&["send", "a", "b:c", "--help"], 2),
        (&["transfers", "cancel", "7", "-h"], 2),
    ] {
        let ran = run(arguments);
        assert!(ran.code == code && ran.stdout.contains("Usage:"), "{arguments:?}: {ran:?}");
    }
    let ran = run(&["--socket", "/nonexistent/control.sock", "send", "-avh", "--bwlimit=100000", "a", "b:c"]);
    assert_eq!((ran.code, ran.stdout.as_str()), (3, ""), "the transfer is attempted");
    assert!(ran.stderr.contains("means 100 kbit/s"), "{}", ran.stderr);
}

#[test]
fn a_wrong_guess_at_the_operands_gets_the_right_form() {
    let refusal =
        r#"{"type":"urn:dwcp:problem:unknown-peer","title":"Unknown peer","status":422,"detail":"no peer"}"#;
    let daemon = Daemon::start(|_, stream| answer(stream, "422 Unprocessable Entity", refusal));
    for (line, expected) in [
        ("copy src dst", "`dwcp sync -a SRC DEST`"),
        ("copy src/ host:dst", "`dwcp sync -a SRC DEST`"),
        ("send /srv/a /srv/b", "`dwcp sync -a SRC DEST`"),
        ("send a b", "`dwcp sync -a SRC DEST`"),
        ("send /srv/images berlin", "write berlin:EXPORT/PATH"),
        ("fetch berlin .", "write berlin:EXPORT/PATH"),
        ("ls berlin", "the colon is missing"),
        ("send /srv/a ada@host:b", "over ssh"),
        ("fetch berlin:a oslo:b", "'oslo:b' is a local name"),
    ] {
        let ran = daemon.run(&line.split(' ').collect::<Vec<_>>());
        assert!(ran.code == 2 && ran.stderr.contains(expected), "{line}: {ran:?}");
    }
}

#[cfg(feature = "top")]
#[test]
fn top_in_a_pipe_fails_at_once_without_a_node() {
    let ran = run(&["top", "--count", "2", "--socket", "/nonexistent/control.sock"]);
    assert_eq!((ran.code, ran.stdout.as_str()), (3, ""), "{ran:?}");
}
