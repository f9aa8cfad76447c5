//! Jobs that meet another version: as their peer, and as their own node after an upgrade or a rollback.
use std::fs;

use dwcp_testkit::mount::Mount;
use dwcp_testkit::until;
use serde_json::Value;

use super::{VARIABLE, assert_same_tree, roll_back, upgrade_alone, write_tree};
use crate::compat::node::{Node, exists, path, random_bytes, sandboxed, write};
use crate::compat::{binaries_in, current_binaries};

/// Each node accepts a send and a fetch while its peer is down. The jobs of `a` are older than its upgrade.
#[test]
fn queued_jobs_run_in_each_direction_after_one_node_is_upgraded() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        let [a, b] = Node::pair(&released);
        drop(b);
        let mut jobs = queue_jobs(&a, 'b', "before");
        let a = upgrade_alone(a);
        jobs.extend(queue_jobs(&a, 'b', "after"));
        drop(a);
        let b = Node::start('b', &released);
        jobs.extend(queue_jobs(&b, 'a', "released"));
        let a = Node::start('a', &current_binaries());
        for Job { owner, id, source, destination } in jobs {
            let owner = if owner == 'a' { &a } else { &b };
            owner.run(&format!("transfers follow {id}"));
            assert_same_tree(&source, &destination);
            assert!(!exists(&format!("{destination}/extraneous")), "{destination}");
        }
    });
}

#[test]
fn a_released_peer_gets_no_job_that_it_would_misread() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        let [a, _b] = Node::pair(&released);
        let a = upgrade_alone(a);
        write("a/data/source/file", "content");
        for option in ["--retain=daily=7", "--proof=proof"] {
            let output = a.output(&format!("send {option} a/data/source b:data/"));
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.code() == Some(1) && errors.contains("upgrade the peer"), "{errors}");
        }
        assert!(!exists("b/data/source"));
    });
}

struct Job {
    owner: char,
    id: Value,
    source: String,
    destination: String,
}

/// Queues a mirror to the peer, and a mirror from it.
fn queue_jobs(owner: &Node, peer: char, name: &str) -> Vec<Job> {
    let argument = |node: char, directory: &str| {
        if node == peer { format!("{peer}:data/{directory}/") } else { format!("{node}/data/{directory}/") }
    };
    let queue = |from: char, to: char| {
        let directory = format!("{name}-from-{from}");
        let [source, destination] = [from, to].map(|node| format!("{node}/data/{directory}"));
        write_tree(&source);
        write(&format!("{destination}/extraneous"), "");
        let paths = format!("{} {}", argument(from, &directory), argument(to, &directory));
        let id = owner.json(&format!("sync -a --delete --detach {paths}"))["id"].take();
        Job { owner: owner.name, id, source, destination }
    };
    vec![queue(owner.name, peer), queue(peer, owner.name)]
}

#[test]
fn a_released_peer_with_a_full_disk_deletes_early() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        let [a, _b] = Node::pair(&released);
        let a = upgrade_alone(a);
        let disk = path("b/data/disk");
        fs::create_dir(&disk).unwrap();
        Mount::tmpfs(disk.as_str().into(), "size=3M").keep();
        write("b/data/disk/old", random_bytes("old", 2 << 20));
        write_tree("tree");
        a.run("sync -a --delete-before tree/ b:data/disk");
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
        let a = roll_back(a, &released);
        for (option, id) in options.into_iter().zip(ids) {
            a.run(&format!("limit {id} off"));
            a.run(&format!("transfers follow {id}"));
            assert_eq!(
                exists(&format!("b/data/to{option}/extraneous")),
                !option.starts_with("--delete"),
                "{option}"
            );
            assert_eq!(
                exists(&format!("from{option}/random")),
                option != "--remove-source-files",
                "{option}"
            );
            // A move has left no source to compare with.
            write_tree(&format!("from{option}"));
            assert_same_tree(&format!("from{option}"), &format!("b/data/to{option}"));
        }
    });
}
