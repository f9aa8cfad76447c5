//! A large file that cannot be read or written is named with the system's reason.
use dwcp_testkit::{Need, require};

use super::local::Host;

#[test]
fn a_limit_on_file_size_fails_only_the_larger_files() {
    if !require(&[Need::Program("prlimit")]) {
        return;
    }
    let host = Host::new();
    host.must("mkdir s; yes | head -c 9M > s/above; head -c 8M s/above > s/exact");
    let limited = "prlimit --fsize=8388608 dwcp";
    for command in
        [format!("{limited} sync -r s/ d"), format!("dwcp sync -r --dwcp-path '{limited}' s/ host:d")]
    {
        let errors = host.fail(&command);
        assert!(errors.contains("above") && errors.contains("File too large"), "{errors}");
        host.must("cmp s/exact d/exact; rm d/exact; rmdir d");
    }
}

#[test]
fn an_unreadable_sector_is_an_io_error() {
    if !require(&[Need::Mounts, Need::LoopDevices, Need::Program("mkfs.ext4")]) {
        return;
    }
    Host::new().must_with_mounts(
        "mkdir content disk; yes | head -c 24M > content/large; mkfs.ext4 -q -b 4096 -d content image 48M
         mount -o loop,ro image disk; stat disk/large; truncate -s 16M image; losetup -c $(findmnt -no SOURCE -M disk)
         if dwcp sync disk/large host:copy 2> errors; then exit 1; fi
         grep 'large: cannot read it: I/O error; its disk may be failing' errors; test ! -e copy",
    );
}
