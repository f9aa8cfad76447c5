//! Tests the operator's commands against a well-behaved fake daemon.
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support;
use crate::support::{Daemon, Ran, Request, answer, fixture, run};

const BREAKERS: &str = r#"{"schema":"dwcp.circuit-breakers/1","node":{"state":"closed","failures":0,"probes_in_seconds":null},
    "peers":[{"peer":"paris","state":"open","failures":7,"probes_in_seconds":12},{"peer":"berlin","state":"half-open","failures":5,"probes_in_seconds":null}]}"#;
const CHANGE: &str = r#"{"schema":"dwcp.config-change/1","dry_run":false,"hash":"aa","changes":[{"key":"mode","from":"hybrid","to":"internet"},
    {"key":"api.listen","from":"0.0.0.0:8080","to":"0.0.0.0:1"}],"applied":["mode"],"restart_required":["api.listen"],"warnings":["odd"]}"#;

#[test]
fn breakers_are_shown_and_reset() {
    let daemon = Daemon::start(|request: &Request, stream| match request.line.as_str() {
        "GET /api/v1/dwcp/circuit-breakers" => answer(stream, "200 OK", BREAKERS),
        "POST /circuit-breaker/reset?peer=paris" => answer(
            stream,
            "200 OK",
            r#"{"schema":"dwcp.circuit-breaker-reset/1","previous":"open","state":"closed"}"#,
        ),
        other => panic!("unexpected request: {other}"),
    });
    let state = daemon.run(&["circuit-breaker", "state"]);
    let expected = "BREAKER  STATE      FAILURES  NEXT\n\
                    (node)   closed            0  -\n\
                    paris    open              7  a probe in 12 s; transfers wait\n\
                    berlin   half-open         5  one probe at a time\n";
    assert_eq!((state.code, state.stdout.as_str()), (0, expected));
    let reset = daemon.run(&["circuit-breaker", "reset", "--peer", "paris"]);
    assert_eq!(reset.code, 0, "{}", reset.stderr);
    assert!(reset.stderr.contains("paris: closed, was open"), "{}", reset.stderr);
}

/// Relative paths are resolved as `send` resolves them.
#[test]
fn kept_versions_are_deleted_by_the_names_that_they_were_sent_by() {
    let daemon = Daemon::start(|_, stream| answer(stream, "200 OK", &fixture("baselines.json")));
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path().canonicalize().unwrap();
    let ran = Ran::of(daemon.command(&["baseline", "prune", "prog"]).current_dir(&here));
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let asked = daemon.requests.try_iter().next().unwrap().line;
    let path = here.join("prog").display().to_string();
    assert_eq!(asked, format!("DELETE /api/v1/dwcp/hde/baselines?path={}", path.replace('/', "%2F")));
    assert!(ran.stderr.contains(&format!("no baselines of {path}: ")), "{}", ran.stderr);
    let ran = daemon.run(&["baseline", "prune", "/srv/images", "--unused", "720h"]);
    assert!(!ran.stderr.contains("no baselines"), "{}", ran.stderr);
}

#[test]
fn an_empty_baseline_list_explains_the_conditions() {
    const NONE: &str = r#"{"schema":"dwcp.baselines/1","objects":[],"versions":0,"bytes":0,"deleted_versions":0,"deleted_bytes":0}"#;
    let ran = Daemon::start(|_, stream| answer(stream, "200 OK", NONE)).run(&["baseline", "list"]);
    assert_eq!((ran.code, ran.stdout.as_str()), (0, ""), "{}", ran.stderr);
    assert!(ran.stderr.contains("slow path") && ran.stderr.contains("1 GiB remains free"), "{}", ran.stderr);
}

#[test]
fn set_prints_an_undo_command_and_errors_are_78() {
    let daemon = Daemon::start(|request: &Request, stream| match request.body.as_str() {
        r#"{"api.listen":":1","mode":"internet"}"# => answer(stream, "200 OK", CHANGE),
        r#"{"mode":null}"# => answer(stream, "200 OK", CHANGE),
        _ => answer(
            stream,
            "422 Unprocessable Entity",
            r#"{"type":"urn:dwcp:problem:configuration","title":"t","status":422,"detail":"d","errors":["mode: expected one of hybrid"]}"#,
        ),
    });
    let set = daemon.run(&["config", "set", "mode=internet", "api.listen=:1"]);
    assert_eq!(set.code, 0, "{}", set.stderr);
    assert_eq!(
        set.stdout,
        "mode: hybrid -> internet\napi.listen: 0.0.0.0:8080 -> 0.0.0.0:1   (needs a restart of control)\n"
    );
    assert!(set.stderr.contains("to restart control: systemctl restart dwcp-manager; "), "{}", set.stderr);
    assert!(set.stderr.contains("to undo: dwcp config unset api.listen mode"), "{}", set.stderr);
    assert_eq!(daemon.run(&["config", "unset", "mode"]).code, 0);
    let wrong = daemon.run(&["config", "set", "mode=fast"]);
    assert_eq!(wrong.code, 78);
    assert!(
        wrong.stderr.contains("expected one of hybrid") && wrong.stderr.contains("nothing was changed"),
        "{}",
        wrong.stderr
    );
    assert_eq!(daemon.run(&["config", "set", "mode"]).code, 2);
}

#[test]
fn values_are_shown_to_people_as_they_write_them() {
    let daemon = Daemon::start(|_: &Request, stream| {
        answer(
            stream,
            "200 OK",
            r#"{"schema":"dwcp.config/1","source":null,"loaded_at":"2026-01-02T03:04:05.000Z","hash":"aa","warnings":[],
                "restart_required":[],"config":{"transport.pacing_rate":200000000}}"#,
        );
    });
    let output = |arguments: &[&str]| daemon.run(arguments).stdout;
    assert_eq!(output(&["config", "get", "transport.pacing_rate"]), "200Mbps\n");
    assert_eq!(output(&["config", "get", "transport.pacing_rate", "--json"]), "200000000\n");
    assert_eq!(output(&["config", "show"]), "transport.pacing_rate: 200Mbps\n");
}

/// `unset` would restore the file's value or the default, not the previous override.
#[test]
fn undo_restores_the_previous_override() {
    let daemon = Daemon::start(|request: &Request, stream| match request.line.as_str() {
        "GET /api/v1/dwcp/config?origin=true" => answer(
            stream,
            "200 OK",
            r#"{"schema":"dwcp.config/1","source":null,"loaded_at":"2026-01-02T03:04:05.000Z","hash":"aa","warnings":[],
                "restart_required":[],"config":{},"origins":{"mode":"/var/lib/dwcp/state/overrides.yaml","api.listen":"/etc/dwcp/config.yaml:3"}}"#,
        ),
        _ => answer(stream, "200 OK", &CHANGE.replace("\"hybrid\"", "\"a b\"")),
    });
    let set = daemon.run(&["config", "set", "mode=internet", "api.listen=:1"]);
    let expected = "to undo: dwcp config set 'mode=a b'; dwcp config unset api.listen\n";
    assert!(set.stderr.contains(expected), "{}", set.stderr);
}

#[test]
fn keys_are_explained_without_a_daemon() {
    let explained = run(&["config", "explain", "hde.level"]);
    assert_eq!(explained.code, 0, "{}", explained.stderr);
    assert!(
        explained.stdout.starts_with("compression.level\n") && explained.stdout.contains("default: 3"),
        "{}",
        explained.stdout
    );
    let explained = run(&["config", "explain", "hde.level", "--json"]);
    let explained: serde_json::Value = serde_json::from_str(&explained.stdout).unwrap();
    assert_eq!((&explained["key"], &explained["default"]), (&"compression.level".into(), &"3".into()));
    let unknown = run(&["config", "explain", "transport.max_strems"]);
    assert_eq!(unknown.code, 78);
    assert!(unknown.stderr.contains("did you mean 'transport.max_streams'?"), "{}", unknown.stderr);
    let idle = run(&["config", "explain", "compression.enable_pruning"]);
    assert!(
        idle.stderr.contains("has no effect: `compression.baseline_store_size` limits"),
        "{}",
        idle.stderr
    );
}

#[test]
fn waiting_ends_when_the_node_is_ready_and_says_why_it_is_not() {
    let polls = Mutex::new(0);
    let daemon = Daemon::start(move |_: &Request, stream| {
        let mut polls = polls.lock().unwrap();
        *polls += 1;
        match *polls {
            1 => answer(
                stream,
                "503 Service Unavailable",
                r#"{"ready":false,"reasons":["transport is starting"]}"#,
            ),
            _ => answer(stream, "200 OK", r#"{"ready":true,"reasons":[]}"#),
        }
    });
    let waited = daemon.run(&["wait", "ready", "--json"]);
    assert_eq!(waited.code, 0);
    let output: serde_json::Value = serde_json::from_str(&waited.stdout).unwrap();
    assert_eq!((&output["schema"], &output["state"]), (&"dwcp.wait/1".into(), &"ready".into()));
    let never = Daemon::start(|_: &Request, stream| {
        answer(stream, "503 Service Unavailable", r#"{"ready":false,"reasons":["the disk is full"]}"#);
    });
    let [ready, stopped] =
        never.run_both([&["wait", "ready", "--timeout=500ms"], &["wait", "stopped", "--timeout=500ms"]]);
    assert_eq!((ready.code, stopped.code), (4, 4));
    assert!(ready.stderr.contains("not ready within 0.5 s: the disk is full"), "{}", ready.stderr);
}

#[test]
fn waiting_for_the_end_needs_no_daemon() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("control.sock");
    let mut command = support::dwcp(&["wait", "stopped"]);
    assert_eq!(support::Ran::of(command.env("DWCP_SOCKET", &socket)).code, 0);
    // The dataplane is still running.
    let _dataplane = std::os::unix::net::UnixListener::bind(directory.path().join("dataplane.sock")).unwrap();
    let mut command = support::dwcp(&["wait", "stopped", "--timeout", "100ms"]);
    let ran = support::Ran::of(command.env("DWCP_SOCKET", &socket));
    assert!(ran.code == 4 && ran.stderr.contains("dataplane.sock"), "{}", ran.stderr);
}

#[test]
fn a_daemon_that_has_closed_its_socket_has_not_stopped_yet() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("control.sock");
    dwcp_sys::exit_lock::hold(&socket).unwrap();
    let mut command = support::dwcp(&["wait", "stopped", "--timeout", "100ms"]);
    let ran = support::Ran::of(command.env("DWCP_SOCKET", &socket));
    assert!(ran.code == 4 && ran.stderr.contains("is still exiting"), "{}", ran.stderr);
}

#[test]
fn draining_waits_for_active_transfers() {
    let polls = Mutex::new(0);
    let daemon = Daemon::start(move |request: &Request, stream| {
        let status = |drained: bool, under_way: u32| {
            format!(
                r#"{{"schema":"dwcp.drain/1","draining":true,"drained":{drained},"under_way":{under_way},"waiting":0}}"#
            )
        };
        let mut polls = polls.lock().unwrap();
        *polls += 1;
        match (request.line.as_str(), *polls) {
            ("POST /api/v1/dwcp/drain", _) => answer(stream, "202 Accepted", &status(false, 2)),
            (_, 2) => answer(stream, "200 OK", &status(false, 1)),
            _ => answer(stream, "200 OK", &status(true, 0)),
        }
    });
    let ran = daemon.run(&["shutdown", "--drain", "--timeout=5m"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert!(
        ran.stderr.contains("waiting for 2 transfers\nwaiting for 1 transfer\n")
            && ran.stderr.contains("drained"),
        "{}",
        ran.stderr
    );
    assert_eq!(run(&["shutdown"]).code, 2);
    let others = Daemon::start(|request: &Request, stream| {
        let status = r#"{"schema":"dwcp.drain/1","draining":true,"drained":false,"under_way":1,"waiting":0,
            "peer_transfers":1,"connections":3,"transfers":[{"id":7,"peer":"paris"}],"peers":["berlin","paris"]}"#;
        let code = if request.line.starts_with("POST") { "202 Accepted" } else { "200 OK" };
        answer(stream, code, status);
    });
    let left = "still in progress: 1 transfer (7 with paris), 1 transfer of peers, 3 tunnelled connections \
        (with berlin or paris)";
    for ran in others.run_both([&["drain", "--timeout=1s"], &["wait", "drained", "--timeout=1s"]]) {
        assert!(ran.code == 4 && ran.stderr.contains(left), "{} {}", ran.code, ran.stderr);
    }
}

/// Like the real daemon, the fake returns the newest events regardless of level.
#[test]
fn the_newest_of_a_level_are_found_behind_many_others() {
    let daemon = Daemon::start(|request: &Request, stream| {
        let limit = request.line.split("limit=").nth(1).unwrap().parse().unwrap();
        let event = |number: usize| {
            let level = if number <= 5 { "warn" } else { "info" };
            format!(
                r#"{{"number":{number},"timestamp":"2026-01-02T03:04:05.000Z","level":"{level}","component":"jobs","message":"event {number}","fields":{{}}}}"#
            )
        };
        let events = (51_usize.saturating_sub(limit).max(1)..=50).map(event).collect::<Vec<_>>().join(",");
        let (schema, name) =
            if request.line.contains("/logs") { ("logs", "lines") } else { ("events", "events") };
        answer(stream, "200 OK", &format!(r#"{{"schema":"dwcp.{schema}/1","{name}":[{events}]}}"#));
    });
    for command in ["events", "logs"] {
        let ran = daemon.run(&[command, "--level", "warn", "-n", "3"]);
        let numbers: Vec<&str> = ran.stdout.lines().filter_map(|line| line.rsplit(' ').next()).collect();
        assert_eq!((ran.code, numbers), (0, vec!["3", "4", "5"]), "{}", ran.stderr);
    }
}

#[test]
fn a_backup_has_its_name_only_when_it_is_whole() {
    let daemon = Daemon::start(|request: &Request, stream| match request.line.as_str() {
        "POST /api/v1/dwcp/backup" => answer(stream, "200 OK", "all of it"),
        _ => answer(
            stream,
            "200 OK",
            r#"{"schema":"dwcp.backup-verdict/1","layout":2,"transfers":5,"unfinished":1,"waits_for_restart":false}"#,
        ),
    });
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("state.db");
    let name = file.to_str().unwrap();
    assert_eq!(daemon.run(&["backup", "state", "--output", name]).code, 0);
    assert_eq!(std::fs::read(&file).unwrap(), b"all of it");
    let mode = std::os::unix::fs::PermissionsExt::mode(&file.metadata().unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600, "it holds digests of keys");
    let verified = daemon.run(&["backup", "verify", name]);
    assert!(
        verified.stdout.contains("whole, schema 2, 5 transfers, 1 of them unfinished"),
        "{}",
        verified.stdout
    );
    let refusing = Daemon::start(|_: &Request, stream| {
        answer(
            stream,
            "507 Insufficient Storage",
            r#"{"type":"urn:dwcp:problem:refused","title":"t","status":507,"detail":"no room"}"#,
        );
    });
    let damaged = Daemon::start(|_: &Request, stream| {
        answer(
            stream,
            "422 Unprocessable Entity",
            r#"{"type":"urn:dwcp:problem:invalid-request","title":"t","status":422,"detail":"it is damaged"}"#,
        );
    });
    for command in [["backup", "verify", name].as_slice(), &["restore", "state", "--input", name]] {
        let ran = damaged.run(command);
        assert_eq!((ran.code, ran.stderr), (1, format!("dwcp: {name}: it is damaged\n")));
    }
    let other = directory.path().join("other.db");
    let ran = refusing.run(&["backup", "state", "--output", other.to_str().unwrap()]);
    assert!(ran.code == 5 && ran.stderr.contains("no room"), "{} {}", ran.code, ran.stderr);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    // The backup is complete, but the rename fails.
    let taken = directory.path().join("taken");
    std::fs::create_dir(&taken).unwrap();
    assert_eq!(daemon.run(&["backup", "state", "--output", taken.to_str().unwrap()]).code, 1);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 2);
}

/// The `dwcp-control` binary does the daemon's work. A script that logs its arguments replaces it here.
#[test]
fn backups_are_verified_and_restored_while_the_node_is_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let verdict = |waits: bool| {
        format!(
            r#"{{"schema":"dwcp.backup-verdict/1","layout":2,"transfers":5,"unfinished":1,"waits_for_restart":{waits}}}"#
        )
    };
    let script = format!(
        "#!/bin/sh\necho \"$*\" >> {}\n[ \"$(cat)\" = whole ] || {{ echo it is damaged >&2; exit 1; }}\n\
         case $2 in verify) echo '{}';; restore) echo '{}';; esac\n",
        path("asked").display(),
        verdict(false),
        verdict(true)
    );
    std::fs::write(path("dwcp-control"), script).unwrap();
    std::fs::set_permissions(path("dwcp-control"), std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .unwrap();
    let link = path("dwcp");
    support::place_command(&link);
    std::fs::write(path("copy"), "whole").unwrap();
    std::fs::write(path("half"), "who").unwrap();
    let ran = |arguments: &[&str]| {
        let mut command = std::process::Command::new(&link);
        command.current_dir(directory.path()).env_clear().env("PATH", "/usr/bin:/bin").args(arguments);
        support::Ran::of(command.env("DWCP_SOCKET", path("control.sock")))
    };
    let verified = ran(&["backup", "verify", "copy"]);
    assert!(verified.code == 0 && verified.stdout.contains("whole, schema 2, 5 transfers"), "{verified:?}");
    let damaged = ran(&["backup", "verify", "half"]);
    assert_eq!((damaged.code, damaged.stderr.as_str()), (1, "dwcp: half: it is damaged\n"));
    let restored = ran(&["restore", "state", "--input", "copy", "--state-dir", "there"]);
    assert!(restored.code == 0 && restored.stderr.contains("takes effect at its next start"), "{restored:?}");
    let asked = std::fs::read_to_string(path("asked")).unwrap();
    assert_eq!(asked, "--backup verify\n--backup verify\n--backup restore --state-dir there\n");
}

#[test]
fn an_encrypted_backup_needs_its_passphrase() {
    let daemon = Daemon::start(|request: &Request, stream| match request.line.as_str() {
        "POST /api/v1/dwcp/backup" => answer(stream, "200 OK", "SQLite format 3\0 and all of it"),
        _ => {
            assert_eq!(request.body, "SQLite format 3\0 and all of it");
            answer(
                stream,
                "200 OK",
                r#"{"schema":"dwcp.backup-verdict/1","layout":2,"transfers":5,"unfinished":1,"waits_for_restart":false}"#,
            );
        }
    });
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    for (name, text) in
        [("right", "correct horse battery\n"), ("wrong", "correct horse battery!"), ("short", "x")]
    {
        std::fs::write(file(name), text).unwrap();
    }
    let (copy, plain) = (file("copy"), file("plain"));
    let seal = |passphrase: &str| {
        daemon.run(&["backup", "state", "--output", &copy, "--passphrase-file", &file(passphrase)])
    };
    assert!(seal("short").stderr.contains("shorter"));
    assert_eq!(seal("right").code, 0);
    assert!(!std::fs::read(&copy).unwrap().windows(6).any(|bytes| bytes == b"SQLite"));
    let verify =
        |passphrase: &str| daemon.run(&["backup", "verify", &copy, "--passphrase-file", &file(passphrase)]);
    assert!(verify("right").stdout.contains("whole, schema 2"));
    assert!(verify("wrong").stderr.contains("passphrase is wrong"));
    assert!(daemon.run(&["backup", "verify", &copy]).stderr.contains("--passphrase-file"));
    assert_eq!(daemon.run(&["backup", "state", "--output", &plain]).code, 0);
    let listed = daemon.run(&["backup", "list", directory.path().to_str().unwrap()]).stdout;
    let lines: Vec<&str> = listed.lines().collect();
    assert!(lines.len() == 3 && listed.contains("yes") && listed.contains("no"), "{listed}");
}

#[test]
fn keys_are_printed_once_and_listed_without_themselves() {
    let daemon = Daemon::start(|request: &Request, stream| {
        let key = r#""id":"0a0b","name":"grafana","role":"read","created_at":"2026-01-02T03:04:05.000Z","expires_at":null"#;
        match (request.line.as_str(), request.body.as_str()) {
            ("POST /api/v1/auth/keys", r#"{"name":"grafana","role":"read","ttl_seconds":3600}"#) => {
                answer(
                    stream,
                    "201 Created",
                    &format!(r#"{{"schema":"dwcp.api-key/1","key":"dwcp_0a0b_ff",{key}}}"#),
                );
            }
            ("GET /api/v1/auth/keys", _) => {
                answer(stream, "200 OK", &format!(r#"{{"schema":"dwcp.api-keys/1","keys":[{{{key}}}]}}"#));
            }
            ("DELETE /api/v1/auth/keys/0a0b", _) => {
                answer(stream, "200 OK", r#"{"schema":"dwcp.api-keys/1","keys":[]}"#);
            }
            other => panic!("unexpected request: {other:?}"),
        }
    });
    let made = daemon.run(&["auth", "key", "create", "--name", "grafana", "--role", "read", "--ttl", "1h"]);
    assert_eq!((made.code, made.stdout.as_str()), (0, "dwcp_0a0b_ff\n"), "{}", made.stderr);
    assert!(made.stderr.contains("to undo: dwcp auth key revoke 0a0b"), "{}", made.stderr);
    let listed = daemon.run(&["auth", "key", "list"]);
    assert!(listed.stdout.contains("0a0b  read") && !listed.stdout.contains("dwcp_"), "{}", listed.stdout);
    assert_eq!(daemon.run(&["auth", "key", "revoke", "0a0b"]).code, 0);
    assert_eq!(daemon.run(&["auth", "key", "create", "--name", "x", "--role", "king"]).code, 2);
}

#[test]
fn undrain_reports_a_cancelled_restore() {
    let daemon = Daemon::start(|request: &Request, stream| {
        assert_eq!(request.line, "DELETE /api/v1/dwcp/drain");
        let status = r#"{"schema":"dwcp.drain/1","draining":false,"drained":false,"under_way":0,"waiting":0,"restore_given_up":true}"#;
        answer(stream, "200 OK", status);
    });
    let ran = daemon.run(&["undrain"]);
    assert!(ran.code == 0 && ran.stderr.contains("the pending restore was cancelled"), "{}", ran.stderr);
}

#[test]
fn removing_this_node_reports_that_it_left() {
    let daemon = Daemon::start(|_: &Request, stream| {
        let members = r#"{"schema":"dwcp.cluster-members/1","cluster":"aa","replica":1,"let_go":true,"epoch":2,"algorithm":"raft",
            "members":[{"replica":1,"name":"paris","address":"paris:6000","region":"","identity":"","votes":true,"trust":null,"suspect":false}]}"#;
        answer(stream, "200 OK", members);
    });
    let removed = daemon.run(&["cluster", "remove", "paris"]);
    assert_eq!((removed.code, removed.stdout.as_str()), (0, ""));
    assert!(removed.stderr.contains("has left the cluster"), "{}", removed.stderr);
}

/// After this node's removal, the member list no longer includes it.
#[test]
fn the_list_shows_unreachable_members_and_this_nodes_removal() {
    let daemon = Daemon::start(|_: &Request, stream| {
        let members = r#"{"schema":"dwcp.cluster-members/1","cluster":"aa","replica":1,"let_go":true,"epoch":3,"algorithm":"raft",
            "members":[{"replica":2,"name":"rome","address":"rome:6000","region":"","identity":"","votes":true,"trust":null,"suspect":false,"reached":false}]}"#;
        answer(stream, "200 OK", members);
    });
    let list = daemon.run(&["cluster", "list"]);
    assert!(list.stdout.contains("not reached"), "{}", list.stdout);
    assert!(
        list.stderr.contains("was removed from the cluster: run `dwcp cluster leave`"),
        "{}",
        list.stderr
    );
}

#[test]
fn every_rejected_setting_is_reported() {
    let refusing = Daemon::start(|request: &Request, stream| {
        let detail = &request.line;
        let problem = r#"{"type":"urn:dwcp:problem:refused","title":"t","status":409,"detail":"DETAIL"}"#;
        answer(stream, "409 Conflict", &problem.replace("DETAIL", detail));
    });
    let ran = refusing.run(&["config", "set", "--cluster", "mode=internet", "transport.max_streams=64"]);
    assert_eq!(ran.code, 5, "{}", ran.stderr);
    for key in ["mode", "transport.max_streams"] {
        assert!(ran.stderr.contains(&format!("/cluster/values/config/{key}\n")), "{}", ran.stderr);
    }
}

#[test]
fn ping_prints_its_summary_after_ctrl_c() {
    let (release, held) = channel::<()>();
    let (held, asked) = (Mutex::new(held), AtomicUsize::new(0));
    let daemon = Daemon::start(move |_: &Request, stream| {
        if asked.fetch_add(1, Ordering::SeqCst) > 0 {
            // The peer is silent until the test is over.
            assert!(held.lock().unwrap().recv().is_err());
        }
        let answered = r#"{"schema":"dwcp.ping/1","peer":"berlin","rtt_ns":2000000,"error":null}"#;
        answer(stream, "200 OK", answered);
    });
    let child = daemon.command(&["ping", "berlin", "--interval", "1ms"]).spawn().unwrap();
    for _ in 0..2 {
        daemon.requests.recv().unwrap();
    }
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), Signal::SIGINT).unwrap();
    let ran = Ran::from(child.wait_with_output().unwrap());
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert!(ran.stdout.contains("berlin: 1 sent, 1 answered"), "{}", ran.stdout);
    drop(release);
}

#[test]
fn ctrl_c_before_the_first_ping_is_130() {
    let (release, held) = channel::<()>();
    let held = Mutex::new(held);
    let daemon = Daemon::start(move |_: &Request, _| assert!(held.lock().unwrap().recv().is_err()));
    let child = daemon.command(&["ping", "berlin"]).spawn().unwrap();
    daemon.requests.recv().unwrap();
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), Signal::SIGINT).unwrap();
    let ran = Ran::from(child.wait_with_output().unwrap());
    assert_eq!((ran.code, ran.stdout.as_str()), (130, ""), "{}", ran.stderr);
    drop(release);
}
