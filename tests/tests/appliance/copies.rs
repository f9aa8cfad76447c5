//! A copy is no more readable than its source, and no baseline outlives its source.
use dwcp_testkit::{Need, require, until};

use crate::appliance::pair::Pair;

#[test]
fn a_stream_is_no_more_readable_than_its_source() {
    let modes = Pair::start().must(
        "umask 022; echo secret > key; chmod 600 key; : > empty; chmod 640 empty; exec 3>&1 > /dev/null 2>&1
         show() { stat -c %a \"$@\" | xargs >&3; }
         dwcp send - b:incoming/file < key; dwcp send - b:incoming/empty < empty; show b/incoming/file b/incoming/empty
         echo text | dwcp send - b:incoming/pipe; (umask 027; dwcp send - b:incoming/program -- echo text)
         show b/incoming/pipe b/incoming/program
         chmod 664 b/incoming/pipe; echo next | dwcp send - b:incoming/pipe; show b/incoming/pipe
         dwcp send - b:incoming/pipe < key; show b/incoming/pipe b/incoming/.pipe.*-previous
         echo text > b/incoming/public
         for name in file empty public; do dwcp fetch b:incoming/$name - > $name.copy; cmp $name.copy b/incoming/$name; done
         show file.copy empty.copy public.copy",
    );
    assert_eq!(modes, "600 640\n644 640\n664\n600 600\n600 640 644\n");
}

#[test]
fn the_image_of_a_block_device_is_private() {
    if !require(&[Need::LoopDevices]) {
        return;
    }
    Pair::start().must(
        r#"head -c 1M /dev/urandom > image; device=$(losetup --find --show image); trap 'losetup --detach $device' EXIT
        mknod -m 660 node b $(stat -c '0x%t 0x%T' $device)
        dwcp send node b:incoming/named; dwcp send - b:incoming/stream < node
        test "$(stat -c %a b/incoming/named b/incoming/stream | xargs)" = '600 600'"#,
    );
}

#[test]
fn a_migrated_configuration_is_no_more_readable_than_its_source() {
    Pair::start().must(
        r#"umask 022; echo 'enabled: true' > private.yaml; cp private.yaml public.yaml; chmod 600 private.yaml; : > old
        dwcp config migrate private.yaml --output new; dwcp config migrate private.yaml --output old
        dwcp config migrate public.yaml --output open
        test "$(stat -c %a new old open | xargs)" = '600 600 644'"#,
    );
}

#[test]
fn a_move_stores_no_baseline_and_a_mirror_drops_those_of_deleted_files() {
    let pair = Pair::start();
    let stored = || pair.must("find a -path '*/baselines/*' -type f ! -name copy | wc -l").trim().to_owned();
    // Baselines of new files are stored only on a slow path.
    pair.must(
        "dwcp config set transport.bandwidth_limit=100Mbps; mkdir moved mirrored
         for name in moved/file mirrored/deleted mirrored/stays; do head -c 300K /dev/urandom > $name; done
         dwcp sync -a --remove-source-files moved/ b:incoming/moved/
         dwcp sync -a --delete mirrored/ b:incoming/mirrored/",
    );
    until("the mirror's files are stored", || {
        pair.must("dwcp baseline list").matches("mirrored/").count() == 2
    });
    assert_eq!(stored(), "2");
    pair.must("rm mirrored/deleted; dwcp sync -a --delete mirrored/ b:incoming/mirrored/");
    until("only one baseline is left", || stored() == "1");
    pair.must("cmp mirrored/stays $(find a -path '*/baselines/*' -type f)");
}
