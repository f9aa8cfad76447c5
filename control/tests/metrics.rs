//! The metrics page as Prometheus sees it: promtool accepts it, and it has every series that the alert tests use. The
//! promtool check is skipped with a message if the tool is missing; `cargo xtask setup --for test` installs it.
use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dwcp_testkit::until;

use crate::paths;
use crate::support::dataplane::FakeDataplane;
use crate::support::{Control, Site};

/// promtool's warnings about metric names that must stay for compatibility, or that match such a name.
const ALLOWED: &[&str] = &[
    "dwcp_latency_p99_ms metric names should not contain abbreviated units",
    "dwcp_data_latency_p99_ms metric names should not contain abbreviated units",
    "dwcp_transport_latency_milliseconds use base unit \"seconds\" instead of \"milliseconds\"",
];

/// Metric families that the alert tests use but this node lacks. The node has no cluster, certificate, tunnel, schedule,
/// RDMA port or scored forecast, and the machine may have no interface that reports its speed. The appliance tests check the
/// labels of schedules, and of blocked and failed work.
const EXTERNAL_SERIES: &[&str] = &[
    "dwcp_acp_",
    "dwcp_ass_",
    "dwcp_itp_",
    "dwcp_order_",
    "dwcp_release_",
    "dwcp_schedule_",
    "dwcp_incoming_schedule_",
    "dwcp_tls_",
    "dwcp_tunnel_",
    "dwcp_rdma_up",
    "dwcp_work_",
    "dwcp_link_capacity_",
    "dwcp_pba_prediction_",
];

/// Exercises everything that creates a series, and returns the metrics page.
fn page(control: &Control, dataplane: &mut FakeDataplane, copy: &Path) -> String {
    until("ready", || (control.get("/ready").status == 200).then_some(()));
    let id = control.submit();
    dataplane.next();
    paths::report(dataplane, &[paths::FIBRE, paths::DSL]);
    dataplane.progress(id, 1, 40);
    control.wait_for_state(id, "running");
    until("the paths", || control.get("/metrics").text().find("dwcp_path_up{"));
    let body = format!("{{\"output\": {:?}}}", copy.display().to_string());
    let response = control.request("POST", "/api/v1/dwcp/backup", &body);
    assert!(response.status < 300, "{}", response.text());
    control.get("/metrics").text()
}

fn promtool() -> Option<Command> {
    let target = std::env::current_exe().ok()?.ancestors().nth(3)?.join("tools/promtool");
    let found = [target, PathBuf::from("promtool")]
        .into_iter()
        .find(|program| Command::new(program).arg("--version").output().is_ok());
    if found.is_none() {
        println!("skipped: promtool is not installed (cargo xtask setup --for test)");
    }
    found.map(Command::new)
}

/// promtool's warnings, one per line.
fn lint_output(mut promtool: Command, page: &str) -> Vec<String> {
    let mut child = promtool
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(page.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let reported = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    reported.concat().lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect()
}

/// Splits `name{label="text",…}` into the metric name and the label names.
fn parts(series: &str) -> (String, BTreeSet<String>) {
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let labels = labels.trim_end_matches('}').split("\",").filter_map(|label| label.split_once("=\""));
    (name.to_owned(), labels.map(|(label, _)| label.to_owned()).collect())
}

#[test]
fn prometheus_accepts_the_page_and_finds_every_series_of_the_alerts() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 2);
    let control = site.start();
    let page = page(&control, &mut dataplane, &site.path("copy.db"));

    let samples = page.lines().filter(|line| !line.starts_with('#'));
    let scraped: Vec<(String, BTreeSet<String>)> =
        samples.filter_map(|line| line.rsplit_once(' ')).map(|(series, _)| parts(series)).collect();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/prometheus");
    let read = |name| std::fs::read_to_string(directory.join(name)).unwrap();
    let rules = ["dwcp.rules.test.yml", "dwcp.rules.day.test.yml"].map(read).concat();
    let tried = rules.lines().filter_map(|line| line.trim().strip_prefix("- {series: '")?.split('\'').next());
    // Prometheus and kube-state-metrics provide some series.
    for series in
        tried.filter(|series| !["up{", "scrape_", "kube_"].iter().any(|other| series.starts_with(other)))
    {
        let (name, mut labels) = parts(series);
        // Prometheus adds these.
        labels.retain(|label| label != "job" && label != "instance");
        let is_scraped = scraped.iter().any(|(other, has)| *other == name && labels == *has);
        assert!(
            is_scraped || EXTERNAL_SERIES.iter().any(|prefix| name.starts_with(prefix)),
            "no scrape has {series}"
        );
    }

    let Some(promtool) = promtool() else { return };
    let reported = lint_output(promtool, &page);
    let new: Vec<&String> = reported.iter().filter(|line| !ALLOWED.contains(&line.as_str())).collect();
    assert!(new.is_empty(), "{new:#?}");
}
