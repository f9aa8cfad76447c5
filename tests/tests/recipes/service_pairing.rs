//! Pairs two installed services, whose daemons run as the user `dwcp` in separate sandboxes and listen on all addresses.
use crate::recipes::assert_contains;
use crate::recipes::container::Container;

#[test]
fn installed_services_pair_in_two_commands_and_a_revocation_stops_a_transfer() {
    let Some([paris, berlin]) = Container::boot(["paris", "berlin"]) else { return };
    paris.ok("systemctl start dwcp; mkdir /srv/images; head -c 20M /dev/urandom > /srv/images/disk");
    berlin.ok("systemctl start dwcp; mkdir /srv/roots");
    for (directory, fix) in
        [("/srv/roots", "install -d -o dwcp /srv/roots"), ("/opt/new", "dwcp grant --write")]
    {
        let refused = berlin.run(&format!("dwcp peers invite {directory}"));
        assert_eq!(refused.code, 1, "{refused:?}");
        assert_contains(&refused.stderr, fix);
    }
    berlin.ok("test ! -e /opt/new");

    let invitation = berlin.ok("dwcp peers invite /srv/backups --peer paris");
    paris.ok(&format!("dwcp peers accept {invitation}; dwcp send /srv/images berlin:backups/"));
    assert_eq!(berlin.ok("cksum < /srv/backups/images/disk"), paris.ok("cksum < /srv/images/disk"));

    paris.ok(
        "head -c 20M /dev/urandom > /srv/slow; dwcp send --detach --bwlimit 1Mbps /srv/slow berlin:backups/",
    );
    berlin.wait_for("dwcp transfers --incoming | grep running");
    berlin.ok("dwcp peers revoke paris");
    berlin.wait_for("! dwcp transfers --incoming | grep running");
    berlin.ok("test ! -e /srv/backups/slow");
}
