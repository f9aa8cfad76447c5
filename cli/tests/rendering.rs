//! Compares help pages and command output with golden files.
use std::process::Command;

use crate::support::{Daemon, Ran, Request, answer, assert_golden, at_terminal, fixture, run};

/// A daemon that serves every response from its fixture.
fn node() -> Daemon {
    Daemon::start(|request: &Request, stream| {
        let document = match request.line.as_str() {
            "GET /health" => fixture("health.json"),
            "GET /api/v1/dwcp/status" => fixture("status.json"),
            "GET /api/v1/dwcp/stats" => fixture("stats.json"),
            "GET /api/v1/dwcp/peers" => fixture("peers.json"),
            "GET /api/v1/dwcp/hde/baselines" => fixture("baselines.json"),
            "GET /api/v1/dwcp/hde/stats" => fixture("compression.json"),
            "GET /api/v1/dwcp/tunnels" => fixture("tunnels.json"),
            "GET /api/v1/dwcp/history/performance?seconds=7200&points=4" => fixture("history.json"),
            "GET /api/v1/dwcp/history/allocations" => fixture("allocations.json"),
            "GET /api/v1/dwcp/flows" => fixture("flows.json"),
            "GET /api/v1/dwcp/kernel" => fixture("kernel.json"),
            "GET /api/v1/dwcp/debug/transport?mode=rdma" => fixture("transport.json"),
            "GET /api/v1/dwcp/debug/latency?peer=berlin" => fixture("latency.json"),
            "GET /api/v1/dwcp/transfers/7" => fixture("transfer.json"),
            "GET /api/v1/dwcp/incoming/in-3" => fixture("incoming.json"),
            "GET /api/v1/dwcp/incoming" | "GET /api/v1/dwcp/incoming?limit=50" => {
                let transfer = fixture("incoming.json");
                format!(
                    r#"{{"schema":"dwcp.incoming-transfers/1","transfers":[{transfer}],"next_cursor":null}}"#
                )
            }
            "GET /api/v1/dwcp/transfers?state=running"
            | "GET /api/v1/dwcp/transfers"
            | "GET /api/v1/dwcp/transfers?limit=50" => {
                let transfer = fixture("transfer.json");
                let schema = "\"schema\":\"dwcp.transfers/1\"";
                format!("{{{schema},\"transfers\":[{transfer}],\"next_cursor\":\"6\"}}")
            }
            "GET /api/v1/dwcp/fleet" | "GET /api/v1/dwcp/history/rates" => {
                return answer(stream, "404 Not Found", "");
            }
            other => panic!("unexpected request: {other}"),
        };
        answer(stream, "200 OK", &document);
    })
}

#[test]
fn fleet_prints_text_or_the_daemons_document() {
    let node = Daemon::start(|request: &Request, stream| {
        let route = request.line.strip_prefix("GET /api/v1/dwcp/").unwrap();
        answer(stream, "200 OK", &fixture(&format!("{route}.json")));
    });
    let text = node.run(&["fleet"]).stdout;
    assert!(text.contains("\n17 ") && text.contains("unreachable 42s") && !text.contains('\x1b'), "{text}");
    assert!(text.contains("\nmodels "), "{text}");
    assert_eq!(node.run(&["status", "--fleet"]).stdout, text);
    let parse = |text: &str| serde_json::from_str::<dwcp_api::FleetView>(text).unwrap();
    assert_eq!(parse(&node.run(&["fleet", "--json"]).stdout), parse(&fixture("fleet.json")));
}

#[test]
fn help_pages() {
    for (name, arguments) in [
        ("help.txt", &["--help"][..]),
        ("help.txt", &["help"]),
        ("help-send.txt", &["send", "--help"]),
        ("help-send.txt", &["help", "send"]),
        ("help-status.txt", &["help", "health"]),
        ("summary-send.txt", &["send", "-h"]),
        ("summary-sync.txt", &["sync", "-h"]),
        ("summary-cluster.txt", &["cluster", "-h"]),
    ] {
        let ran = run(arguments);
        assert_eq!((ran.code, ran.stderr.as_str()), (0, ""));
        assert_golden(name, &ran.stdout);
    }
}

#[test]
fn the_full_help_starts_with_the_summary_which_a_missing_command_gets_too() {
    let summary = run(&["-h"]).stdout;
    assert!(summary.contains("First steps:") && run(&["--help"]).stdout.starts_with(&summary), "{summary}");
    let bare = run(&[]);
    assert_eq!((bare.code, bare.stdout.as_str(), bare.stderr), (2, "", summary));
    let mistyped = run(&["help", "cluster", "jion"]);
    assert!(mistyped.code == 2 && mistyped.stderr.contains("'join'"), "{mistyped:?}");
}

#[test]
fn documents_for_people() {
    let node = node();
    for (name, arguments) in [
        ("status.txt", &["status"][..]),
        #[cfg(feature = "top")]
        ("top.txt", &["top", "-n", "1"]),
        ("stats.txt", &["stats"]),
        ("compression.txt", &["stats", "compression", "--detailed"]),
        ("peers.txt", &["peers"]),
        ("history.txt", &["history", "--since", "2h", "--points", "4"]),
        ("allocations.txt", &["history", "allocations"]),
        ("flows.txt", &["flows"]),
        ("flows-all.txt", &["flows", "--all", "--class", "bulk"]),
        ("debug-ebpf.txt", &["debug", "ebpf"]),
        ("debug-rdma.txt", &["debug", "transport", "--mode=rdma"]),
        ("debug-latency.txt", &["debug", "latency", "--trace", "berlin"]),
        ("path.txt", &["path", "berlin"]),
        ("path-unknown.txt", &["path", "rome"]),
        ("transfers.txt", &["transfers"]),
        ("transfer.txt", &["transfers", "show", "7"]),
        ("incoming-list.txt", &["transfers", "--incoming"]),
        ("incoming.txt", &["transfers", "show", "in-3"]),
        ("tunnels.txt", &["tunnel", "list"]),
        ("baselines.txt", &["baseline", "list"]),
        ("identity.txt", &["identity"]),
    ] {
        let ran = node.run(arguments);
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        assert!(!ran.stdout.contains('\x1b'), "no colours and no escapes from elsewhere");
        assert_golden(name, &ran.stdout);
    }
}

#[test]
fn the_version_names_the_commit() {
    let node = Daemon::start(|_: &Request, stream| answer(stream, "200 OK", &fixture("status.json")));
    let commit = dwcp_version::COMMIT;
    let own = format!("dwcp {} (commit {commit})\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(node.run(&["--version"]).stdout, own);
    assert_eq!(node.run(&["version"]).stdout, format!("{own}daemon: 0.1.0\n"));
    assert!(node.run(&["version", "--json"]).stdout.contains(commit));
}

/// Each side must list the other, and the printed command can be run on the peer unchanged.
#[test]
fn peers_add_prints_the_command_for_the_peer() {
    let node = Daemon::start(|request: &Request, stream| {
        let document = match request.line.as_str() {
            "GET /api/v1/dwcp/status" => fixture("status.json"),
            "GET /api/v1/dwcp/config" => CONFIG.to_owned(),
            "PUT /api/v1/dwcp/peers/rome" | "DELETE /api/v1/dwcp/exports/in" => LISTED.to_owned(),
            other => panic!("unexpected request: {other}"),
        };
        answer(stream, "200 OK", &document);
    });
    let identity = format!("sha256:{}", "ab".repeat(32));
    let ran = node.run(&["peers", "add", "rome", "192.0.2.9:9000", &identity]);
    assert_eq!((ran.code, ran.stdout.as_str()), (0, "peers.rome: added\n"), "{}", ran.stderr);
    let body = format!(r#"{{"address":"192.0.2.9:9000","identity":"{identity}","stay_connected":false}}"#);
    assert_eq!(node.requests.try_iter().next().unwrap().body, body);
    let there = "\n  dwcp peers add oslo 192.0.2.7:9000 sha256:00112233";
    assert!(ran.stderr.contains(there), "{}", ran.stderr);
    let ran = node.run(&["peers", "add", "rome", "192.0.2.9:9000", &identity, "--stay-connected"]);
    assert!(ran.stderr.contains("\n  dwcp peers add oslo sha256:00112233"), "{}", ran.stderr);
    let ran = node.run(&["peers", "add", "rome", &identity]);
    assert!(ran.stderr.contains("ddeeff --stay-connected\n"), "{}", ran.stderr);

    let exports = "EXPORT  ACCESS  PEERS  PATH\nin      write   rome   /srv/in\n";
    assert_eq!(node.run(&["exports"]).stdout, exports);
    assert_eq!(node.run(&["exports", "remove", "in"]).code, 0);
    let shown = node.run(&["config", "show"]).stdout;
    assert!(shown.starts_with(r#"exports.in: {"access":"write","name":"in""#), "{shown}");
}

const CONFIG: &str = r#"{"schema":"dwcp.config/1","source":null,"loaded_at":"2026-01-02T03:04:05.000Z","hash":"aa","warnings":[],
    "restart_required":[],"config":{"peer.listen":"192.0.2.7:9000","exports":[{"name":"in","path":"/srv/in","access":"write","peers":"rome"}]}}"#;
const LISTED: &str = r#"{"schema":"dwcp.config-change/1","dry_run":false,"hash":"aa","changes":[{"key":"peers.rome","from":"absent","to":"listed"}],
    "applied":["peers.rome"],"restart_required":[],"warnings":[]}"#;

#[test]
fn a_path_that_its_ends_slow_down_names_the_slowest_part() {
    let measured = r#""limit":"queue","rtt_us":108400,"rtt_min_us":100200"#;
    for (now, read_ns, slowest) in [
        (r#""limit":"short","rtt_us":300,"rtt_min_us":100"#, "359000", "the peer: its cores, or writing"),
        (r#""limit":"short","rtt_us":300,"rtt_min_us":100"#, "359000000", "reading from this node's disk (8"),
        // The RTT is not attributed to the peer.
        (r#""limit":"demand","rtt_us":108400,"rtt_min_us":100200"#, "359000", "the network"),
    ] {
        let node = Daemon::start(move |request: &Request, stream| {
            let document = match request.line.as_str() {
                "GET /api/v1/dwcp/peers" => fixture("peers.json").replace(measured, now),
                "GET /api/v1/dwcp/debug/latency?peer=berlin" => fixture("latency.json")
                    .replace("\"sum_ns\": 359000\n", &format!("\"sum_ns\": {read_ns}\n")),
                "GET /api/v1/dwcp/status" => fixture("status.json"),
                other => panic!("unexpected request: {other}"),
            };
            answer(stream, "200 OK", &document);
        });
        let ran = node.run(&["path", "berlin"]);
        assert!(ran.stdout.contains(&format!("\nslowest   {slowest}")), "{}{}", ran.stdout, ran.stderr);
        assert!(ran.stdout.ends_with("\nworkers   the busiest works 62 % of the time\n"), "{}", ran.stdout);
    }
}

#[test]
fn a_path_that_the_sender_limits_names_the_cause() {
    for (cause, named) in [
        ("cpu", "this node's CPU"),
        ("storage", "this node's disk"),
        ("buffer_memory", "this node's buffer memory"),
        ("of_a_later_version", "this node: "),
    ] {
        let node = Daemon::start(move |_: &Request, stream| {
            let limit = format!(r#""limit":"demand","sender_limit":"{cause}""#);
            answer(stream, "200 OK", &fixture("peers.json").replace(r#""limit":"queue""#, &limit));
        });
        let ran = node.run(&["path", "berlin"]);
        assert!(ran.stdout.contains(&format!("\nlimit     {named}")), "{}{}", ran.stdout, ran.stderr);
    }
}

#[test]
fn the_guides_show_what_is_printed() {
    let guides =
        concat!(include_str!("../../docs/guide/bandwidth.md"), include_str!("../../docs/guide/tuning.md"),);
    for shown in [
        include_str!("golden/flows.txt"),
        include_str!("golden/debug-latency.txt").split_once("\n\n").unwrap().0,
        include_str!("golden/path.txt"),
    ] {
        assert!(guides.contains(shown), "no page in docs/guide contains:\n{shown}");
    }
}

#[test]
fn status_names_the_mode_on_a_line_of_its_own() {
    let ran = node().run(&["status"]);
    assert!(ran.stdout.lines().any(|line| line.starts_with("Mode:")));
}

#[test]
fn status_shows_kernel_features_and_workers_if_verbose() {
    let text = node().run(&["status", "-v"]).stdout;
    assert!(text.contains("\nFeature:   io_uring on") && text.contains("\nWORKER "), "{text}");
}

#[test]
fn documents_for_programs_name_their_type() {
    let node = node();
    for (arguments, schema) in [
        (&["status", "--json"][..], "dwcp.status/1"),
        (&["stats", "--json"], "dwcp.stats/1"),
        (&["stats", "transport", "--json"], "dwcp.stats/1"),
        (&["peers", "--json"], "dwcp.peers/1"),
        (&["flows", "--json"], "dwcp.flows/1"),
        (&["debug", "ebpf", "--json"], "dwcp.kernel/1"),
        (&["debug", "transport", "--mode=rdma", "--json"], "dwcp.transport/1"),
        (&["debug", "latency", "berlin", "--json"], "dwcp.latency/1"),
        (&["path", "berlin", "--json"], "dwcp.peers/1"),
        (&["transfers", "--json"], "dwcp.transfers/1"),
        (&["transfers", "list", "--json"], "dwcp.transfers/1"),
        (&["transfers", "show", "7", "--json"], "dwcp.transfer/1"),
        (&["--json", "transfers", "show", "7"], "dwcp.transfer/1"),
        (&["transfers", "--json", "show", "7"], "dwcp.transfer/1"),
        (&["identity", "--json"], "dwcp.identity/1"),
        (&["version", "--json"], "dwcp.version/1"),
    ] {
        let ran = node.run(arguments);
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        let document: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
        assert_eq!(document["schema"], schema);
    }
}

#[test]
fn removing_a_tunnel_keeps_a_configured_one_at_the_same_address() {
    let daemon = Daemon::start(|_: &Request, stream| answer(stream, "200 OK", &fixture("tunnels.json")));
    for (listen, expected) in [
        ("16379", "16379: removed; the tunnel to berlin:cache:6379 remains"),
        ("15433", "15433: tunnel removed"),
    ] {
        let ran = daemon.run(&["tunnel", "remove", listen]);
        assert!(ran.code == 0 && ran.stderr.contains(expected), "{}", ran.stderr);
    }
}

#[test]
fn names_that_are_not_utf8_survive() {
    let ran = node().run(&["transfers", "show", "7", "--json"]);
    let document: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(document["sources"][1]["base64"], "L3Nydi//");
}

#[test]
fn completions_and_manual_pages() {
    for shell in ["bash", "zsh", "fish"] {
        let ran = run(&["completion", shell]);
        assert_eq!(ran.code, 0);
        assert!(ran.stdout.contains("transfers"));
    }
    let directory = tempfile::tempdir().unwrap();
    let ran = run(&["man", directory.path().to_str().unwrap()]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let page = std::fs::read_to_string(directory.path().join("dwcp-send.1")).unwrap();
    assert!(page.contains("skip") && page.contains("dwcp send photos") && !page.contains('\x1b'));
    assert!(!directory.path().join("dwcp-child.1").exists());
    assert_eq!(run(&["man", "/nonexistent"]).code, 1);
}

/// Calls the function as Bash does: with the words so far, the last of which is being completed.
#[test]
fn bash_completes_options_after_a_dash_and_key_names() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("completion");
    let ask = r#"COMP_WORDS=(dwcp "$@"); COMP_CWORD=$#
        _dwcp_words dwcp "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
    std::fs::write(&file, run(&["completion", "bash"]).stdout + ask).unwrap();
    for (words, offered) in [
        (&["send", ""][..], ""),
        (&["send", "--pri"], "--priority"),
        (&["send", "--priority", ""], "high normal low"),
        (&["tunnel", "r"], "remove"),
        (&["config", "set", "transport.max_st"], "transport.max_streams"),
    ] {
        let ran = Ran::of(Command::new("bash").arg(&file).args(words));
        assert_eq!(ran.stdout, format!("{offered}\n"), "{words:?} {}", ran.stderr);
    }
}

#[test]
fn events_are_printed_with_their_values_and_control_characters_shown() {
    let daemon = Daemon::start(|request: &Request, stream| {
        let asked = request.line.strip_prefix("GET /api/v1/dwcp/events?").unwrap();
        assert!(["limit=2&component=jobs", "limit=1000&component=jobs"].contains(&asked), "{asked}");
        let event = |number: u32, level: &str, message: &str| {
            format!(
                r#"{{"number":{number},"timestamp":"2026-01-02T03:04:05.000Z","level":"{level}","component":"jobs","message":"{message}","fields":{{"job":7,"peer":"paris","error":null}}}}"#
            )
        };
        let events = [event(1, "info", "transfer ended"), event(2, "error", "bad \\u001b[31mname")].join(",");
        answer(stream, "200 OK", &format!(r#"{{"schema":"dwcp.events/1","events":[{events}]}}"#));
    });
    let ran = daemon.run(&["events", "-n", "2", "--component", "jobs"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert!(ran.stdout.contains("info   jobs       transfer ended job=7 peer=paris\n"), "{}", ran.stdout);
    assert!(ran.stdout.contains("bad \\u{1b}[31mname"), "{}", ran.stdout);
    let ran = daemon.run(&["events", "-n", "2", "--component", "jobs", "--level", "warn"]);
    assert!(!ran.stdout.contains("transfer ended"), "{}", ran.stdout);
}

#[cfg(feature = "top")]
#[test]
fn top_shows_the_rate_of_a_path_only_while_its_measurement_is_recent() {
    let old = node();
    let recent = Daemon::start(|request: &Request, stream| {
        let route = request.line.split(['/', '?']).rfind(|word| !word.contains('=')).unwrap();
        let mut document: serde_json::Value = match route {
            "health" | "status" | "peers" | "stats" => {
                serde_json::from_str(&fixture(&format!("{route}.json"))).unwrap()
            }
            "transfers" => {
                serde_json::json!({"schema": "dwcp.transfers/1", "transfers": [], "next_cursor": null})
            }
            _ => return answer(stream, "404 Not Found", ""),
        };
        if route == "peers" {
            document["peers"][0]["path"]["measured_at"] = "2200-01-01T00:00:00.000Z".into();
        }
        answer(stream, "200 OK", &document.to_string());
    });
    let shown =
        [recent, old].map(|daemon| daemon.run(&["top", "-n", "1"]).stdout.contains("108.4 ms  113 MiB/s"));
    assert_eq!(shown, [true, false]);
}

#[test]
fn an_error_of_a_peer_is_shown_with_its_age() {
    let daemon = Daemon::start(|_: &Request, stream| {
        let peers = r#"{"schema":"dwcp.peers/1","peers":[{"name":"paris","address":null,"fingerprint":"sha256:cc","state":"up","lanes":2,
            "encrypted":null,"changed_at":null,"last_error":"end the copy","last_error_at":"2020-01-01T00:00:00.000Z"}]}"#;
        answer(stream, "200 OK", peers);
    });
    let ran = daemon.run(&["peers"]);
    assert!(ran.stdout.contains("end the copy, ") && ran.stdout.contains(" h ago"), "{}", ran.stdout);
}

#[test]
fn an_error_of_a_tunnel_has_its_age_too() {
    let daemon = Daemon::start(|_: &Request, stream| {
        let text = fixture("tunnels.json");
        let aged = r#""last_error":"no route","last_error_at":"2020-01-01T00:00:00.000Z""#;
        answer(stream, "200 OK", &text.replacen(r#""last_error":null"#, aged, 1));
    });
    let ran = daemon.run(&["tunnel", "list"]);
    assert!(ran.stdout.contains("no route, ") && ran.stdout.contains(" h ago"), "{}", ran.stdout);
}

#[test]
fn help_and_tables_fit_a_terminal_of_80_columns() {
    let node = node();
    for (line, kept) in [
        ("help", "  4 timed out   5 refused now   6 some entries failed   7 not permitted\n"),
        ("transfers", "120 MiB/s"),
        ("peers", "identity differs"),
        ("tunnel list", "another program"),
        ("flows", "119 MiB/s"),
        ("baseline list", "/srv/images/disk.img"),
        ("history --since 2h --points 4", "ERRORS"),
        ("history allocations", "RATE"),
        ("stats compression --detailed", "RATIO"),
    ] {
        let text = at_terminal(node.command(&line.split(' ').collect::<Vec<_>>()), 80);
        assert!(text.lines().all(|line| line.chars().count() <= 80) && text.contains(kept), "{text}");
    }
}

#[test]
fn a_noun_lists_with_and_without_the_verb() {
    let node = node();
    for noun in ["baseline", "tunnel", "flows", "stats"] {
        let [bare, listed] = [&[noun][..], &[noun, "list"]].map(|arguments| node.run(arguments));
        assert!(!bare.stdout.is_empty() && bare.stdout == listed.stdout, "{bare:?} {listed:?}");
    }
}
