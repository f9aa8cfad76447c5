//! Setting up a fleet, and keeping it across crashes.
use dwcp_testkit::Fleet;
use nix::sys::signal::Signal;

use super::data::{assert_same, write_tree};

/// The commands follow each other without any wait, as they would in a script.
#[test]
fn four_sites_need_at_most_twelve_commands_up_to_the_first_transfer() {
    let fleet = Fleet::start(4, |_| serde_json::json!({}));
    let (paris, others) = (&fleet[0], &fleet[1..]);
    paris.ok("cluster init");
    let invitations = paris.ok("cluster token --count 3 --label tier=edge");
    let mut copies = Vec::new();
    for (member, invitation) in others.iter().zip(invitations.lines()) {
        member.ok(&format!("cluster join --token {invitation}"));
        copies.push(member.export("data", "--access write --members paris").join("v1"));
    }
    let source = paris.export("builds", "--members paris").join("v1");
    write_tree(&source, 300_000, 1);
    paris.ok("replicate paris:builds/v1 --to tier=edge --into data/");

    assert_eq!(copies.len(), 3);
    copies.iter().for_each(|copy| assert_same(&source, copy));
    let commands: usize = fleet.iter().map(|node| node.commands()).sum();
    assert!(commands <= 12, "{commands} commands");
}

#[test]
fn members_and_exports_survive_crashes() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let export = lyon.export("data", "--access write --members paris");

    let control = paris.control();
    paris.signal("dwcp-control", Signal::SIGKILL);
    lyon.restart();
    paris.until("control is restarted", || (paris.control() != control).then_some(()));
    paris.wait_until_ready();
    fleet.wait_for_members(2);

    let source = paris.home.join("tree");
    write_tree(&source, 300_000, 1);
    paris.ok(&format!("send {} lyon:data/", source.display()));
    assert_same(&source, &export.join("tree"));
}
