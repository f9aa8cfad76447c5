//! The status page in a real browser: it loads the node's data and escapes all of it. Skipped with a message if
//! Chromium is not installed.
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::support;
use crate::support::dataplane::FakeDataplane;
use crate::support::{Control, Site, TRANSFER};

const FLEET: &str = "/api/v1/dwcp/fleet";

/// The page's DOM a few seconds after loading; `None` without a browser.
fn opened(address: &str) -> Option<String> {
    browse(address, &["--dump-dom".into()])
}

/// Saves a screenshot on request: `DWCP_SCREENSHOT=FILE cargo test --package dwcp-control --test control page::`.
fn screenshot(control: &Control) {
    if let Some(file) = std::env::var_os("DWCP_SCREENSHOT") {
        let file = format!("--screenshot={}", std::path::PathBuf::from(file).display());
        browse(&control.address, &[file, "--window-size=1280,1400".into(), "--hide-scrollbars".into()]);
    }
}

fn browse(address: &str, what: &[String]) -> Option<String> {
    let profile = tempfile::tempdir().unwrap();
    let mut browser = Command::new("timeout");
    browser.args([
        "60",
        "chromium",
        "--headless",
        "--no-sandbox",
        "--disable-gpu",
        "--virtual-time-budget=4000",
    ]);
    browser.arg(format!("--user-data-dir={}", profile.path().display())).args(what);
    browser.arg(format!("http://{address}/")).stderr(Stdio::null());
    let output = browser.output().ok().filter(|output| output.status.success());
    if output.is_none() {
        println!("skipped: chromium is not installed, or cannot run here");
    }
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn page_loads_its_data_and_escapes_names() {
    let site = Site::new();
    site.configure("node: {name: '<b id=x>berlin</b>'}\n");
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 2);
    let control = site.start();
    until("ready", || (control.get("/ready").status == 200).then_some(()));
    let id = control.submit();
    dataplane.next();
    let dry_run = TRANSFER.replace(r#""direction""#, r#""options":{"dry_run":true},"direction""#);
    assert_eq!(control.request("POST", "/api/v1/dwcp/transfers", &dry_run).status, 201);
    dataplane.emit(0, &dwcp_abi::ipc::Event::Incoming(support::incoming::running(1)));
    dataplane.progress(id, 1, 40);
    control.wait_for_state(id, "running");
    let Some(document) = opened(&control.address) else { return };
    let text = |part: &str| assert!(document.contains(part), "{part} is not in {document}");
    text("<dd id=\"health\" class=\"good\">healthy</dd>");
    text("DWCP &lt;b id=x&gt;berlin&lt;/b&gt;");
    assert!(!document.contains("<b id=\"x\"") && !document.contains("<b id=x>"), "a name became markup");
    text(">running<");
    text("/srv/a and 1 more → in/x<");
    text("/srv/a and 1 more → in/x (dry run)<");
    text(">paris<");
    text(">forecast<");
    text(">in-1<");
    text("in/&lt;u id=y&gt;");
    text("transfer");
    text("hidden=\"\"><h2>sites and their links");
    screenshot(&control);
    let rows = document.matches("<i style=\"width:").count();
    text("id=\"dayerrors\" class=\"\">0<");
    assert!(rows >= 3, "two workers and a transfer have meters, found {rows}");
}

/// The document without the script, whose source has the texts that the tests look for.
fn rendered(document: &str) -> &str {
    document.split("<script>").next().unwrap()
}

fn table<'a>(document: &'a str, id: &str) -> &'a str {
    document.split(&format!("<table id=\"{id}\">")).nth(1).unwrap().split("</table>").next().unwrap()
}

#[test]
fn a_killed_member_is_shown_as_unreachable() {
    let mut nodes = support::nodes::cluster(2);
    let other = |node: &support::nodes::Node| {
        let fleet = node.control().get(FLEET).json();
        fleet["members"].as_array()?.iter().find(|member| member["name"] == "node-2").cloned()
    };
    until("the other member's traffic", || other(&nodes[0]).filter(|member| member["traffic"].is_object()));
    nodes[1].kill();
    let dead = until("its loss", || other(&nodes[0]).filter(|member| member["state"] == "unreachable"));
    assert_eq!(dead["traffic"], Value::Null);
    let Some(document) = opened(&nodes[0].control().address) else { return };
    let sites = table(&document, "sites");
    assert!(sites.contains(">node-2</a></td><td class=\"bad\">unreachable, seen "), "{sites}");
    assert!(sites.contains(">node-1<") && table(&document, "orders").contains("no order is running"));
}

/// Opens the page through a relay that replaces the fleet and the rates, and stops answering after one refresh. The
/// relay appends `script` to the page.
fn opened_until_control_stops(control: &Control, fleet: &Value, script: &str) -> Option<String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let rates = json!({"sent_bytes_per_s": vec![3 << 20; 300], "received_bytes_per_s": vec![0; 300]});
    let (is_stopped, is_finished) = (AtomicBool::new(false), AtomicBool::new(false));
    let relay = |mut stream: TcpStream| {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else { return };
        // The day's history is the last request of the first refresh.
        if is_stopped.fetch_or(path.contains("/history/performance"), Ordering::SeqCst) {
            return;
        }
        let body = match path {
            FLEET => fleet.to_string(),
            "/" => format!("{}<script>{script}</script>", control.get(path).text()),
            "/api/v1/dwcp/history/rates" => rates.to_string(),
            _ => control.get(path).text(),
        };
        let response =
            format!("HTTP/1.1 200 OK\r\ncontent-type: text/html\r\nconnection: close\r\n\r\n{body}");
        drop(stream.write_all(response.as_bytes()));
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for stream in listener.incoming().take_while(|_| !is_finished.load(Ordering::SeqCst)) {
                let relay = &relay;
                scope.spawn(move || relay(stream.unwrap()));
            }
        });
        let document = opened(&address);
        is_finished.store(true, Ordering::SeqCst);
        TcpStream::connect(&address).unwrap();
        document
    })
}

#[test]
fn a_large_fleet_is_shown_as_text_and_marked_stale_if_control_stops() {
    let mut fleet: Value = serde_json::from_str(include_str!("../../cli/tests/fixtures/fleet.json")).unwrap();
    let (member, receiver) = (fleet["members"][1].clone(), fleet["orders"][0]["receivers"][0].clone());
    fleet["members"].as_array_mut().unwrap().extend(vec![member; 97]);
    fleet["orders"][0]["receivers"].as_array_mut().unwrap().extend(vec![receiver; 97]);
    let site = Site::new();
    let Some(document) = opened_until_control_stops(&site.start(), &fleet, "") else { return };
    let document = rendered(&document);
    let text = |part: &str| assert!(document.contains(part), "{part} is not in {document}");
    text("builds/&lt;b id=x&gt;");
    text("tier=&lt;u id=z&gt;");
    text("3 m 5 s (2 m 10 s to 5 m 0 s)");
    text("unreachable, seen 42 s ago");
    let orders = table(document, "orders");
    assert!(orders.matches("<tr").count() <= 21 && orders.contains(">81 more<"), "{orders}");
    assert!(orders.contains("no heartbeat for 42 s") && table(document, "pools").contains(">25 %<"));
    assert!(document.find("id=\"orders\"") < document.find("id=\"graph\""));

    // One refresh fills the whole graph, and labels its axis.
    text("<span>4.00 MiB/s</span><span>2.00 MiB/s</span>");
    text("points=\"0.00,15.50 0.83,15.50 ");

    text("<p id=\"lost\" role=\"alert\">control is not answering");
    text(" s old</p>");
    assert!(!table(document, "sites").contains("healthy") && !document.contains(">healthy"), "{document}");
}

/// Types and clicks as an operator does, and then replaces the page with the visible text of each view.
const TOUR: &str = r##"(async () => {
  const pause = () => new Promise(done => setTimeout(done, 50)), views = [];
  const look = async () => { await pause(); views.push(document.body.innerText); };
  const type = text => { at("filter").value = text; at("filter").dispatchEvent(new Event("input", { bubbles: true })); };
  const click = text => [...document.links].find(link => link.textContent.startsWith(text)).click();
  while (at("lost").hidden) await pause();
  await look();
  type("TIER=edge 777"); await look();
  click("shop&777"); await look();
  click("release v42"); await look();
  click("whole fleet"); at("everyone").click(); await look();
  document.body.textContent = ["", ...views].join("NEXT VIEW");
})()"##;

#[test]
fn one_site_among_a_thousand_is_found_and_explained() {
    let mut fleet: Value = serde_json::from_str(include_str!("../../cli/tests/fixtures/fleet.json")).unwrap();
    let list: Value = serde_json::from_str(include_str!("../../cli/tests/fixtures/releases.json")).unwrap();
    fleet["releases"] = list["destinations"].clone();
    for (pointer, model, numbers) in [
        ("/members", 1, 0..997),
        ("/orders/0/receivers", 0, 0..997),
        ("/releases/0/sites", 1, 0..30),
        ("/releases/0/sites", 2, 30..997),
    ] {
        let items = fleet.pointer_mut(pointer).unwrap().as_array_mut().unwrap();
        for number in numbers {
            let mut item = items[model].clone();
            item["name"] = json!(format!("shop&{number}"));
            item["site"] = item["name"].clone();
            items.push(item);
        }
    }
    let site = Site::new();
    let Some(document) = opened_until_control_stops(&site.start(), &fleet, TOUR) else { return };
    let views: Vec<&str> = document.split("NEXT VIEW").skip(1).collect();
    let [first, filtered, one_site, one_order, everything] = views[..] else { panic!("{document}") };
    let top = first.split("\norders\n").next().unwrap();
    for part in
        ["DWCP paris", "1 hook failed, 31 absent", "&lt;b id=h&gt;", "rerun-hook data/live", "22 more"]
    {
        assert!(top.contains(part), "{part} is not in {top}");
    }
    // A site has a row among the releases, the orders and the members.
    let rows = |view: &str| view.matches("\nshop&amp;").count();
    assert!(rows(first) < 100 && first.contains("workers"), "{first}");
    assert!(rows(filtered) == 3 && !filtered.contains("workers"), "{filtered}");
    assert!(rows(one_site) == 3 && one_site.contains("site shop&amp;777"), "{one_site}");
    assert!(one_order.contains("900 more") && !one_order.contains("builds/v41"), "{one_order}");
    assert_eq!(rows(everything), 3 * 997);
}

#[test]
fn page_may_contact_only_this_node() {
    let site = Site::new();
    let control = site.start();
    let page = control.get("/");
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.contains("default-src 'none'") && policy.contains("connect-src 'self'"), "{policy}");
    assert!(!page.text().contains("http://") && !page.text().contains("https://"), "it needs the internet");
}
