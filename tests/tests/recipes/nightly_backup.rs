//! The packaged services back up another user's files, report a failure, and restore them, also on a new machine.
use crate::recipes::assert_contains;
use crate::recipes::container::Container;
use crate::recipes::page::Recipe;

#[test]
fn a_backup_is_checked_and_restored() {
    let Some(hosts) = Container::boot(["paris", "berlin", "lyon"]) else { return };
    let [paris, berlin, lyon] = &hosts;
    let recipe = Recipe::open("nightly-backup.md", &hosts);
    paris.ok("mount --mkdir -t tmpfs data /srv/data; cd /srv/data
              echo good > report.txt; chown 1234:5678 report.txt; chmod 600 report.txt; mkdir mail; touch mail/{1..9}");
    let original = paris.listing("/srv/data");
    hosts.iter().for_each(|host| drop(host.ok("systemctl start dwcp")));
    let invitation = recipe.ok("Invite the sender");
    recipe.ok_with("Add the schedule", &[("INVITATION", invitation.trim())]);
    recipe.ok("Check it every morning");

    paris.ok("umount --lazy /srv/data");
    assert_contains(&paris.run("dwcp schedules run nightly").stderr, "/srv/data is not mounted");
    assert_eq!(recipe.run("Check it every morning").code, 6);

    recipe.ok("Restore a file");
    assert_eq!(paris.ok("cd /srv/restored; cat report.txt; stat -c %u:%a report.txt"), "good\n1234:600");
    let invitation = berlin.ok("dwcp peers invite /srv/backups --append-only 30d");
    recipe.ok_with("Restore everything on a new machine", &[("INVITATION", &invitation)]);
    assert_eq!(lyon.listing("/srv/data"), original);
}
