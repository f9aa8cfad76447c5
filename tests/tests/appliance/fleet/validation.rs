//! `dwcp validate` on real nodes. They have no sandbox and may be slow, so only the checks that depend on neither are
//! expected to pass.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use dwcp_testkit::Fleet;
use serde_json::{Value, json};

const EXPECTED_TO_PASS: &str = "I1 I2 I3 I5 I6 I7 H1 H2 H3 H6 P1 P2 P4 S7 M2 M3 M7 F2 F3 F5 N1 N2 N3 N4 N5";

fn check<'a>(node: &'a Value, id: &str) -> &'a Value {
    node["checks"].as_array().unwrap().iter().find(|check| check["id"] == id).unwrap()
}

fn assert_passes(node: &Value) {
    for id in EXPECTED_TO_PASS.split(' ') {
        assert_eq!(check(node, id)["status"], "pass", "{}: {}", node["node"], check(node, id));
    }
}

#[test]
fn a_standalone_node_transfers_to_itself_and_keeps_its_configuration() {
    let fleet = Fleet::start(1, |_| json!({}));
    let node = &fleet[0];
    let hash = || node.get("/api/v1/dwcp/config").unwrap()["hash"].clone();
    let before = hash();
    let finished = node.run("--timeout 60s validate --output reports");
    assert!(
        finished.stdout.ends_with("\n❌ VALIDATION FAILED - NO-GO\n"),
        "{}{}",
        finished.stdout,
        finished.stderr
    );
    let report = fs::read(node.home.join("reports/validation-report.json")).unwrap();
    assert_passes(&serde_json::from_slice::<Value>(&report).unwrap()["nodes"][0]);
    assert_eq!(node.get("/api/v1/dwcp/incoming").unwrap()["transfers"][0]["peer"], "dwcp-validate");
    assert_eq!(hash(), before);
    let (_, metrics) = node.request("GET", "/metrics", None).unwrap();
    assert!(!metrics.contains("\ndwcp_backup_size_bytes"), "the integrity check counted as a backup");
    assert!(node.run("--timeout 60s validate --quick").stdout.contains("\n✓ AMST Streams: PASSED\n"));
}

#[test]
fn each_member_checks_its_own_host_and_an_unreachable_one_is_no_go() {
    let fleet = Fleet::form(2);
    for (member, mode) in fleet.iter().zip([0o640, 0o644]) {
        fs::set_permissions(member.home.join("dwcp.yaml"), fs::Permissions::from_mode(mode)).unwrap();
    }
    for (member, other) in [(&fleet[0], "lyon"), (&fleet[1], "paris")] {
        let ping = || member.request("POST", &format!("/api/v1/dwcp/peers/{other}/ping"), None);
        member.until("the members are data peers", || {
            serde_json::from_str::<Value>(&ping()?.1).ok()?["rtt_ns"].as_u64()
        });
    }
    let validate = |fleet: &Fleet| -> Value {
        serde_json::from_str(&fleet[0].run("--json validate --cluster --no-report").stdout).unwrap()
    };
    let report = validate(&fleet);
    let [paris, lyon] = [&report["nodes"][0], &report["nodes"][1]];
    assert_eq!([&paris["node"], &lyon["node"]], ["paris", "lyon"]);
    [paris, lyon].into_iter().for_each(assert_passes);
    assert_eq!([&check(paris, "I4")["status"], &check(lyon, "I4")["status"]], ["pass", "fail"]);

    fleet[1].kill();
    let members = || fleet[0].get("/api/v1/dwcp/cluster/members");
    fleet[0].until("lyon is unreachable", || (members()?["members"][1]["reached"] == false).then_some(()));
    let report = validate(&fleet);
    assert_eq!(report["verdict"], "NO-GO");
    assert_eq!(check(&report["nodes"][0], "N3")["status"], "fail");
    assert!(report["nodes"][1]["checks"].as_array().unwrap().iter().all(|check| check["status"] == "skip"));
}
