//! What a program sees that watches the destination: the order of the names, and each file only once.
use super::local::Host;

/// A rename sets the ctime, so `in_order` can check afterwards in which order the names appeared.
const PRELUDE: &str = r#"set -x; ln -s "$(command -v dwcp)" rsync; mkdir s d
    fill() { head -c $1 /dev/urandom > $2; }
    in_order() { (cd d; stat -c %.9Z "$@") > times; sort -c -n times; }
    await() { until eval "$1"; do kill -0 $! || eval "$1"; sleep 0.02; done; }
"#;

fn run(script: &str) {
    Host::new().must(&format!("{PRELUDE}{script}"));
}

#[test]
fn names_appear_in_the_order_of_rsync() {
    for operands in [
        "s/ d",
        "--inplace s/ host:d",
        "-H --backup-dir=../kept s/ host:d",
        "--delete host:s/ d",
        "--delay-updates s/ host:d",
        "host:s/a host:s/a.1 host:s/z.done host:s/m host:s/c host:s/b.link host:s/b d",
        "-r --files-from=list s host:d",
    ] {
        run(&format!(
            "mkdir s/a s/a.1; fill 900K s/b; ln s/b s/b.link; fill 50K s/c; fill 200K s/m; touch s/z.done
            fill 700K s/a.1/data; echo new > s/a/index; fill 40K d/c; cp -p s/m d/moved; ls -r s > list
            ./rsync -a --bwlimit=6000 {operands} &
            await 'test -e d/z.done'; test -e d/m; wait $!
            rm -f d/moved; diff -r s d; in_order b b.link c z.done a.1/data a/index"
        ));
    }
}

#[test]
fn the_order_holds_in_a_directory_of_several_batches() {
    run("(cd s; seq 10000 16000 | xargs touch); ./rsync -a s/ d; in_order $(seq 10000 16000)");
}

#[test]
fn an_interrupted_upload_has_its_first_files_and_no_marker() {
    run("fill 300K s/1; fill 9M s/2; touch s/3.done
        ./rsync -a --bwlimit=1000 s/ host:d &
        await 'test -e d/1'; kill $!; wait; test \"$(ls d)\" = 1
        ./rsync -a --no-in-order --bwlimit=1000 s/ host:d &
        await 'test -e d/3.done'; kill $!; wait; test ! -e d/2");
}

#[test]
fn an_importer_gets_equal_files_once() {
    for command in ["./rsync", "dwcp sync"] {
        run(&format!(
            "fill 100K s/a; for i in 1 2 3 4 5 6 7 8; do cp s/a s/a$i; done; fill 2M s/z; mkdir imported
            {command} -a --bwlimit=2000 s/ host:d &
            await 'test -e d/a'; mv d/a imported; wait $!
            test ! -e d/a; mv imported/a d; diff -r s d"
        ));
    }
}

#[test]
fn a_mirror_removes_the_partial_files_from_before_its_rename() {
    run("fill 8M s/image; dwcp sync -a --bwlimit=2000 s/ d &
        await '[ $(du -sk d | cut -f1) -gt 1100 ]'; kill $!; wait
        mv d renamed; ls renamed/.dwcp.*; dwcp sync -a --delete s/ renamed; diff -r s renamed");
}
