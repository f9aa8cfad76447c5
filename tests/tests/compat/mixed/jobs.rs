//! Jobs of this build that meet a release: as their receiver, and as their own node after a rollback.
use std::fs;
use std::path::Path;
use std::process::Command;

use dwcp_testkit::mount::Mount;
use dwcp_testkit::{OutputInTime as _, until};

use super::{VARIABLE, assert_same_tree, is_0_2, is_0_3, upgrade_alone, version, write_tree};
use crate::compat::node::{Node, path, random_bytes, read, sandboxed, write};
use crate::compat::{binaries_in, current_binaries};

#[test]
fn a_released_peer_with_a_full_disk_deletes_nothing_early() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        let [a, _b] = Node::pair(&released);
        let a = upgrade_alone(a);
        let disk = path("b/data/disk");
        fs::create_dir(&disk).unwrap();
        Mount::tmpfs(disk.as_str().into(), "size=3M").keep();
        let old = random_bytes("old", 2 << 20);
        write("b/data/disk/old", &old);
        write_tree("tree");
        for option in ["--delete", "--delete-before"] {
            let output = a.output(&format!("sync -a {option} tree/ b:data/disk"));
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.code() == Some(11) && errors.contains("upgrade it"),
                "{option}: {output:?}"
            );
            assert!(read("b/data/disk/old") == old, "{option}");
        }
        // The error recommends these two commands.
        a.run("sync -a --delete --existing --ignore-existing tree/ b:data/disk");
        a.run("sync -a --delete tree/ b:data/disk");
        assert_same_tree("tree", "b/data/disk");
    });
}

#[test]
fn the_release_finishes_the_accepted_jobs_after_a_rollback() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        let [a, _b] = Node::pair(&current_binaries());
        let options = ["--delete", "--delete-before", "--remove-source-files", "--in-order"];
        let ids = options.map(|option| {
            write_tree(&format!("from{option}"));
            write(&format!("b/data/to{option}/extraneous"), "");
            let id = a
                .json(&format!("sync -a {option} --detach --bwlimit=8 from{option}/ b:data/to{option}"))["id"]
                .take();
            until("the transfer runs", || a.json(&format!("transfers show {id}"))["state"] == "running");
            id
        });
        drop(a);
        downgrade("a/state", &released);
        let a = Node::start('a', &released);
        for (option, id) in options.into_iter().zip(ids) {
            a.run(&format!("limit {id} off"));
            let followed = a.output(&format!("transfers follow {id}"));
            if !followed.status.success() {
                // These releases keep all sources unless they understand the whole report, which this build has begun.
                let has_kept_sources =
                    String::from_utf8_lossy(&followed.stderr).contains("no source file is removed");
                assert!(has_kept_sources && (is_0_2(&released) || is_0_3(&released)), "{followed:?}");
                assert_same_tree(&format!("from{option}"), &format!("b/data/to{option}"));
                a.run(&format!("sync -a {option} from{option}/ b:data/to{option}"));
            }
            let exists = |name: String| Path::new(&path(&name)).exists();
            assert_eq!(
                exists(format!("b/data/to{option}/extraneous")),
                !option.starts_with("--delete"),
                "{option}"
            );
            assert_eq!(exists(format!("from{option}/random")), option != "--remove-source-files", "{option}");
            // A move has left no source to compare with.
            write_tree(&format!("from{option}"));
            assert_same_tree(&format!("from{option}"), &format!("b/data/to{option}"));
        }
    });
}

fn downgrade(state: &str, released: &Path) {
    let schema = if version(released).starts_with(b"dwcp 0.5.0") { "21" } else { "20" };
    write("empty.yaml", "");
    let mut control = Command::new(current_binaries().join("dwcp-control"));
    control.args(["--downgrade", schema, "--config", &path("empty.yaml"), "--state-dir", &path(state)]);
    let output = control.output_in_time();
    assert!(output.status.success(), "{output:?}");
}
