//! A full and an incremental stream restore a subvolume on another btrfs, and a truncated stream is not stored.
use crate::recipes::container::{Container, has_btrfs};
use crate::recipes::page::Recipe;

/// Makes `btrfs send` fail after a part of its output.
const TRUNCATE_SEND: &str = r#"
cat > /usr/local/bin/btrfs <<END
#!/bin/sh
test \$1 = send || exec $(command -pv btrfs) "\$@"
$(command -pv btrfs) "\$@" | head -c 100
exit 1
END
chmod 755 /usr/local/bin/btrfs
"#;

#[test]
fn a_chain_of_streams_restores_the_subvolume() {
    if !has_btrfs() {
        return;
    }
    let Some(hosts) = Container::boot(["paris", "berlin"]) else { return };
    let [paris, berlin] = &hosts;
    let recipe = Recipe::open("btrfs-send.md", &hosts);
    paris.mount_btrfs("/srv/pool");
    paris.mount_btrfs("/srv/new");
    paris.add_peer(berlin);
    paris.ok("btrfs subvolume create /srv/pool/data; cd /srv/pool/data
              head -c 4M /dev/urandom > large; seq 1000 | tee edited deleted; chown 1234 edited");
    recipe.ok("Send a full snapshot");
    paris.ok("cd /srv/pool/data; echo more >> edited; rm deleted; mv large renamed");

    paris.ok(TRUNCATE_SEND);
    assert_ne!(recipe.run("Send the changes").code, 0);
    assert_eq!(berlin.ok("ls /srv/backups"), "data.1.btrfs");
    paris.ok("rm /usr/local/bin/btrfs; btrfs subvolume delete /srv/pool/data.2");

    recipe.ok("Send the changes");
    berlin.ok("test $(stat -c %s /srv/backups/data.2.btrfs) -lt 100000");
    recipe.ok("Restore");
    assert_eq!(paris.listing("/srv/new/data"), paris.listing("/srv/pool/data"));
    paris.ok("touch /srv/new/data/writable; test ! -e /srv/pool/data.1");
}
