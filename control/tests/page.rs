//! The status page in a real browser: it loads the node's data and escapes all of it. Skipped with a message if
//! Chromium is not installed.
mod support;

use std::process::{Command, Stdio};

use support::dataplane::FakeDataplane;
use support::{Control, Site, TRANSFER, wait_for};

/// The page's DOM a few seconds after loading; `None` without a browser.
fn opened(control: &Control) -> Option<String> {
    browse(control, &["--dump-dom".into()])
}

/// Saves a screenshot on request: `DWCP_SCREENSHOT=FILE cargo test --package dwcp-control --test page`.
fn screenshot(control: &Control) {
    if let Some(file) = std::env::var_os("DWCP_SCREENSHOT") {
        let file = format!("--screenshot={}", std::path::PathBuf::from(file).display());
        browse(control, &[file, "--window-size=1280,1400".into(), "--hide-scrollbars".into()]);
    }
}

fn browse(control: &Control, what: &[String]) -> Option<String> {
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
    browser.arg(format!("http://{}/", control.address)).stderr(Stdio::null());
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
    wait_for("ready", || (control.get("/ready").status == 200).then_some(()));
    let id = control.submit();
    dataplane.next();
    let dry_run = TRANSFER.replace(r#""direction""#, r#""options":{"dry_run":true},"direction""#);
    assert_eq!(control.request("POST", "/api/v1/dwcp/transfers", &dry_run).status, 201);
    dataplane.emit(0, &dwcp_abi::ipc::Event::Incoming(support::incoming::running(1)));
    dataplane.progress(id, 1, 40);
    control.wait_for_state(id, "running");
    let Some(document) = opened(&control) else { return };
    let text = |part: &str| assert!(document.contains(part), "{part} is not in {document}");
    text("<dd id=\"health\" class=\"good\">healthy</dd>");
    text("DWCP &lt;b id=x&gt;berlin&lt;/b&gt;");
    assert!(!document.contains("<b id=\"x\"") && !document.contains("<b id=x>"), "a name became markup");
    text(">running<");
    text("/srv/a and 1 more<");
    text("/srv/a and 1 more (dry run)<");
    text(">paris<");
    text(">forecast<");
    text(">in-1<");
    text("in/&lt;u id=y&gt;");
    text("transfer");
    screenshot(&control);
    let rows = document.matches("<i style=\"width:").count();
    text("id=\"dayerrors\" class=\"\">0<");
    assert!(rows >= 3, "two workers and a transfer have meters, found {rows}");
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
