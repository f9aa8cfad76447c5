//! Members without a vote, changes of roles, and changes of addresses.
use dwcp_testkit::{Fleet, Node, address};
use serde_json::{Value, json};

use super::data::{assert_same, write_tree};

/// The names of the members in a list for which `is_wanted` holds.
fn names(list: &Value, is_wanted: impl Fn(&Value) -> bool) -> Vec<&str> {
    let members = list["members"].as_array().unwrap().iter().filter(|member| is_wanted(member));
    members.map(|member| member["name"].as_str().unwrap()).collect()
}

fn voters(member: &Node, words: &str) -> String {
    names(&member.json(words), |member| member["votes"] == true).join(" ")
}

#[test]
fn non_voters_run_orders_among_themselves_and_change_roles() {
    let fleet = Fleet::start(4, |_| json!({}));
    let [paris, lyon, tokyo, lima] = [0, 1, 2, 3].map(|index| &fleet[index]);
    paris.ok("cluster init");
    fleet[1..].iter().for_each(|member| fleet.join(member, "--non-voter", ""));
    fleet.wait_for_members(4);
    assert_eq!(voters(lima, "cluster list"), "paris");
    let source = lyon.export("builds", "--members lyon").join("v1");
    let copy = tokyo.export("data", "--access write --members lyon").join("v1");
    write_tree(&source, 300_000, 1);
    lyon.ok("copy lyon:builds/v1 tokyo:data/");
    assert_same(&source, &copy);

    // The read is ordered after the order, so `lima` would have the order by now.
    lima.run("cluster get unset");
    let orders = |member: &Node| member.json("orders")["orders"].as_array().unwrap().len();
    assert_eq!([paris, tokyo, lima].map(orders), [1, 1, 0]);
    lima.until("it has the reports of all members", || {
        let view = lima.json("fleet");
        names(&view, |member| member["state"] == "unreachable" || member["state"] == "unknown")
            .is_empty()
            .then_some(())
    });
    let refused = lima.run("config set --cluster transport.fairness=background");
    assert!(refused.code != 0 && refused.stderr.contains("is a non-voter"), "{refused:?}");

    assert_eq!(voters(paris, "cluster promote lyon"), "paris lyon");
    assert_eq!(voters(paris, "cluster demote paris"), "lyon");
    tokyo.until("it follows the new voter", || (voters(tokyo, "cluster list") == "lyon").then_some(()));
    tokyo.ok("cluster set greeting hello");
    assert_eq!(paris.ok("cluster get greeting"), "hello\n");
}

#[test]
fn a_member_publishes_its_new_address() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let moved = address();
    lyon.ok(&format!("config set consensus.listen={moved} consensus.address={moved}"));
    lyon.restart();
    paris.until("it reaches lyon at the new address", || {
        let list = paris.get("/api/v1/dwcp/cluster/members")?;
        (list["members"][1]["address"] == json!(moved) && list["members"][1]["reached"] == true).then_some(())
    });
}
