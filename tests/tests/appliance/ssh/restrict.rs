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
fn a_key_cannot_replace_its_own_confinement() {
    let host = host("");
    host.must(
        "echo 'HOME=$PWD/jail PATH=$PWD/jail/bin:$PATH exec dwcp temporary-node --restrict jail' > shell
         mkdir -p jail/.ssh jail/bin jail/.config/empty jail/dotfiles; echo forced > jail/.ssh/authorized_keys
         echo kept > jail/dotfiles/bashrc; ln -s dotfiles/bashrc jail/.bashrc",
    );
    for name in [
        ".ssh/authorized_keys",
        ".ssh/rc",
        ".bashrc",
        "dotfiles/bashrc",
        ".zshenv",
        ".config/fish/config.fish",
        "bin/dwcp",
    ] {
        let create = format!("rm -rf t; mkdir -p t/$(dirname {name}); echo planted > t/{name}");
        for arguments in ["-r t/ far:", &format!("--mkpath t/{name} far:{name}")] {
            let errors = host.fail(&format!("{create}; dwcp sync {arguments}"));
            assert!(errors.contains("own files"), "{name}, {arguments}: {errors}");
        }
    }
    host.fail("rm -rf t; mkdir t; ln -s logs t/.config; dwcp sync -a --force t/ far:");
    let errors = host.fail("dwcp sync -r 'far:.ssh/*' pulled/");
    assert!(!errors.contains("authorized_keys"), "{errors}");
    host.must(
        "dwcp sync -a far: pulled/; test ! -e pulled/.ssh; test -f pulled/dotfiles/bashrc
         dwcp sync -a --delete s/ far:; test ! -e jail/logs; test ! -e jail/.config/empty; test -d jail/.config
         grep -q forced jail/.ssh/authorized_keys; grep -q kept jail/.bashrc; test -z \"$(grep -rl planted jail)\"",
    );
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
