//! Setting up a fleet, and keeping it across crashes.
use nix::sys::signal::Signal;

use super::data::{assert_same, write_tree};
use super::harness::Fleet;

#[test]
fn members_and_exports_survive_crashes() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let export = lyon.export("data", "--access write");
    for (member, peer) in [(paris, lyon), (lyon, paris)] {
        let identity = peer.get("/api/v1/dwcp/status").unwrap()["fingerprint"].clone();
        let file = std::fs::read_to_string(peer.home.join("dwcp.yaml")).unwrap();
        let address = serde_json::from_str::<serde_json::Value>(&file).unwrap()["peer"]["listen"].clone();
        let [identity, address] = [&identity, &address].map(|text| text.as_str().unwrap());
        member.ok(&format!("peers add {} {address} {identity}", peer.name));
    }
    assert_eq!(fleet.iter().map(|member| member.commands()).sum::<usize>(), 6);

    let control = paris.pid("dwcp-control");
    paris.signal("dwcp-control", Signal::SIGKILL);
    lyon.restart();
    paris.until("control is restarted", || (paris.pid("dwcp-control") != control).then_some(()));
    paris.wait_until_ready();
    fleet.wait_for_members(2);

    let source = paris.home.join("tree");
    write_tree(&source, 300_000, 1);
    paris.ok(&format!("send {} lyon:data/", source.display()));
    assert_same(&source, &export.join("tree"));
}
