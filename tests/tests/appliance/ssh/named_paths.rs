//! Paths that the user names arrive, whatever lies above them, and rule files never omit or delete by surprise.
use std::fs;

use dwcp_testkit::{Need, require};

use super::local::Host;

fn with_mounts(script: &str) {
    let host = Host::new();
    if require(&[Need::Mounts]) {
        fs::write(
            host.path().join("script"),
            format!("disk() {{ mkdir -p $1; mount -t tmpfs disk $1; }}\n{script}"),
        )
        .unwrap();
        host.must("unshare -m sh -ex script");
    }
}

#[test]
fn one_file_system_starts_again_at_each_named_path() {
    with_mounts(
        "disk home; disk home/usb; disk home/nas; mkdir home/nas/in; touch home/f home/usb/f home/nas/f home/nas/in/f
         dwcp sync -axR home home/nas/in pushed; dwcp sync -axR far:home :home/nas/in pulled; diff -r pushed pulled
         test \"$(find pushed -type f | sort | xargs)\" = 'pushed/home/f pushed/home/nas/in/f'; test -d pushed/home/usb
         dwcp sync -axx home/ bare; test \"$(ls bare)\" = f",
    );
}

#[test]
fn one_file_system_deletes_nothing_in_mounts_at_the_destination() {
    with_mounts(
        "mkdir -p s/var; disk d; disk d/var; disk d/usb; touch d/old d/var/f d/usb/f
         dwcp sync -ax --delete s/ d; test -f d/var/f -a -f d/usb/f -a ! -e d/old
         dwcp sync -axR --delete s/./ s/./var d; test ! -e d/var/f",
    );
}

#[test]
fn a_list_of_only_excluded_paths_leaves_the_destinations_metadata() {
    Host::new().must(
        "mkdir -m 700 s; mkdir -m 755 d; touch s/a s/b
         printf '%s\\n' ./a | dwcp sync -a --exclude=a --files-from=- s d; test $(stat -c %a d) = 755
         printf '%s\\n' ./a b | dwcp sync -a --exclude=a --files-from=- s d; test $(stat -c %a d) = 700",
    );
}

#[test]
fn a_path_inside_another_named_directory_arrives() {
    let host = Host::new();
    host.must(
        "mkdir -p s/a/b s/c; touch s/a/f s/a/b/f s/c/f
         printf '%s\\n' ./a/b/ ./a/ ./c/ ./ | dwcp sync -a --files-from=- s/ d; diff -r s d
         dwcp sync -aR --delete-excluded --exclude=a s/./ s/./a/b d; test -f d/a/b/f",
    );
    for missing in ["a/gone", "c/f/below"] {
        assert!(host.fail(&format!("dwcp sync -aR s s/{missing} e")).contains(missing));
    }
    host.must("diff -r s e/s");
}

#[test]
fn a_source_does_not_lose_a_name_to_one_that_excludes_it() {
    Host::new().must(
        "mkdir -p one/a/b two/a/b; echo 1 >one/a/b/f; echo 2 >two/a/b/f
         dwcp sync -aR --exclude=b one/./a two/./a/b/f d; cmp two/a/b/f d/a/b/f",
    );
}

#[test]
fn a_rule_file_applies_to_the_contents_of_a_source_but_not_to_its_name() {
    Host::new().must(
        "mkdir -p p/dist; touch p/dist/app p/dist/x.o; printf '%s\\n' '- dist' '- *.o' >p/.rsync-filter
         dwcp sync -aF p/dist d/; test \"$(ls d/dist)\" = app",
    );
}

#[test]
fn a_pull_that_overrules_a_rule_file_says_so_and_keeps_the_copy() {
    Host::new().must(
        "mkdir s; echo old >s/keep.iso; echo '+ keep.iso' >s/.rsync-filter; cp -a s d; echo newer >s/keep.iso
         dwcp sync -aF --exclude='*.iso' --delete-excluded far:s/ d 2>errors
         grep 'keep.iso.*--trust-sender' errors; grep old d/keep.iso
         ln -s \"$(command -v dwcp)\" rsync; ./rsync --no-rsync-fallback -aF --exclude='*.iso' far:s/ d; diff -r s d",
    );
}

#[test]
fn a_changed_rule_file_deletes_only_what_a_dry_run_has_listed() {
    Host::new().must(
        "mkdir -p s/a d/a/uploads; echo x >s/a/.gitignore; echo uploads >d/a/.gitignore
         run() { dwcp sync -ai --delete -f ':- .gitignore' $1 s/ d | grep -c deleting || :; }
         test \"$(run -n) $(run) $(run -n) $(run)\" = '0 0 1 1'",
    );
}

#[test]
fn a_move_removes_a_followed_link_and_keeps_its_target() {
    Host::new().must(
        "mkdir s; echo x >target; echo y >s/a; ln -s ../target s/out; ln -s a s/in
         dwcp sync -aL --remove-source-files s/ d; rmdir s; cmp target d/out; cmp d/a d/in",
    );
}

#[test]
fn pruning_spares_a_protected_directory() {
    Host::new()
        .must("mkdir -p s/a/spool s/b; dwcp sync -am -f 'P spool/' s/ d; test -d d/a/spool -a ! -e d/b");
}

#[test]
fn the_merge_file_beside_relative_sources_does_not_apply_to_them() {
    Host::new().must(
        r#"mkdir -p p/build p/lib; touch p/build/out p/lib/x.o p/lib/y
        printf 'build\n*.o\n' > p/.gitignore; echo y > p/lib/.gitignore; printf 'build\nlib\n' > list
        for sources in 'p/./build p/./lib' 'host:p/./build host:p/./lib' '-r --files-from=list p'; do
            dwcp sync -aR -f ':- .gitignore' $sources t/
            test -f t/build/out; test -f t/lib/x.o; test ! -e t/lib/y; rm -r t
        done
        dwcp sync -aR -f ':- /.gitignore' p/./build t/; test -f t/build/out"#,
    );
}
