//! A running node removes its expired files.
use std::fs::File;
use std::time::{Duration, SystemTime};

use serde_json::json;

use crate::appliance::pair::Pair;

#[test]
fn an_idle_node_removes_a_report_after_the_retention_period_of_transfers() {
    let pair = Pair::start();
    pair.must("echo 1 > file; dwcp sync -ai file b:incoming/old; dwcp sync -ai file b:incoming/new");
    let report = |job: u64| pair.a.home.join(format!("state/attachments/{job}.report"));
    let margin = Duration::from_secs(600);
    File::open(report(1)).unwrap().set_modified(SystemTime::now() - margin).unwrap();
    File::open(report(2)).unwrap().set_modified(SystemTime::now() + margin).unwrap();
    pair.a.configure(&json!({"state": {"keep_transfers": "1m"}}));
    pair.a.until("the old report is removed", || !report(1).exists());
    assert!(report(2).exists());
}
