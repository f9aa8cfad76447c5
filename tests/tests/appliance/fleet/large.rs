//! The smallest cluster in which non-voters hold partial excerpts.
use std::fs;

use dwcp_testkit::{Fleet, Node};
use serde_json::{Value, json};

use super::shops::{self, assert_code, release, version};

const SHOPS: usize = 17;

/// The members that a node has stored. A command would make it fetch all others.
fn known_to(node: &Node) -> Vec<String> {
    let stored: Value =
        serde_json::from_slice(&fs::read(node.home.join("state/members.json")).unwrap()).unwrap();
    stored["members"].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap().to_owned()).collect()
}

/// Removes two shops that do not know each other.
fn take_unacquainted<'a>(shops: &mut Vec<&'a Node>) -> [&'a Node; 2] {
    let one = shops.remove(0);
    let other = shops.iter().position(|other| known_to(one).iter().all(|name| name != other.name));
    [one, shops.remove(other.unwrap())]
}

#[test]
fn shops_that_know_few_members_take_releases_reach_any_member_and_list_all() {
    let fleet = Fleet::start(SHOPS + 1, |_| json!({}));
    let hub = &fleet[0];
    hub.ok("cluster init");
    fleet[1..].iter().for_each(|shop| fleet.join(shop, "--non-voter --label tier=edge", ""));
    shops::add_exports(&fleet);
    let mut shops = hub.until("only the custodians know other shops", || {
        let partial: Vec<&Node> = fleet.iter().filter(|shop| known_to(shop).len() == 2).collect();
        (partial.len() == SHOPS - 3).then_some(partial)
    });
    assert_code(&release(hub, "v1", ""), 0);
    assert!(shops.iter().all(|shop| version(shop) == "v1" && (4..=8).contains(&known_to(shop).len())));

    let [sender, receiver] = take_unacquainted(&mut shops);
    let inbox = receiver.export("inbox", &format!("--access write --members {}", sender.name));
    sender.ok(&format!("send data/live/VERSION {}:inbox/", receiver.name));
    assert!(inbox.join("VERSION").exists());
    let [one, other] = take_unacquainted(&mut shops);
    one.ok(&format!("ping {} --count 1", other.name));

    let [source, receiver] = take_unacquainted(&mut shops);
    fs::write(source.export("outbox", "--members paris").join("sales"), "7").unwrap();
    hub.ok(&format!("copy {}:outbox/sales {}:data/", source.name, receiver.name));
    assert!(receiver.home.join("data/sales").exists());

    let listed = shops.remove(0).json("releases");
    let sites = listed["destinations"][0]["sites"].as_array().unwrap();
    assert_eq!(sites.iter().filter(|site| site["state"] == "current").count(), SHOPS, "{listed}");

    let canary = shops.remove(0);
    assert_ne!(release(hub, "bad", &format!("--canaries {}", canary.name)).code, 0);
    for shop in &shops {
        shop.until("it knows the failed site", || known_to(shop).iter().any(|name| name == canary.name));
    }

    hub.kill();
    let list = shops[0].run("cluster list");
    assert!(list.code == 0 && list.stderr.contains("needs a voter to list all"), "{list:?}");
    let refused = shops[0].run("replicate paris:builds/v1 --to all --into data/");
    assert!(refused.code != 0 && refused.stderr.contains("knows only some members"), "{refused:?}");
    hub.restart();
    hub.ok("cluster token --non-voter");
}
