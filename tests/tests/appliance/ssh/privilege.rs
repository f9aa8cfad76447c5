//! Metadata that only root may set: security labels, `--super`, and `--fake-super` in exchange with rsync.
use std::fs;

use dwcp_testkit::{Need, require};

use super::local::Host;

/// Creates the tree `s`. The far end runs as nobody, and `same` lets rsync compare a copy with `s`.
const SET_UP: &str = r#"
    chmod 777 .; mkdir bin; cp "$(command -v dwcp)" bin; PATH=$PWD/bin:$PATH
    echo 'shift; exec setpriv --reuid 65534 --regid 65534 --clear-groups sh -c "$*"' >shell
    mkdir -p s/locked; echo a >s/locked/small; seq 1000 >s/medium; seq 50000 >s/large; ln s/large s/other
    ln -s large s/link; mkfifo s/pipe; mknod s/disk b 8 1; ln s/disk s/disk2
    chown -hR 1234:4321 s; chmod 4711 s/large; chmod 0 s/locked/small; chmod 1500 s/locked
    setfacl -m u:77:rw,g:88:r s/medium; setfacl -d -m u:77:rx s/locked
    setfattr -n user.note -v 1 s/medium; setfattr -n trusted.mark -v 2 s/large
    setfattr -h -n security.label -v 3 s/medium s/locked s/link s/disk
    same() { test "$(rsync -naHAXci --delete s/ $1)" = ''; }
"#;

fn as_root(script: &str) {
    let host = Host::new();
    let programs = ["rsync", "setfacl", "setfattr"].map(Need::Program);
    if require(&[Need::Mounts, Need::OtherUsers, Need::DeviceNodes]) && require(&programs) {
        fs::write(host.path().join("script"), format!("{SET_UP}{script}")).unwrap();
        host.must("unshare -m sh -ex script");
    }
}

#[test]
fn root_copies_and_updates_the_labels_of_all_kinds_of_entries() {
    as_root(
        "dwcp sync -aHAX s/ d; same d
         setfattr -h -n security.label -v 4 s/link s/medium; setfattr -x security.label s/disk
         dwcp sync -aHAX s/ d; same d",
    );
}

#[test]
fn super_fails_if_the_receiver_cannot_set_owners() {
    as_root(
        "dwcp sync -a s/medium far:plain; dwcp sync -a --super s/medium kept
         dwcp sync -a --super s/medium far:lost 2>errors || code=$?; test $code = 23; grep 'super.*owner' errors
         dwcp sync -a --no-super s/medium own; test $(stat -c %u own) = 0",
    );
}

#[test]
fn each_program_restores_and_continues_the_fake_backup_of_the_other() {
    as_root(
        "dwcp sync -aHAX -M--fake-super s/ far:ours; rsync -aHAX -M--fake-super s/ far:theirs
         # With -X, rsync 3.5.0 does not store the default ACL of a new directory.
         rsync -aHA -M--fake-super s/ far:theirs
         test \"$(find ours ! -user 65534 -o -perm /7000 -o ! -type f ! -type d)\" = ''
         rsync -aHAX -M--fake-super far:ours/ by-rsync; same by-rsync
         for backup in ours theirs; do
             dwcp sync -aHAX --rsync-path='rsync --fake-super' far:$backup/ from-$backup; same from-$backup
             test \"$(dwcp sync -aiHAX -M--fake-super s/ far:$backup)\" = ''
         done",
    );
}

#[test]
fn a_fake_backup_follows_changes_that_keep_size_and_time() {
    as_root(
        "dwcp sync -aHAX -M--fake-super s/ far:old; cp -a old updated
         chown 5 s/medium; setfacl -k s/locked; ln -sf other s/link; rm s/pipe; touch -r old/pipe s/pipe
         touch -h -r old/link s/link
         dwcp sync -aHAX -M--fake-super s/ far:updated; dwcp sync -aHAX -M--fake-super --link-dest=../old s/ far:new
         test old/large -ef new/large -a ! old/medium -ef new/medium
         for backup in updated new; do dwcp sync -aHAX --fake-super -M--super $backup/ from-$backup; same from-$backup; done
         setfattr -n user.rsync.%stat -v nonsense new/medium
         dwcp sync -a --fake-super new/ damaged 2>errors || code=$?; test $code = 23; grep 'medium.*%stat' errors",
    );
}

#[test]
fn directories_of_a_backup_keep_their_acls_and_faked_owners() {
    as_root(
        "setfacl -m u::rwx,u:5:rx s/locked; mkdir empty
         dwcp sync -aAX s/ real; dwcp sync -aAX --delete --backup-dir=../real-old empty/ real
         dwcp sync -aAX -M--fake-super s/ far:fake; dwcp sync -aAX -M--fake-super --delete --backup-dir=../old empty/ far:fake
         dwcp sync -aAX -M--fake-super far:old/ restored
         acl=$(cd s; getfacl locked)
         for copy in real-old restored; do test \"$acl\" = \"$(cd $copy; getfacl locked)\"; done",
    );
}

#[test]
fn each_file_that_lacks_its_attributes_fails_and_is_not_moved() {
    as_root(
        "mkdir ram; mount -t ramfs ram ram
         dwcp sync -aX --remove-source-files s/large s/link ram/ 2>errors || code=$?
         test $code = 23 -a -f s/large; grep 'large.*attributes' errors; grep 'link.*attributes' errors",
    );
}
