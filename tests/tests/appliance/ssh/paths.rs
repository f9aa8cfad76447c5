//! The paths that a run with temporary nodes may write and delete. The remote shell runs the far end on this host.
use super::local::Host;

#[test]
fn a_pull_fails_if_the_far_end_answers_with_another_source() {
    let host = Host::new();
    host.must("mkdir -p far/.ssh home/.ssh; echo theirs > far/.ssh/keys; echo mine > home/.ssh/keys");
    // The far end turns `~` into a directory's contents, and then into a hidden name.
    for home in ["far/", "far/.ssh"] {
        let errors =
            host.fail(&format!("dwcp sync -aI --dwcp-path \"HOME=$PWD/{home}; dwcp\" 'far:~' home/"));
        assert!(errors.contains("which was not requested"), "{errors}");
    }
    host.must("grep -qx mine home/.ssh/keys");
}

#[test]
fn a_tilde_in_an_option_is_the_far_home_directory() {
    let host = Host::new();
    host.must(
        "mkdir source mirror; echo a > source/a; cp -a source previous; echo old > mirror/old
         dwcp sync -ab --delete '--backup-dir=~/attic' '--link-dest=~/previous' source/ far:mirror/
         test -f attic/old; test mirror/a -ef previous/a; test \"$(ls mirror)\" = a",
    );
    let errors = host.fail("dwcp sync -a '--backup-dir=~no-such-user/attic' source/ far:mirror/");
    assert!(errors.contains("no such home directory"), "{errors}");
}

#[test]
fn a_tilde_is_the_home_of_the_login_even_if_the_far_end_becomes_another_user() {
    let host = Host::new();
    // Like `sudo -i`, the first wrapper changes both directories. The second one refuses further arguments.
    host.must(
        r#"mkdir -p source site other/site; touch source/new site/old other/site/only
           echo 'cd other; HOME=$PWD exec "$@"' > become
           dwcp sync -ab --delete --rsync-path='sh become rsync' '--backup-dir=~/attic' source/ 'far:~/site/'
           test "$(ls site)" = new; test -f attic/old
           echo 'test $# = 2 && exec "$@"' > strict
           for wrapper in become strict; do
               dwcp sync -a --rsync-path="sh $wrapper rsync" 'far:~/s?te/' $wrapper.copy; diff -r site $wrapper.copy
           done"#,
    );
    let errors = host
        .fail("dwcp sync -a --delete --rsync-path='HOME=$PWD/other sh strict rsync' source/ 'far:~/site/'");
    assert!(errors.contains("another account's home"), "{errors}");
    host.must("test $(find other -name .local -prune -o -type f -print) = other/site/only");
}

#[test]
fn the_remote_shell_may_name_the_host() {
    Host::new()
        .must("echo a > a; dwcp sync -e 'sh shell far' a :b; dwcp sync -e 'sh shell far' :b c; cmp a c");
}

#[test]
fn a_wildcard_in_the_destination_must_have_one_match() {
    let host = Host::new();
    host.must(
        "mkdir source app-1; echo new > source/a; echo older > app-1/a
         dwcp sync -a --backup-dir=attic source/ 'far:app-*/'
         grep -qx new app-1/a; grep -qx older app-1/attic/a; mkdir app-2",
    );
    let errors = host.fail("dwcp sync -a source/ 'far:app-*/'");
    assert!(errors.contains("matches 2 paths"), "{errors}");
    host.must("test ! -e 'app-*'; test ! -e app-2/a");
}

#[test]
fn a_backslash_escapes_only_a_wildcard() {
    let host = Host::new();
    host.must("mkdir source p1; echo new > source/a");
    for (typed, name) in [
        (r"p\[1\]", "p[1]"),
        (r"why\?\*", "why?*"),
        (r"a\]", "a]"),
        (r"b\c", r"b\c"),
        (r"d\\[1]", r"d\[1]"),
        (r"none*\[", "none*["),
    ] {
        host.must(&format!(
            "dwcp sync -a source/ 'far:{typed}/'; diff -r source '{name}'
             echo more >> source/a; dwcp sync -a --backup-dir=attic source/ 'far:{typed}/'; test -f '{name}/attic/a'
             for last in a '?'; do dwcp sync 'far:{typed}/'\"$last\" pulled; rm pulled; done"
        ));
    }
    host.must(
        r"test ! -e p1/a; dwcp sync -R 'far:p\[1\]/./a' kept/; test -f kept/a; dwcp sync 'far:b\c*/a' pulled",
    );
}

#[test]
fn a_relative_partial_dir_is_neither_copied_nor_deleted() {
    Host::new().must(
        "mkdir -p source/.partial copy/.partial; touch source/.partial/a copy/.partial/b copy/extra
         dwcp sync -a --delete --partial-dir=./.partial/ source/ copy/
         test \"$(ls -A copy)\" = .partial; test \"$(ls copy/.partial)\" = b",
    );
}

#[test]
fn the_directories_of_the_nodes_are_neither_copied_nor_deleted() {
    Host::new().must(
        "mkdir -p s/t d/t; touch d/t/extra
         TMPDIR=$PWD/s/t dwcp sync -ai --delete-excluded --dwcp-path \"TMPDIR=$PWD/d/t dwcp\" s/ far:d/ > changes
         if grep temporary-node changes; then exit 1; fi; found=$(ls -A d/t); test -z \"$found\"",
    );
}
