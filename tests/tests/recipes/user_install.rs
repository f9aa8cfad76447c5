//! `cargo install` leaves only `~/.cargo/bin/dwcp`. That program is enough for an ordinary user to sync over ssh.
use crate::recipes::container::Container;
use crate::recipes::page::{blocks, section};
use crate::recipes::{assert_contains, read};

/// Creates the account, and moves `dwcp` out of the system's `PATH`. The daemons are removed.
const PREPARE: &str = "
id user || useradd user; usermod -p '*' -d /home/user -s /bin/bash user
mkdir -p /home/user/.cargo/bin; cp -r .ssh /home/user; chown -R user /home/user
cp /usr/local/bin/dwcp .; umount --recursive /usr/local/bin; mount -t tmpfs empty /usr/local/bin
";
const INSTALL: &str = "mv dwcp /home/user/.cargo/bin";

#[test]
fn a_lone_program_syncs_to_a_far_end_without_root() {
    let guide = read("docs/guide/install.md");
    let commands: Vec<&str> =
        blocks(section(&guide, "Only `dwcp sync`, without root")).flat_map(str::lines).collect();
    let [build, first_sync, with_path] = commands[..] else { panic!("a command has no test: {commands:?}") };
    assert_contains(&read("README.md"), build);
    assert_contains(&read("README.md"), first_sync);

    let Some([laptop, host]) = Container::boot(["laptop", "host"]) else { return };
    laptop.ok(PREPARE);
    host.ok(PREPARE);
    laptop.ok(INSTALL);
    let as_user = |command: &str| {
        format!(
            "export HOME=/home/user PATH=/home/user/.cargo/bin:$PATH; cd
             setpriv --reuid=user --regid=$(id -g user) --clear-groups {command}"
        )
    };
    let assert_syncs = |command: &str| {
        laptop.ok(&as_user("sh -c 'mkdir -p src; head -c 300K /dev/urandom >> src/file'"));
        laptop.ok(&as_user(command));
        assert_eq!(host.listing("/home/user/dst"), laptop.listing("/home/user/src"));
    };
    assert_syncs(first_sync);
    assert_syncs(&first_sync.replace("--install-remote", ""));

    host.ok(&format!("rm -r /home/user/.cache; {INSTALL}"));
    assert_syncs(with_path);
}
