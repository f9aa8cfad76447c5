//! A host in an operand of `dwcp sync` means the same whether or not the local node is available.
use dwcp_testkit::{Need, OutputInTime as _, require};

use crate::appliance::pair::Pair;

/// The remote shell only records that it was started.
const SHELL: &str = "-e 'sh shell'";

fn start() -> Pair {
    let pair = Pair::start();
    pair.must("mkdir -m 777 src logins; touch src/file; echo 'touch logins/$1; exit 255' > shell");
    pair
}

#[test]
fn a_stopped_nodes_peer_is_not_reached_with_ssh() {
    let pair = start();
    pair.a.stop().unwrap();
    for command in ["sync -r --delete src/", "sync --files-from=:list src/", "sync", "ls", "diff src"] {
        let (code, output) = pair.run(&format!("dwcp {command} {SHELL} b:incoming/"));
        assert!(code == 3 && output.contains("b is a peer"), "{command}: {output}");
    }
    pair.must("rm a/run/peer-names");
    pair.fails(&format!("DWCP_STATE_DIR=a/state dwcp ls {SHELL} b:"), "b is a peer");
    pair.fails(&format!("DWCP_STATE_DIR=a/state dwcp ls {SHELL} other:"), "cannot log in");
    pair.must("echo 'peers: [' > invalid.yaml");
    pair.fails(&format!("DWCP_CONFIG=invalid.yaml dwcp ls {SHELL} b:"), "b may be a peer");
    assert_eq!(pair.must("ls logins"), "other\n");
}

#[test]
fn a_forbidden_nodes_peer_is_not_reached_with_ssh() {
    if !require(&[Need::OtherUsers, Need::Program("setpriv")]) {
        return;
    }
    let pair = start();
    // The other user may be unable to reach the build directory.
    pair.must("set -- dwcp; cp $1 program; chmod 755 . a a/run");
    let list = |host| {
        format!(
            "setpriv --reuid 65534 --regid 65534 --clear-groups ./program --socket a/run/control.sock ls {SHELL} {host}:"
        )
    };
    pair.fails(&list("b"), "b is a peer");
    pair.fails(&list("other"), "cannot log in");
    pair.must("chmod 700 a/run");
    pair.fails(&list("b"), "b may be a peer");
    assert_eq!(pair.must("ls logins"), "other\n");
}

#[test]
fn each_route_can_be_chosen_and_is_named() {
    let pair = start();
    assert!(pair.must("dwcp sync -rv --route=peer src b:incoming").contains("route: peer b"));
    assert!(pair.must("dwcp sync -rv src copy").contains("route: local"));
    pair.fails(&format!("dwcp sync -r {SHELL} --route=peer src other:incoming"), "no peer is called");
    pair.fails(&format!("dwcp sync -r {SHELL} --route=peer src me@b:incoming"), "without a user");
    pair.fails("dwcp sync -r --route=ssh src b", "HOST:PATH");
    pair.fails("dwcp sync -r --route=shh src b:incoming", "is not a route");
    assert_eq!(pair.must("ls logins"), "");
    pair.fails(&format!("dwcp sync -rv {SHELL} --route=ssh src b:incoming"), "route: ssh to b");
    pair.fails(&format!("DWCP_SYNC_ROUTE=ssh dwcp sync -r {SHELL} src b:incoming"), "cannot log in");
}

#[test]
fn a_package_that_has_never_run_has_no_peers() {
    if !require(&[Need::Mounts, Need::OtherUsers, Need::Program("setpriv")]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    // The other user may be unable to reach the build directory.
    let script = r#"cp "$1" program; chmod 755 .; echo 'exit 255' > shell
        mount -t tmpfs none /run; mount -t tmpfs none /var/lib; mount -t tmpfs none /var/cache
        mkdir -m 750 /var/lib/dwcp
        says() { setpriv --reuid 65534 --regid 65534 --clear-groups env -i PATH="$PATH" ./program ls -e 'sh shell' b: 2>&1 | grep "$1"; }
        says 'cannot log in'
        for trace in /var/lib/dwcp/state /var/cache/dwcp /run/dwcp; do mkdir $trace; says 'b may be a peer'; rmdir $trace; done"#;
    let mut command = std::process::Command::new("unshare");
    command.args(["--mount", "sh", "-exc", script, "sh"]).arg(dwcp_testkit::dwcp().get_program());
    let output = command.current_dir(&directory).output_in_time();
    assert!(output.status.success(), "{output:?}");
}
