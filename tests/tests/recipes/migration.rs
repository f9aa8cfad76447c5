//! A migration preserves all metadata, and its verification finds a change that size and time do not show.
use crate::recipes::container::Container;
use crate::recipes::page::Recipe;
use crate::recipes::{assert_contains, is_installed};

#[test]
fn the_new_server_gets_an_exact_copy() {
    if !["setfacl", "setfattr"].into_iter().all(is_installed) {
        return;
    }
    let Some(hosts) = Container::boot(["old", "new"]) else { return };
    let [old, new] = &hosts;
    let recipe = Recipe::open("migration.md", &hosts);
    old.ok("mount --mkdir -t tmpfs data /srv/data; cd /srv/data
            seq 1000 | tee shared edited deleted database; touch -d 2020-01-01 database
            chown 1234:5678 shared; setfacl -m u:4321:rw shared; setfattr -n trusted.tag -v blue shared
            ln shared hard; ln -s shared soft; mkfifo pipe; truncate -s 8M sparse");
    recipe.ok("Copy while the server is in use");
    old.ok("cd /srv/data; echo more | tee -a edited added; rm deleted
            sed -i s/1/2/ database; touch -d 2020-01-01 database");
    recipe.ok("Copy the last changes");
    assert_contains(&old.run("touch /srv/data/late").stderr, "Read-only");

    assert_eq!(recipe.ok("Verify"), ">fc........ database\n");
    recipe.ok_with("Verify", &[("--dry-run", "")]);
    assert_eq!(recipe.ok("Verify"), "");
    assert_eq!(new.listing("/srv/data"), old.listing("/srv/data"));
    new.ok("cd /srv/data; test shared -ef hard; test $(stat -c %b sparse) = 0
            getfacl -n shared | grep user:4321:rw; getfattr -n trusted.tag shared | grep blue");

    // The storage suite covers real NFS and SMB mounts.
    let from_nas = "A NAS that cannot run DWCP";
    new.ok("mount --mkdir -t tmpfs nas /mnt/nas; cd /mnt/nas
            mkdir -p .snapshot photos/@eaDir '#recycle'; echo a > photos/a; mount -o remount,ro /mnt/nas");
    recipe.ok(from_nas);
    new.ok("umount /mnt/nas");
    assert_ne!(recipe.run(from_nas).code, 0);
    assert_eq!(new.ok("cd /srv/share; find"), ".\n./photos\n./photos/a");
}
