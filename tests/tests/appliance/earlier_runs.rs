//! A job is refused if a mount, a disk or its route differs from its earlier runs, until `dwcp confirm` accepts that.
use std::process::Command;

use dwcp_testkit::mount::in_private_namespace;
use dwcp_testkit::{Fleet, Host, Need, Node, OutputInTime as _, require};

use tempfile::TempDir;

use crate::appliance::pair::Pair;

/// The shell functions of the tests. `refused WORDS COMMAND` leaves the refusal's own command in `$confirm`.
const FUNCTIONS: &str = r#"
exec 2>&1; set -x
mkdir -p home far link; ln -sf "$(command -v dwcp)" link/rsync
printf '#!/bin/sh\nshift; cd %s/far; HOME=$PWD exec sh -c "$*"\n' "$PWD" > rsh; chmod +x rsh
unset XDG_STATE_HOME; export HOME=$PWD/home RSYNC_RSH=$PWD/rsh DWCP_SYNC_PORTS=none
plug() { mkdir -p "$2"; mount -o loop "$1.img" "$2"; }
disk() { truncate -s 8M "$1.img"; mkfs.ext4 -q "$1.img"; plug "$1" "$2"; rmdir "$2/lost+found"; }
await() { tries=0; until eval "$1"; do test $((tries += 1)) -lt 600; sleep 0.1; done; }
unplug() { await "umount $1"; }
names() { grep -q "$1" said; confirm=$(grep -o 'dwcp confirm [0-9a-f]*' said | sort -u); test "$(echo "$confirm" | wc -w)" = 3; }
refused() { words=$1; shift; if "$@" > said 2>&1; then cat said; false; fi; cat said; names "$words"; }
"#;

/// Runs a script in a directory. The command `dwcp` is connected to `node`.
fn run_in(directory: &std::path::Path, node: Option<&Node>, script: &str) {
    let path = format!("{}:{}", Host::default().programs.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("{FUNCTIONS}{script}")]).current_dir(directory).env("PATH", path);
    let output = shell.envs(node.map(|node| ("DWCP_SOCKET", node.socket()))).output_in_time();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

fn with_disks(body: impl FnOnce() + Send) {
    if require(&[Need::Mounts, Need::LoopDevices]) {
        in_private_namespace(body);
    }
}

fn without_node(script: &str) {
    with_disks(|| run_in(TempDir::new().unwrap().path(), None, script));
}

/// The nodes `a` and `b` are each other's peers, and `$b` is the command for `b`.
fn with_peer(script: &str) {
    with_disks(|| {
        let pair = Pair::start();
        let script = format!("b='--socket {}'; {script}", pair.b.socket().display());
        run_in(pair.space.path(), Some(&pair.a), &script);
    });
}

#[test]
fn a_bare_source_is_refused_on_every_route_until_it_is_confirmed() {
    for operands in ["src/ mirror/", "src/ h:$PWD/mirror/", "h:$PWD/src/ mirror/"] {
        without_node(&format!(
            "nightly() {{ dwcp sync -a --delete {operands}; }}
            disk one src; echo a > src/a; nightly; unplug src
            refused 'src is not mounted' nightly; first=$confirm
            refused 'src is not mounted' nightly; test \"$first\" = \"$confirm\"; test -f mirror/a
            # The token is now outdated. The near end still relays one of the far end, which ignores it.
            plug one src; nightly; if $confirm > said; then grep 'at h' said; fi; unplug src
            refused 'src is not mounted' nightly; test \"$first\" != \"$confirm\"; first=$confirm
            $confirm | grep 'src is not mounted'; nightly; test ! -e mirror/a
            plug one src; refused 'another disk' nightly; $confirm; nightly; unplug src
            refused 'src is not mounted' nightly; test \"$first\" != \"$confirm\"; test -f mirror/a
            if $first; then false; fi"
        ));
    }
}

#[test]
fn a_confirmation_of_a_bare_point_ends_when_its_disk_is_back() {
    without_node(
        "disk one src; echo a > src/a; mirror() { dwcp sync -a --delete src/ mirror/; }; mirror
        unplug src; refused 'not mounted' mirror; $confirm
        plug one src; refused 'another disk' mirror
        unplug src; refused 'not mounted' mirror; test -f mirror/a",
    );
}

#[test]
fn a_new_job_knows_the_mount_points_of_the_earlier_ones() {
    without_node(
        "disk one 'our disk'; mkdir out; echo a > out/a; dwcp sync -a out/ 'our disk/monday/'; unplug \"'our disk'\"
        refused 'not mounted' dwcp sync -a --remove-source-files out/ 'our disk/tuesday/'
        refused 'not mounted' dwcp sync -a 'our disk/' snapshot/
        refused 'not mounted' dwcp sync -aR 'our disk' snapshot/
        refused 'not mounted' dwcp sync -ab --backup-dir \"$PWD/our disk/old\" out/ copy/
        mkdir -p 'tree/our disk'; echo b > 'tree/our disk/b'; refused 'not mounted' dwcp sync -a tree/ ./
        test -f out/a; test -z \"$(ls -A 'our disk')\"; test ! -e snapshot",
    );
}

#[test]
fn a_mount_inside_the_source_matters_only_if_the_job_reads_it() {
    without_node(
        "disk one srv/photos; echo a > srv/photos/a; dwcp sync -a --delete srv/ mirror/; unplug srv/photos; echo b > srv/b
        refused 'srv/photos is not mounted' dwcp sync -a --delete srv/ mirror/; test ! -e mirror/b
        dwcp sync -a --delete --exclude photos srv/ mirror/; dwcp sync -ax --delete srv/ mirror/; test -f mirror/photos/a
        disk two srv/photos; refused 'another disk' dwcp sync -a --delete srv/ mirror/; test -f mirror/photos/a",
    );
}

#[test]
fn fstab_protects_a_first_run_and_an_idle_mount_point_without_a_copy_is_no_failure() {
    without_node(
        "mkdir -p srv/usb mirror/usb; echo \"LABEL=usb $PWD/srv/usb/ ext4 nofail\" > fstab; mount --bind fstab /etc/fstab
        dwcp sync -a --delete srv/ mirror/; echo a > mirror/usb/a
        refused 'fstab lists it' dwcp sync -a --link-dest ../mirror srv/ snapshot/
        if HOME=/missing dwcp sync -a --delete srv/usb/ mirror/usb/; then false; fi
        refused 'fstab lists it' dwcp sync -a --delete srv/ mirror/; test -f mirror/usb/a
        $confirm; dwcp sync -a --delete srv/ mirror/; test ! -e mirror/usb/a",
    );
}

#[test]
fn a_followed_link_does_not_lead_to_a_bare_mount_point() {
    without_node(
        "disk one usb; echo a > usb/a; mkdir -p links out/photos; ln -s ../usb links/photos; echo b > out/photos/b
        dwcp sync -aL --delete links/ mirror/; unplug usb
        refused 'not mounted' dwcp sync -aL --delete links/ mirror/; test -f mirror/photos/a
        refused 'not mounted' dwcp sync -aK --remove-source-files out/ links/; test -f out/photos/b -a -L links/photos
        disk two usb; refused 'another disk' dwcp sync -aL --delete links/ mirror/; test -f mirror/photos/a
        $confirm; dwcp sync -aL --delete links/ mirror/; test ! -e mirror/photos/a",
    );
}

#[test]
fn a_new_empty_disk_does_not_empty_the_copy_of_the_directory_that_it_covers() {
    without_node(
        "nightly() { dwcp sync -a --delete srv/ mirror/; }; mkdir -p srv/photos; echo a > srv/photos/a; nightly
        disk one srv/spare; nightly
        disk two srv/photos; refused 'new, empty disk' nightly; refused 'new, empty disk' nightly; test -f mirror/photos/a
        $confirm; nightly; test ! -e mirror/photos/a
        echo b > srv/photos/b; nightly; rm srv/photos/b; dwcp sync -a --delete --link-dest ../mirror srv/ snapshot/",
    );
}

#[test]
fn a_foreign_disk_does_not_replace_the_copy_of_the_directory_that_it_covers() {
    without_node(
        "nightly() { dwcp sync -a --delete srv/ mirror/; }; mkdir -p srv/photos; echo a > srv/photos/a; nightly
        disk one srv/photos; echo b > srv/photos/b
        refused 'another disk' nightly; refused 'another disk' nightly; test \"$(ls mirror/photos)\" = a
        $confirm; nightly; test \"$(ls mirror/photos)\" = b",
    );
}

#[test]
fn root_makes_no_room_with_the_blocks_that_ext4_keeps_for_itself() {
    without_node(
        "disk one usb; mkdir src; echo a > src/a; dwcp sync -a src/ usb/mirror/; rm src/a; head -c 40000 /dev/urandom > src/b
        if cat /dev/zero > usb/filler; then false; fi; sync -f usb
        if dwcp sync -a --delete src/ usb/mirror/; then false; fi; test -f usb/mirror/a",
    );
}

#[test]
fn a_bound_bare_mount_point_is_not_a_new_disk() {
    without_node(
        "move() { echo a > out/a; dwcp sync -a --remove-source-files out/ volume/; }; mkdir out volume
        disk one usb; mount --bind usb volume; move; unplug volume; unplug usb
        mount --bind usb volume; refused 'another disk' move; test -f out/a",
    );
}

#[test]
fn excluded_mounts_mounted_files_and_sandboxes_need_no_confirmation() {
    without_node(
        "disk one root/mnt; echo a | tee root/a root/b > root/mnt/a; mount --bind root/a root/b
        dwcp sync -a --delete root/ mirror/; unplug root/mnt
        dwcp sync -a --exclude=/mnt root/* copy/; dwcp sync -a --delete --exclude='/mnt/*' root/ mirror/; dwcp sync root/b c
        disk two users; mkdir users/ada spare; mount --bind users/ada spare
        unshare -m sh -ec 'mount -t tmpfs none users; mkdir users/ada; mount --bind spare users/ada; dwcp sync c users/ada/'
        dwcp sync users/ada/c d",
    );
}

#[test]
fn append_fails_for_a_rotated_log_that_is_no_longer_than_its_copy() {
    without_node(
        "mkdir logs; collect() { dwcp sync -a --append logs/ archive/; }
        for lines in 10 1000000; do
            seq $lines > logs/app; touch -d yesterday logs/app; rm -rf archive; collect; cp logs/app collected
            touch -d '1 hour ago' logs/app; collect
            for rotated in 'tr 1 2' 'head -n 5'; do
                $rotated < collected > logs/app; if collect; then false; fi; cmp collected archive/app
            done
        done",
    );
}

#[test]
fn backup_disks_take_turns_unless_one_would_lose_files() {
    without_node(
        "nightly() { dwcp sync -a --delete src/ usb/; }; mkdir src; echo a > src/a; echo b > src/b
        disk one usb; nightly; unplug usb
        disk empty usb; nightly; unplug usb
        disk seeded usb; cp -a src/a usb; nightly; test -f usb/b; unplug usb
        rm src/a; plug one usb; nightly; test ! -e usb/a; unplug usb
        disk namesake usb; echo other > usb/b; refused 'another disk' nightly; grep other usb/b; unplug usb
        plug one usb; nightly; unplug usb; if $confirm; then false; fi
        disk foreign usb; echo c > usb/c; refused 'another disk' nightly; test \"$(ls usb)\" = c
        $confirm; nightly; test \"$(ls usb)\" = b",
    );
}

#[test]
fn a_move_asks_once_for_each_disk_that_is_in_use() {
    without_node(
        "move() { echo a > card/$1; dwcp sync -a --remove-source-files card/* archive/$1/; }
        disk first card; disk one archive; move monday; unplug archive
        disk empty archive; move monday; unplug archive
        disk two archive; touch archive/foreign; refused 'destination .* another disk' move tuesday; test -f card/tuesday; $confirm; move tuesday
        unplug card; disk second card; refused 'source .* another disk' move friday; $confirm; move friday
        unplug card; plug first card; move sunday",
    );
}

#[test]
fn disks_are_told_apart_by_the_identifier_that_blkid_shows() {
    if !require(&[Need::Xfs, Need::Btrfs]) {
        return;
    }
    for mkfs in ["mkfs.xfs", "mkfs.btrfs"] {
        without_node(&format!(
            "nightly() {{ dwcp sync -a --delete src/ mirror/; }}
            for name in one two; do truncate -s 300M $name.img; {mkfs} -q $name.img; done
            plug one src; echo a > src/a; nightly; unplug src
            plug two src; refused $(blkid -p -o value -s UUID two.img) nightly; unplug src
            cp one.img snapshot.img; plug two other; plug snapshot src; nightly"
        ));
    }
}

#[test]
fn the_local_end_is_checked_before_rsync_takes_over() {
    if !require(&[Need::Program("rsync")]) {
        return;
    }
    without_node(
        "sed -i 's|HOME=|PATH=/usr/bin:/bin HOME=|' rsh
        nightly() { echo cache | link/rsync -a --delete --exclude-from=- src/ h:mirror/; }
        disk one src; disk two src/cache; echo a > src/a; nightly; unplug src/cache; nightly; test ! -e far/mirror/cache
        unplug src; refused 'not mounted' nightly; test -f far/mirror/a
        refused 'not mounted' link/rsync -a --port=1 --password-file=none src/ localhost::mirror/",
    );
}

#[test]
fn a_pairing_does_not_redirect_a_mirror() {
    with_peer(
        "nightly() { dwcp sync -a --delete \"$@\" src/ b:incoming/; }; mkdir src; echo a > src/a; echo b > b/incoming/b
        DWCP_SOCKET= nightly; test -f far/incoming/a
        refused 'by the route `ssh`' nightly; nightly --route=ssh; test -f b/incoming/b
        $confirm; nightly; test -f b/incoming/a",
    );
}

#[test]
fn a_node_is_confirmed_at_that_node() {
    with_peer(
        "disk one b/incoming/usb; mkdir src; echo a > src/a; dwcp send src/ b:incoming/usb/; unplug b/incoming/usb
        refused 'incoming/usb/a is not mounted' dwcp send - b:incoming/usb/a < src/a
        refused 'incoming/usb is not mounted' dwcp send src/ b:incoming/usb/; test ! -e b/incoming/usb/a
        if $confirm; then false; fi
        $confirm $b | grep b/incoming/usb; dwcp send src/ b:incoming/usb/; test -f b/incoming/usb/a",
    );
}

#[test]
fn one_confirmation_lets_a_watch_continue_on_another_disk() {
    with_peer(
        "suspended() { await \"dwcp watches --json > said; grep -q '$1.*dwcp confirm' said\"; names replaced; }
        cover() { disk $1 spare; echo $1 > spare/$1; unplug spare; plug $1 $2; }
        disk one src; disk mirror b/incoming/m; echo a > src/a
        dwcp sync -a --delete --watch --detach src/ b:incoming/m/; await 'test -f b/incoming/m/a'
        cover b src; suspended src/:; test -f b/incoming/m/a
        $confirm; await 'test -f b/incoming/m/b -a ! -e b/incoming/m/a'
        cover c b/incoming/m; echo d > src/d; suspended incoming/m/:; test -f b/incoming/m/c
        $confirm $b; await 'test -f b/incoming/m/b -a ! -e b/incoming/m/c'",
    );
}

#[test]
fn orders_and_releases_know_the_mounts_at_both_ends() {
    with_disks(|| {
        let fleet = Fleet::form(2);
        let (hub, site) = (&fleet[0], &fleet[1]);
        let source = hub.export("data", "--members all");
        let destination = site.export("data", "--access write --members all");
        let script = format!(
            "source={}; site={}
            order() {{ dwcp replicate {hub}:data/www --to {site} --into data/ --delete; }}
            release() {{ dwcp releases create {hub}:data/www --to {site} --into data/live; }}
            disk photos $source/www/photos; disk site $site; echo a | tee $source/www/page > $source/www/photos/a
            order; release
            unplug $source/www/photos; refused 'photos is not mounted' order; refused 'photos is not mounted' release
            test -f $site/www/photos/a -a -f $site/live/photos/a
            plug photos $source/www/photos; umount -l $site; refused 'is not mounted' order; test -z \"$(ls -A $site)\"
            plug site $site; order",
            source.display(),
            destination.display(),
            hub = hub.name,
            site = site.name,
        );
        run_in(&hub.home, Some(hub), &script);
    });
}
