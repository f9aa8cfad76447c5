//! Snapshots share unchanged files, only a complete run rotates them, and an old one restores the tree of its day.
use crate::recipes::container::Container;
use crate::recipes::page::Recipe;

#[test]
fn an_old_snapshot_survives_changes_and_failed_runs() {
    let Some(hosts) = Container::boot(["paris", "berlin"]) else { return };
    let [paris, berlin] = &hosts;
    let recipe = Recipe::open("snapshots.md", &hosts);
    paris.ok("mount --mkdir -t tmpfs data /srv/data; cd /srv/data
              seq 1000 | tee unchanged edited deleted private; chown 1234:5678 edited; ln -s edited link");
    let original = paris.listing("/srv/data");
    recipe.ok("Install the script");
    recipe.ok("Take a snapshot");
    // The first snapshot gets the date that the page restores, and 30 predecessors.
    berlin.ok("cd /srv/snapshots; mv 20* 2025-03-01T020000; ln -sfn 20* latest
               mkdir 2025-01-{01..30}T020000");

    let history = || berlin.ok("cd /srv/snapshots; ls -d 20*; readlink latest");
    let before = history();
    paris.ok("head -c 2M /dev/urandom > /srv/data/large");
    berlin.ok("mount -o remount,size=1M /srv");
    assert_ne!(recipe.run("Take a snapshot").code, 0, "the disk is full");
    assert_eq!(history(), before);

    berlin.ok("mount -o remount,size=1G /srv");
    paris.ok("cd /srv/data; echo more >> edited; rm deleted; chmod 600 private");
    recipe.ok("Take a snapshot");
    assert_eq!(berlin.listing("/srv/snapshots/latest"), paris.listing("/srv/data"));
    berlin.ok("cd /srv/snapshots; test latest/unchanged -ef 2025-03-01T020000/unchanged
               test $(ls -d 20* | wc -l) = 30; test ! -e 2025-01-02T020000");

    let before = history();
    paris.ok("umount --lazy /srv/data");
    assert_ne!(recipe.run("Take a snapshot").code, 0, "the source is not mounted");
    assert_eq!(history(), before);
    recipe.ok("Restore");
    assert_eq!(paris.listing("/srv/restored"), original);
}
