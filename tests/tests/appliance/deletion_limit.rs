//! Passes that free space between configured peers, and `--max-delete`, which limits all passes together.
use crate::appliance::pair::Pair;

#[test]
fn the_copying_pass_gets_only_the_rest_of_the_limit() {
    let pair = Pair::start();
    pair.must("mkdir src; ln -s elsewhere src/docs");
    for command in ["send", "sync"] {
        pair.must(
            "rm -rf b/incoming/m; mkdir -p b/incoming/m/docs; cd b/incoming/m; touch old1 old2 docs/1 docs/2",
        );
        let mirror =
            |limit| format!("dwcp {command} -rl --delete-before --max-delete={limit} src/ b:incoming/m/");
        pair.fails(&mirror(3), "exceeds --max-delete=3");
        assert_eq!(pair.must("cd b/incoming/m; find . -type f | sort"), "./docs/1\n./docs/2\n");
        pair.must(&format!("touch b/incoming/m/old1; {}; test -L b/incoming/m/docs", mirror(3)));
    }
}

#[test]
fn a_repeated_command_finds_its_transfer() {
    let pair = Pair::start();
    pair.must("mkdir -p src b/incoming/m; touch src/new b/incoming/m/old");
    let send = "dwcp send -r --delete-before --idempotency-key nightly src/ b:incoming/m/";
    pair.must(&format!("{send} --max-delete=10; test ! -e b/incoming/m/old; {send} --max-delete=10"));
    pair.fails(send, "used for another transfer");
}

#[test]
fn a_mirror_that_lacks_space_deletes_early() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    let listed = pair.must(
        "mkdir -p src/new b/incoming/m; mount -t tmpfs -o size=5M disk b/incoming/m; trap 'umount -l b/incoming/m' EXIT
        head -c 3M /dev/urandom > src/new/file; head -c 3M /dev/urandom > b/incoming/m/old
        dwcp sync -rti --delete --max-delete=1 src/ b:incoming/m/; diff -r src b/incoming/m",
    );
    assert!(listed.contains("*deleting   old") && listed.contains("new/file"), "{listed}");
    pair.must("dwcp transfers show 1; ! dwcp transfers show 2");
}

#[test]
fn a_detached_transfer_deletes_first() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    pair.must(
        "mkdir -p src b/incoming/m; mount -t tmpfs -o size=5M disk b/incoming/m; trap 'umount -l b/incoming/m' EXIT
        head -c 3M /dev/urandom > src/new; head -c 3M /dev/urandom > b/incoming/m/old
        dwcp transfers follow $(dwcp send --detach --delete-before src/ b:incoming/m/); diff -r src b/incoming/m",
    );
}
