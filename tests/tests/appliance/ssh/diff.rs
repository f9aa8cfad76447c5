//! `dwcp diff` reads everything from the storage, and treats both operands alike.
use dwcp_testkit::{Need, require};

use super::local::Host;

/// `check CODE OUTPUT FIRST SECOND OPTION...` compares in both orders, and with either operand remote. `OUTPUT` has the
/// sorted lines, each followed by a semicolon. The file `errors` collects standard error.
const CHECK: &str = r#"
    check() {
        code=$1 expected=$2 one=$3 other=$4; shift 4; : > errors
        for ends in "$one $other" "$other $one" "host:$one $other" "$one host:$other"; do
            status=0; $wrapper dwcp diff "$@" $ends > output 2>> errors || status=$?
            found=$(sed s/host:// output | sort | tr '\n' ';')
            test "$status $found" = "$code $expected" || { echo "$* $ends: $status $found"; cat errors; exit 1; }
        done
    }"#;

fn run(script: &str) {
    Host::new().must(&format!("{CHECK}\n{script}"));
}

#[test]
fn content_and_types_are_compared_but_not_holes_or_metadata() {
    run("mkdir a b; check 0 '' a b
         touch a/empty; mkfifo a/pipe; ln -s one a/link; truncate -s 1M a/zeros
         echo data | dd of=a/sparse bs=1 seek=3000000; truncate -s 70000001 a/sparse
         cp -R --sparse=never a/. b; chmod 600 b/empty; check 0 '' a b
         ln -sf two b/link; rm b/pipe; mkdir b/pipe; touch b/pipe/inner; truncate -s 2M b/zeros; rm a/sparse
         check 1 'differs: link;differs: pipe;differs: zeros;only in b: pipe/inner;only in b: sparse;' a b");
}

#[test]
fn options_select_on_both_sides() {
    run("mkdir a outside; echo text > outside/file; ln -s ../outside a/link; cp -RL a b
         check 0 '' a b -L; check 0 '' a b --copy-unsafe-links
         seq 999 > a/large; check 0 '' a b -L --max-size=100
         touch b/large; check 1 'differs: large;' a b -L --max-size=100
         echo large | dwcp diff -L --exclude-from=- a host:b
         check 1 'differs: large;' a/large b/large --exclude=large");
}

#[test]
fn a_file_is_compared_with_its_name_in_a_directory() {
    run("mkdir vault; echo one > file; touch vault/other; check 1 'only in file: file;' file vault
         cp file vault; check 0 '' file vault/
         echo two > file; check 1 'differs: file;' file vault
         check 6 '' missing vault; mkfifo pipe; check 6 '' pipe pipe");
}

#[test]
fn unreadable_entries_are_named_and_not_compared() {
    if !require(&[Need::Program("setpriv")]) {
        return;
    }
    run("test $(id -u) != 0 || wrapper='setpriv --bounding-set=-dac_override,-dac_read_search'
         mkdir -p a/sub/closed; echo x | tee a/secret a/sub/closed/inner; cp -R a b; touch b/new
         trap 'chmod -R u+rwx a' EXIT; chmod 0 a/secret a/sub/closed
         check 6 'only in b: new;' a b
         test $(grep -c -e 'a: secret: .*denied' -e 'a: sub/closed: .*denied' errors) = 8
         check 6 '' a/secret b/secret; check 6 '' a/sub/closed b/sub/closed");
}

#[test]
fn damage_below_cached_and_mapped_pages_is_found() {
    if !require(&[Need::Mounts, Need::LoopDevices, Need::Program("mkfs.ext4")]) {
        return;
    }
    let script = "mkdir a disk; mkfs.ext4 -q -b 4096 image 16M; mount -o loop image disk
        echo MARKER > a/small; (seq 200000; echo MARKER) > a/large; cp /bin/sleep a; echo MARKER >> a/sleep
        cp -R a disk/b; sync -f disk; disk/b/sleep 600 > /dev/null 2>&1 & trap \"kill $!\" EXIT
        for at in $(grep -abo MARKER image | cut -d: -f1); do echo | dd of=image bs=1 seek=$at conv=notrunc; done
        check 1 'differs: large;differs: sleep;differs: small;' a disk/b";
    Host::new().must_with_mounts(&format!("{CHECK}\n{script}"));
}
