//! `dwcp temporary-node --restrict`, as the forced command of a key.
use dwcp_testkit::{Need, require};

use super::local::Host;

/// The remote shell ignores the client's command, as sshd does. The key is confined to `jail`, beside `outside`.
fn host(options: &str) -> Host {
    let host = Host::new();
    host.must(&format!(
        "echo 'exec dwcp temporary-node --restrict jail {options}' > shell
         mkdir -p s jail/logs outside; echo a > s/a; echo log > jail/logs/1.log; echo secret > outside/secret
         ln -s ../outside jail/up; ln -s \"$PWD/outside\" jail/absolute"
    ));
    host
}

#[test]
fn the_directory_is_the_root_and_the_home_of_the_key() {
    host("").must(
        "dwcp sync -a s/ far:one; echo new > s/b; echo old > jail/one/old
         dwcp sync -a --link-dest=../one s/ far:/two; test jail/one/a -ef jail/two/a
         dwcp sync -a --delete '--backup-dir=~/attic' s/ 'far:~/o*'; test -f jail/attic/old
         dwcp sync -aR 'far:/logs/*.log' far:one/b pulled; test -f pulled/logs/1.log; test -f pulled/one/b",
    );
}

#[test]
fn wildcards_need_no_openat2() {
    if !require(&[Need::Program("strace")]) {
        return;
    }
    host("").must(
        "dwcp sync -a -e 'strace -fo /dev/null -e trace=openat2 -e inject=openat2:error=ENOSYS sh shell' 'far:l*/*.log' d/
         diff -r jail/logs d",
    );
}

#[test]
fn no_path_leaves_the_directory() {
    let host = host("");
    for arguments in [
        "s/ far:../outside/",
        "s/ far:up/",
        "-K s/ far:absolute/new/",
        "-I --backup-dir=../../outside s/a far:logs/1.log",
        "far:../outside/secret pulled/",
        "far:$PWD/outside/secret pulled/",
        "'far:up/*' 'far:*/../../outside/*' pulled/",
        "-L far: pulled/",
    ] {
        let errors = host.fail(&format!("dwcp sync -r {arguments}"));
        assert!(arguments.contains("secret") || !errors.contains("secret"), "{arguments}: {errors}");
    }
    host.must("test \"$(ls outside)\" = secret; found=$(find pulled -name secret); test -z \"$found\"");
}

#[test]
fn a_read_only_key_changes_nothing() {
    let host = host("--read-only");
    for arguments in ["s/ far:new", "--remove-source-files far:logs/ pulled"] {
        let errors = host.fail(&format!("dwcp sync -a {arguments}"));
        assert!(errors.contains("may only read"), "{errors}");
    }
    host.must("dwcp sync -a far:logs/ pulled; diff -r jail/logs pulled; test ! -e jail/new");
}
