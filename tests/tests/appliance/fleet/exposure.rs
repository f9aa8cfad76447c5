//! Plants markers in every setting, name, path and hook output of a small cluster, and searches each route, log and
//! archive for them, as an administrator, as another account, and from another site.
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use dwcp_config::{KEYS, Privacy};
use dwcp_testkit::{Browser, Fleet, Need, Node, address, free_port, require};
use serde_json::json;

use super::data::write_random;
use super::releases::write_hook;

/// Part of a credential. Nobody may see it.
const SECRET: &str = "secret7391";
/// Part of a path, a setting or a message. Only a caller with a role may see it.
const PRIVATE: &str = "private7391";
/// Printed by one shop's hook. Only that shop and the release's author may see it.
const OUTPUT: &str = "output7391";
/// Part of a name that the probes and the metrics show. A redacted report must not have it.
const NAME: &str = "name7391";
const NOBODY: u32 = 65534;

#[test]
fn a_marker_reaches_only_those_who_have_a_right_to_it() {
    if !require(&[Need::OtherUsers, Need::Program("curl")]) {
        return;
    }
    let (api, metrics_port) = ([address(), address(), address()], free_port());
    let fleet = Fleet::start(3, |index| {
        let metrics_port = if index == 0 { metrics_port } else { 0 };
        json!({"api": {"listen": api[index]}, "monitoring": {"metrics_port": metrics_port, "log_level": "debug"}})
    });
    let fleet = fleet.into_cluster("--non-voter --label tier=edge").unwrap();
    let [hub, failing_shop, other_shop] = [&fleet[0], &fleet[1], &fleet[2]];
    plant_in_work(hub, failing_shop, other_shop);
    plant_in_settings(hub);

    // The markers have arrived where they may be seen, so the searches below could find them.
    let as_admin = responses(&api[0], hub, None);
    for (route, marker) in [
        ("/health?verbose=true", PRIVATE),
        ("/metrics", PRIVATE),
        ("/metrics", NAME),
        ("/api/v1/dwcp/status", PRIVATE),
        ("/api/v1/dwcp/amst/config", NAME),
        ("/api/v1/dwcp/transfers", PRIVATE),
    ] {
        assert!(
            as_admin.iter().any(|(place, text)| place == route && text.contains(marker)),
            "{route}: {marker}"
        );
    }
    assert_absent(&as_admin, &[SECRET]);
    assert_absent(&[("the log".into(), hub.log()), report(hub, "")], &[SECRET]);

    for (node, api) in [(hub, &api[0]), (failing_shop, &api[1])] {
        assert_absent(&responses(api, node, Some(NOBODY)), &[SECRET, PRIVATE, OUTPUT]);
        assert_absent(&[report(node, "--redact")], &[SECRET, PRIVATE, OUTPUT, NAME, "paris\"", "lyon"]);
    }
    let scraped = get(&format!("127.0.0.1:{metrics_port}"), "/metrics", Some(NOBODY));
    assert!(scraped.contains(r##"dwcp_release_sites{destination="#1",state="hook_failed"} 1"##), "{scraped}");
    assert_absent(&[("the port of the metrics".into(), scraped)], &[SECRET, PRIVATE, OUTPUT]);
    let transport = get(&api[0], "/api/v1/dwcp/amst/config?origin=true", Some(NOBODY));
    assert_absent(&[("the transport's settings".into(), transport)], &[NAME, ".yaml"]);
    let health = get(&api[0], "/health", Some(NOBODY));
    assert!(health.contains(r#""error":"the configuration is invalid""#), "{health}");
    assert!(report(hub, "--redact").1.contains("about rollout.webhook"));

    let mut at_other_shop = responses(&api[2], other_shop, None);
    at_other_shop.extend([("the other shop's log".into(), other_shop.log()), report(other_shop, "")]);
    assert_absent(&at_other_shop, &[SECRET, OUTPUT]);
}

#[test]
fn the_page_shows_an_account_without_a_role_the_health_and_how_to_see_more() {
    if !require(&[Need::OtherUsers, Need::Program("socat")]) {
        return;
    }
    let (api, relay_port) = (address(), free_port());
    let fleet = Fleet::start(1, |_| json!({"api": {"listen": api}}));
    let Some(browser) = Browser::start() else { return };
    // The node sees the account of the relay, and not that of the browser.
    let mut socat = Command::new("socat");
    socat.args([format!("TCP-LISTEN:{relay_port},bind=127.0.0.1,reuseaddr,fork"), format!("TCP:{api}")]);
    let _relay =
        dwcp_testkit::process::Process::spawn(socat.uid(NOBODY).gid(NOBODY).current_dir("/")).unwrap();
    fleet[0].until("the relay listens", || std::net::TcpStream::connect(("127.0.0.1", relay_port)));
    browser.open(&format!("http://127.0.0.1:{relay_port}/"));
    let text = browser.wait_for("main", "This node is healthy");
    assert!(text.contains("uid 65534") && text.contains("security.loopback_role=read"), "{text}");
}

/// Leaves a release whose hook has failed at one shop, a failed transfer, and a peer that cannot be reached.
fn plant_in_work(hub: &Node, failing_shop: &Node, other_shop: &Node) {
    let build = hub.export(&format!("builds-{PRIVATE}"), "--members all").join(PRIVATE);
    write_random(&build.join(PRIVATE), 1000, 1);
    let hook = write_hook(failing_shop, &format!("echo {OUTPUT} >&2; exit 1"));
    failing_shop.export("data", &format!("--access write --members paris --hook {}", hook.display()));
    other_shop.export("data", "--access write --members paris");
    let source = format!("paris:builds-{PRIVATE}/{PRIVATE}");
    hub.run(&format!("releases create {source} --to tier=edge --into data/{PRIVATE} --name {PRIVATE}"));
    hub.until("the author sees the hook's output", || hub.ok("releases").contains(OUTPUT));
    assert_ne!(hub.run(&format!("send {} lyon:missing-{PRIVATE}/", build.display())).code, 0);
    hub.ok(&format!("peers add {NAME} {PRIVATE}.localhost:9 sha256:{}", "ab".repeat(32)));
}

/// Gives a marker to every key that accepts one, and then lets a reload fail because of a mistyped secret.
fn plant_in_settings(node: &Node) {
    let mut planted = 0;
    for key in KEYS.iter().filter(|key| key.privacy != Privacy::Public) {
        let marker = match (key.name, key.privacy) {
            ("version" | "node.name" | "consensus.address", _) => NAME,
            ("transport.uplinks" | "transport.rdma_device", _) => NAME,
            (_, Privacy::Secret) => SECRET,
            (_, _) => PRIVATE,
        };
        // The forms that a key refuses leave their traces too.
        let forms = ["M", "http://M.localhost:9/M", "/M", "M.localhost:9", "CN=M", "host=M"];
        let is_accepted = |form: &str| {
            let change = json!({key.name: form.replace('M', marker)});
            let (status, response) = node.request("PATCH", dwcp_api::paths::CONFIG, Some(&change)).unwrap();
            assert!(!response.contains(SECRET), "{response}");
            status == 200
        };
        let is_planted = forms.into_iter().any(is_accepted);
        assert!(is_planted || key.privacy != Privacy::Secret, "{}", key.name);
        planted += usize::from(is_planted);
    }
    assert!(planted >= 15, "only {planted} keys have a marker");
    let file = node.home.join("dwcp.yaml");
    let mistakes =
        format!("rollout.webhook: chat.example/{SECRET}\nmode: {PRIVATE}\n'webhook:https://{SECRET}': 1\n");
    fs::write(&file, mistakes).unwrap();
    let reload = node.run("config reload");
    assert!(reload.code != 0 && !reload.output().contains(SECRET), "{}", reload.output());
    node.until("it is degraded", || {
        node.text("/health").is_some_and(|health| health.contains("fix the file"))
    });
}

/// The response of every route that reads, to this test's own account or to `user`.
fn responses(api: &str, node: &Node, user: Option<u32>) -> Vec<(String, String)> {
    let description = node.get(dwcp_api::paths::OPENAPI).unwrap();
    let described = description["paths"].as_object().unwrap().iter();
    // A stream of events would not end.
    let readable = described.filter(|(path, item)| item["get"].is_object() && !path.ends_with("}/events"));
    let mut routes: Vec<String> = readable
        .map(|(path, _)| {
            let segments =
                path.split('/').map(|segment| if segment.starts_with('{') { "1" } else { segment });
            segments.collect::<Vec<_>>().join("/")
        })
        .collect();
    assert!(routes.len() > 60, "{routes:?}");
    routes.extend(["/health?verbose=true", "/page/caller"].map(str::to_owned));
    let queries = ["amst/config?origin=true", "config?origin=true", "events?limit=1000", "logs?limit=1000"];
    routes.extend(queries.map(|query| format!("/api/v1/dwcp/{query}")));
    routes.into_iter().map(|route| (route.clone(), get(api, &route, user))).collect()
}

fn get(address: &str, route: &str, user: Option<u32>) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-q", "--silent", "--show-error", "--noproxy", "*", &format!("http://{address}{route}")]);
    if let Some(user) = user {
        curl.uid(user).gid(user).current_dir("/");
    }
    let output = curl.output().unwrap();
    assert!(output.status.success(), "{route}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The content of a support archive, which is not compressed.
fn report(node: &Node, flags: &str) -> (String, String) {
    let file = node.home.join("report.tar");
    node.ok(format!("report --output {} {flags}", file.display()).trim());
    (format!("report {flags}"), String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned())
}

#[track_caller]
fn assert_absent(places: &[(String, String)], markers: &[&str]) {
    for (place, text) in places {
        for marker in markers {
            let line = text.lines().find(|line| line.contains(marker));
            assert_eq!(line, None, "{place} has {marker}");
        }
    }
}
