//! A block device, or a link to one, is written, compared or refused, and never replaced.
use dwcp_testkit::{Need, require};

use super::local::Host;

/// Runs a script with the volumes `dev/a/vg/data` and `dev/b/vg/data`, which are links to `../dm-3` as in LVM. Their
/// contents are the files `a.img` and `b.img`. `refused TEXT COMMAND...` expects a failure with that text.
fn run(script: &str) {
    if require(&[Need::Mounts, Need::LoopDevices, Need::DeviceNodes]) {
        Host::new().must_with_mounts(&format!("{SETUP}\n{script}\ntest -L $b; test -b $b"));
    }
}

const SETUP: &str = r#"
    noise() { head -c $1 /dev/urandom | dd of=$2 conv=notrunc status=none; }
    refused() { text=$1; shift; if "$@" > said 2>&1; then exit 1; fi; grep -e "$text" said || { cat said; false; }; }
    write() { dwcp sync --write-devices "$@"; }
    mkdir s dev; mount -t tmpfs -o dev devices dev; trap 'losetup -d $loops' EXIT
    for host in a b; do
        noise 1M $host.img; loop=$(losetup -f --show $host.img); loops="$loops $loop"
        mkdir -p dev/$host/vg; cp -a $loop dev/$host/dm-3; ln -s ../dm-3 dev/$host/vg/data
    done
    a=dev/a/vg/data b=dev/b/vg/data"#;

#[test]
fn a_volume_in_a_directory_is_written() {
    run(r#"for ends in "$a host:dev/b/vg/" "host:$a dev/b/vg" "dev/a/dm-3 dev/b" "dev/a/ host:dev/b/" \
                "dev/a/vg/ host:dev/b/vg/" "-R dev/a/./vg/data dev/b/"; do
            noise 1M a.img; write -a --copy-devices $ends; cmp a.img b.img
        done"#);
}

#[test]
fn images_of_any_size_are_written_beside_regular_files() {
    run(r#"mkdir t; ln -s ../$b t/data
        for size in 0 10 100000 600000; do
            for sources in s/ "-c s/data s/twin" "--link-dest=../s s/"; do
                noise $size s/data; cp s/data s/twin; rm -f t/twin
                write -a $sources host:t/; cmp -n $size s/data b.img; cmp s/twin t/twin; test -L t/data
            done
        done"#);
}

#[test]
fn an_entry_that_cannot_be_written_into_its_device_is_refused() {
    run(r#"cp b.img before; noise 1000 s/data
        refused 'omit --backup' write -b s/data host:dev/b/vg/
        refused 'add --write-devices' dwcp sync --inplace s/data host:dev/b/vg/
        write -n s/data dev/b/vg/; write --ignore-existing s/data dev/b/vg/
        for missing in vg/inactive inactive/; do
            refused activate write s/data host:dev/b/$missing; test ! -e dev/b/$missing
        done
        mkdir t; ln -s gone t/data; refused dangling write -r s/ host:t/; test -L t/data
        refused 'No such file' write --copy-devices t/data host:$b
        mknod dev/data c 1 3; refused character write s/data host:dev/; test -c dev/data
        for make in 'ln -s other s/data' 'mkfifo s/data' 'mkdir -p s/data/sub'; do
            rm -r s/data; $make; refused 'is a block device' write -a s/ host:dev/b/vg/
        done
        cmp before b.img"#);
}

#[test]
fn diff_compares_the_contents_of_volumes() {
    run(r#"ln -s a.img link
        each() {
            for ends in "$a host:$b" "dev/a/dm-3 dev/b/dm-3" "a.img host:$b" "host:link $b" "link host:$b" \
                    "--copy-devices dev/a host:dev/b" "--copy-devices dev/a/vg host:dev/b/vg"; do
                "$@" dwcp diff $ends
            done
        }
        dd if=a.img of=b.img conv=notrunc; each env
        echo changed | dd of=b.img bs=1 seek=1000000 conv=notrunc; each refused differs:
        head -c 5000 b.img > start
        for ends in "host:start $b" "host:$b start" "$b start"; do
            refused 'first 5000 bytes are equal' dwcp diff $ends; dwcp diff --allow-larger-device $ends
        done
        noise 9 start; refused differs: dwcp diff --allow-larger-device start $b
        cat b.img start > longer; refused differs: dwcp diff --allow-larger-device longer $b"#);
}

#[test]
fn a_sparse_copy_is_not_refused_for_the_space_of_its_zeros() {
    run("mkdir small; mount -t tmpfs -o size=8M small small
         head -c 66M /dev/zero >> a.img; losetup -c $PWD/$a
         dwcp sync -S --copy-devices $a host:small/volume; cmp a.img small/volume
         truncate -s 70M a.img; dwcp sync a.img small/image; cmp a.img small/image");
}
