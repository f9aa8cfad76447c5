//! When a command returns, its transfer keeps no mount or volume busy.
use dwcp_testkit::{Need, require};

use crate::appliance::pair::Pair;

/// `on_disks COMMAND...` runs a command with a file in each of two new mounts, and unmounts them directly afterwards.
const ON_DISKS: &str = r#"
    disks='near b/incoming/far'; mkdir $disks; trap 'umount -ql $disks || true' EXIT
    on_disks() {
        for disk in $disks; do mount -t tmpfs disk $disk; head -c 16M /dev/urandom > $disk/file; done
        code=0; "$@" || code=$?
        umount ${checked:-$disks}; umount -ql $disks || true
    }"#;

#[test]
fn both_ends_of_a_send_can_be_unmounted_immediately() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    pair.must(&format!(
        "{ON_DISKS}
         on_disks dwcp send near/file b:incoming/far/new; test $code = 0
         on_disks dwcp sync -rI --inplace near/ b:incoming/far/; test $code = 0
         on_disks dwcp sync -rI near/ missing b:incoming/far/; test $code = 23
         on_disks dwcp send - b:incoming/far/stream -- cat near/file; test $code = 0"
    ));
}

#[test]
fn the_local_end_of_a_fetch_or_an_interrupted_command_can_be_unmounted_immediately() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    pair.must(&format!(
        "{ON_DISKS}; checked=near
         on_disks dwcp fetch b:incoming/far/file near/new; test $code = 0
         for ends in 'near/file b:incoming/far/new' 'b:incoming/far/file near/new'; do
             on_disks timeout --foreground 1 dwcp sync --bwlimit=1000 $ends; test $code = 124
         done"
    ));
}

#[test]
fn a_sent_volume_can_be_removed_immediately() {
    if !require(&[Need::LoopDevices]) {
        return;
    }
    // The kernel postpones detaching a loop device that is open. On a slow path, the sender stores a baseline.
    Pair::start().must(
        r#"dwcp config set transport.bandwidth_limit=100Mbps
        head -c 16M /dev/urandom > image; device=$(losetup --find --show image)
        dwcp send $device b:incoming/image || true; losetup --detach $device
        found=$(losetup --associated image); test -z "$found"; cmp image b/incoming/image
        find a -path '*/baselines/*' -size +15M | grep ."#,
    );
}
