//! `dwcp validate` on the packaged node, both as root and from inside control's sandbox.
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::booted::system::run;

/// The node needs exactly the two commands that the guide lists. Then every blocking check passes.
pub(crate) fn reaches_go() {
    assert_eq!(blocking_findings(&[]), ["I2", "S3", "S4"]);
    run("systemctl", &["enable", "dwcp.service"]);
    run("systemctl", &["set-property", "--runtime", "dwcp.slice", "CPUQuota=400%", "MemoryMax=80%"]);
    // In namespaces, the host may not pass on the controllers that enforce these limits.
    let controllers = std::fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").unwrap();
    let lacks = |name: &str| !controllers.split_whitespace().any(|controller| controller == name);
    let limits = [("S3", "cpu"), ("S4", "memory")];
    let unenforced: Vec<_> = limits.iter().filter(|(_, name)| lacks(name)).map(|(check, _)| *check).collect();
    assert_eq!(blocking_findings(&[]), unenforced);
    assert!(std::fs::read_to_string("/var/log/dwcp.log").unwrap().contains(r#""component":"dataplane""#));
    if Path::new("/run/dbus/system_bus_socket").exists() {
        assert_eq!(blocking_findings(&["--addr", "http://127.0.0.1:8080"]), unenforced);
    } else {
        println!("skipped: this machine has no D-Bus, which a validation inside control's sandbox needs");
    }
    run("systemctl", &["set-property", "--runtime", "dwcp.slice", "CPUQuota=", "MemoryMax=infinity"]);
    run("systemctl", &["disable", "dwcp.service"]);
}

/// The IDs of the blocking checks that did not pass. An emulated machine is too slow for the latency targets, and may
/// starve a worker, so those results are left out.
fn blocking_findings(options: &[&str]) -> Vec<String> {
    let mut command = Command::new("/usr/bin/dwcp");
    let output = command
        .args(options)
        .args(["--json", "--timeout", "240s", "validate", "--no-report"])
        .output()
        .unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(report["totals"]["total"], 52);
    assert_eq!(output.status.success(), report["verdict"] == "GO");
    let mut findings = Vec::new();
    for check in
        report["nodes"][0]["checks"].as_array().unwrap().iter().filter(|check| check["status"] != "pass")
    {
        println!("{check}");
        let (id, evidence) = (check["id"].as_str().unwrap(), check["evidence"].as_str().unwrap());
        let is_slowness = ["P3", "P5", "P6"].contains(&id) || evidence.contains("has been unresponsive");
        if check["category"] != "Monitoring" && !is_slowness {
            findings.push(id.to_owned());
        }
    }
    findings
}
