//! In a cluster with an owner key, a member without that key can leave, but cannot take another member's rights.
use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::support::nodes::{MEMBERS, Node, cluster};

const ROSTER: &str = "/api/v1/dwcp/cluster/roster";

#[track_caller]
fn assert_refused(response: (u16, Value), reason: &str) {
    let (status, problem) = response;
    assert!(status == 422 && problem["detail"].to_string().contains(reason), "{status} {problem}");
}

#[test]
fn one_member_of_three_cannot_take_the_name_or_the_settings_of_another() {
    let nodes = cluster(3);
    let roster = nodes[2].request("GET", ROSTER, &Value::Null).1;
    assert_eq!(roster["membership_restricted"], true, "{roster}");
    assert_eq!(
        (&roster["members"][0]["region"], &roster["members"][0]["region_unconfirmed"]),
        (&json!("here"), &json!(false))
    );

    let removal = nodes[2].request("DELETE", &format!("{MEMBERS}?node=node-1"), &Value::Null);
    assert_refused(removal, "needs the owner key");
    let outsider = Node::new(4);
    for member in &nodes[1..] {
        assert_refused(outsider.request("POST", MEMBERS, &member.join_token()), "only with its owner key");
    }
    let path = "/api/v1/dwcp/cluster/values/config/security.loopback_role";
    let (status, problem) = nodes[2].request("PUT", path, &json!({ "value": "admin" }));
    assert!(status == 422 && problem.to_string().contains("per-node setting"), "{problem}");

    assert_eq!(nodes[2].request("DELETE", MEMBERS, &Value::Null).0, 200, "it may leave");
    let mut request = nodes[0].join_token();
    request["region"] = json!("here");
    assert_eq!(outsider.request("POST", MEMBERS, &request).0, 201);
    let entry = until("the new member", || {
        let roster = nodes[0].request("GET", ROSTER, &Value::Null).1;
        roster["members"].as_array()?.iter().find(|member| member["name"] == "node-4").cloned()
    });
    assert_eq!(entry["region_unconfirmed"], true, "{entry}");
    let (_, roster) = nodes[0].request("PATCH", &format!("{ROSTER}/node-4"), &json!({ "region": "here" }));
    assert_eq!(roster["members"][2]["region_unconfirmed"], false, "{roster}");
}
