//! Orders that could lose data or misreport it: overlapping destinations, doubt, omissions and deletion.
use std::fs;
use std::path::Path;

use dwcp_testkit::Fleet;
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use serde_json::json;

use super::data::{assert_same, names, write_random};
use super::orders::{lift_limit, part, slow_source, wait_for_data, wait_for_part};

#[test]
fn a_receiver_that_was_down_applies_overlapping_orders_in_sequence() {
    let fleet = Fleet::form_with(3, slow_source);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let builds = paris.export("builds", "--members all");
    let data = lyon.export("data", "--access write --members all");
    write_random(&builds.join("old/app"), 24 << 20, 1);
    write_random(&builds.join("new/app"), 10, 2);
    write_random(&builds.join("new/added"), 10, 3);
    fs::create_dir(data.join("live")).unwrap();
    std::os::unix::fs::symlink("live", data.join("current")).unwrap();

    lyon.kill();
    paris.until("the first order is accepted", || {
        let first =
            paris.run("copy paris:builds/old/ lyon:data/live/ --delete --detach --idempotency-key old");
        (first.code == 0).then_some(())
    });
    paris.ok("copy paris:builds/new/ lyon:data/current/ --delete --max-delete 9 --detach");
    paris.ok("copy paris:builds/new lyon:data/elsewhere/ --detach");
    lyon.restart();
    wait_for_data(paris, 1, "lyon");
    paris.ok("orders pause 1");
    lyon.signal("dwcp-control", Signal::SIGKILL);
    lift_limit(paris);
    paris.ok("orders follow 3");
    wait_for_part(paris, 2, "lyon", "waiting");
    paris.until("the reason is shown", || part(paris, 2, "lyon")?["error"].as_str()?.find("order 1 writes"));
    assert!(!data.join("live/added").exists());

    paris.until("the first order resumes", || (paris.run("orders resume 1").code == 0).then_some(()));
    paris.ok("orders follow 2");
    paris.ok("orders follow 1");
    assert_same(&builds.join("new"), &data.join("live"));
}

#[test]
fn no_order_or_release_touches_the_own_files_of_a_node() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let builds = paris.export("builds", "--members all");
    write_random(&builds.join("v1/identity.pem"), 10, 1);
    for node in [paris, lyon] {
        node.ok(&format!("exports add home {} --access read-write --members all", node.home.display()));
    }
    let identity = fs::read(lyon.home.join("state/identity.pem")).unwrap();
    paris.until("the order is accepted", || {
        paris.run("copy paris:home/ lyon:home/copy/ --delete --exclude /log").code == 0
    });
    let copied = names(&lyon.home.join("copy"));
    assert!(lyon.home.join("copy/builds/v1").is_dir(), "{copied:?}");
    assert!(["state", "run", "dwcp.yaml"].iter().all(|name| !lyon.home.join("copy").join(name).exists()));

    for command in [
        format!("copy paris:{}/state/ lyon:home/copy/", paris.home.display()),
        "copy lyon:home/state/identity.pem paris:home/builds/".to_owned(),
        "copy paris:builds/v1/ lyon:home/state/".to_owned(),
        "replicate paris:builds/v1/ --to lyon --into home/state --atomic".to_owned(),
    ] {
        let finished = paris.run(&command);
        assert!(finished.code != 0 && finished.output().contains("own files"), "{command}: {finished:?}");
    }
    paris.ok("copy paris:builds/v1/ lyon:home/ --delete --max-delete 99");
    assert!(!lyon.home.join("copy").exists() && lyon.home.join("dwcp.yaml").exists());
    assert_eq!(fs::read(lyon.home.join("state/identity.pem")).unwrap(), identity);
}

#[test]
fn an_order_in_doubt_is_not_refused_and_is_submitted_once() {
    let fleet = Fleet::form_voting(4, |_| json!({}));
    let [paris, lyon, tokyo, lima] = [&fleet[0], &fleet[1], &fleet[2], &fleet[3]];
    let builds = paris.export("builds", "--members all");
    let data = lyon.export("data", "--access write --members all");
    write_random(&builds.join("file"), 10, 1);
    paris.ok("copy paris:builds/file lyon:data/first");

    // A stopped process keeps its connections, so the author does not know that the quorum has gone. The stopped
    // members are not participants, because the submission would wait for their answers.
    tokyo.signal("dwcp-control", Signal::SIGSTOP);
    lima.signal("dwcp-control", Signal::SIGSTOP);
    let copy = "copy paris:builds/file lyon:data/second";
    let doubted = paris.run(copy);
    assert_eq!(doubted.code, 8, "{doubted:?}");
    let key = doubted.stderr.split("--idempotency-key ").nth(1).unwrap().split('`').next().unwrap();
    let repeat = format!("{copy} --idempotency-key {key}");
    lima.kill();
    tokyo.kill();
    paris.until("it knows that it has no quorum", || paris.get("/api/v1/dwcp/orders")?["stale_s"].as_u64());
    assert_eq!(paris.run(&repeat).code, 8);
    assert_eq!(paris.run("copy paris:builds/file lyon:data/third").code, 5);

    tokyo.restart();
    let repeated =
        paris.until("the doubt is resolved", || Some(paris.run(&repeat)).filter(|it| it.code != 8));
    assert_eq!(repeated.code, 0, "{repeated:?}");
    assert_eq!(paris.json(&format!("orders --key {key}"))["orders"][0]["id"], 2);
    assert_eq!(paris.json("orders")["orders"].as_array().unwrap().len(), 2);
    assert_eq!(names(&data), [Path::new("first"), Path::new("second")]);
}

#[test]
fn omissions_and_deletions_are_reported_limited_and_backed_up() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let builds = paris.export("builds", "--members all");
    let data = lyon.export("data", "--access read-write --members all");
    write_random(&builds.join("v/app"), 100_000, 1);
    for (path, content) in [("v/app", "old"), ("v/stale/file", "stale"), ("v/kept/by-hand", "backup")] {
        fs::create_dir_all(data.join(path).parent().unwrap()).unwrap();
        fs::write(data.join(path), content).unwrap();
    }
    let copy = "copy paris:builds/v/ lyon:data/v/ --delete";

    for (backup_dir, error) in [("../../outside", "outside the export"), ("..", "contains it")] {
        let refused = paris.run(&format!("{copy} --backup-dir {backup_dir}"));
        assert!(refused.code == 7 && refused.stderr.contains(error), "{refused:?}");
    }
    let dry_run = paris.run(&format!("{copy} --backup-dir kept --max-delete 1 --dry-run"));
    assert_eq!(dry_run.code, 1, "{dry_run:?}");
    assert!(dry_run.stdout.ends_with("lyon would delete 2 entries\n  stale/file\n  stale\n"), "{dry_run:?}");

    let limited = paris.run(&format!("{copy} --backup-dir kept --max-delete 1"));
    assert!(limited.code == 1 && limited.stderr.contains("exceeds --max-delete=1"), "{limited:?}");
    assert!(data.join("v/stale/file").exists());
    let output = paris.ok(&format!("{copy} --backup-dir kept --max-delete 2"));
    assert!(output.ends_with("; deleted 2 entries\n"), "{output}");
    assert_eq!(names(&data.join("v")), [Path::new("app"), Path::new("kept")]);
    assert_same(&builds.join("v/app"), &data.join("v/app"));
    for (path, content) in [("app", "old"), ("stale/file", "stale"), ("by-hand", "backup")] {
        assert_eq!(fs::read_to_string(data.join("v/kept").join(path)).unwrap(), content);
    }

    nix::unistd::mkfifo(&builds.join("v/queue"), Mode::S_IRWXU).unwrap();
    let partial = paris.run("copy paris:builds/v lyon:data/other/");
    assert!(partial.code == 6 && partial.stderr.contains("left out: v/queue: not a regular"), "{partial:?}");
    let shown = paris.json("orders show 3");
    assert_eq!(shown["receivers"][0]["cause"]["kind"], "left_out");
    assert_eq!(shown["receivers"][0]["failure_causes"][0]["kind"], "special_file");
    assert_eq!(
        (&shown["state"], &shown["receivers"][0]["left_out"]),
        (&json!("partial"), &json!(1)),
        "{shown}"
    );
    let listed = |query: &str| paris.get(&format!("/api/v1/dwcp/orders?{query}")).unwrap();
    assert_eq!(listed("state=partial&member=lyon")["orders"][0]["id"], 3);
    assert_ne!(listed("state=done")["orders"][0]["id"], 3);
    assert_eq!(listed("member=oslo")["orders"], json!([]));
    assert_eq!(listed("member=paris&limit=1")["omitted"], 2);

    lyon.export("pool", "--pool 100MB --members all");
    let store = format!("store {} --name v --copies 1 --where lyon", builds.join("v").display());
    let stored = paris.until("the pool is announced", || Some(paris.run(&store)).filter(|it| it.code != 5));
    assert!(stored.code == 6 && stored.stderr.contains("left out: v/queue"), "{stored:?}");
    paris.ok(&format!("fetch @v {}/", builds.join("fetched").display()));
}
