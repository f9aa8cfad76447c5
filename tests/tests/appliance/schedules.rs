//! Schedules between two real nodes: a backup and its restore, commands, outages, and an append-only export.
use std::fs;
use std::path::Path;

use dwcp_testkit::Node;
use dwcp_testkit::mount::Mount;
use serde_json::{Value, json};

use super::pair::Pair;
use super::pairing::{assert_fails, invite, start};

fn snapshots(series: &Path) -> Vec<String> {
    let names = fs::read_dir(series).into_iter().flatten().map(|entry| entry.unwrap().file_name());
    let mut names =
        Vec::from_iter(names.filter_map(|name| name.into_string().ok()).filter(|name| name.starts_with('2')));
    names.sort();
    names
}

/// Waits until this many runs have ended, and returns them, newest first.
fn runs(node: &Node, name: &str, count: usize) -> Vec<Value> {
    node.until("the runs have ended", || {
        let schedule = node.get(&format!("/api/v1/dwcp/schedules/{name}"))?;
        schedule["runs"].as_array().filter(|runs| runs.len() >= count).cloned()
    })
}

#[test]
fn one_command_makes_a_backup_and_another_restores_a_file() {
    let pair = Pair::start();
    let series = pair.b.incoming().join("nightly");
    pair.must(
        "mkdir data; echo first > data/report; echo same > data/kept
         dwcp schedules add nightly --every 30d --retain last=2 --now data b:incoming/nightly
         echo second > data/report; dwcp schedules run nightly
         echo third > data/report; dwcp schedules run nightly",
    );
    let [older, newer] = &snapshots(&series)[..] else { panic!("{:?}", snapshots(&series)) };
    pair.must(&format!("cd {}; test {older}/data/kept -ef {newer}/data/kept", series.display()));

    assert!(
        pair.must("dwcp schedules run --dry-run nightly").contains(&format!("would be removed: {older}"))
    );

    let restore = format!("dwcp schedules restore nightly $PWD/data/report --from {older} --into");
    assert_eq!(pair.must(&format!("{restore} back > /dev/null 2>&1; cat back/report")), "second\n");
    pair.fails(&format!("{restore} data"), "exists, so nothing was restored");
    assert_eq!(pair.must("cat data/report"), "third\n");
    assert!(pair.a.run("status").stdout.contains("nightly  ok: last success"));
    assert!(pair.b.run("status").stdout.contains("a:nightly  ok: last success"));

    pair.must("dwcp schedules remove nightly; dwcp snapshots restore b:incoming/nightly --into all; diff -r data all/data");
}

#[test]
fn a_failed_command_keeps_the_previous_copy_and_after_learns_the_result() {
    let pair = Pair::start();
    let (home, series) = (pair.space.path().display(), pair.b.incoming().join("shop"));
    pair.must(&format!(
        r#"echo 'echo "$DWCP_SCHEDULE_RESULT" >> {home}/results' > after; echo 'echo rows' > dump
           dwcp schedules add shop --every 30d --retain last=1 --now --command 'sh {home}/dump' --output shop.sql \
               --after 'sh {home}/after' b:incoming/shop
           echo 'echo half; echo the server has gone >&2; exit 1' > dump"#
    ));
    pair.fails("dwcp schedules run shop", "the server has gone");
    pair.fails("dwcp schedules add other --at '0 2 * * *' dump b:incoming/other", "--at: expected");
    pair.fails("dwcp schedules add other --every 1h dump b:incoming/shop/", "need a directory of their own");
    for _ in 0..2 {
        pair.fails(
            "dwcp schedules add bad --every 30d --now --before false dump b:incoming/bad",
            "has failed",
        );
    }
    assert_eq!(fs::read_to_string(series.join("latest/shop.sql")).unwrap(), "rows\n");
    assert_eq!(snapshots(&series).len(), 1);
    assert_eq!(pair.must("cat results"), "done\nfailed\n");
    assert_eq!(pair.run("dwcp schedules --check").0, 6);
    assert!(pair.a.text("/metrics").unwrap().contains("dwcp_schedule_failed{schedule=\"shop\"} 1"));
}

#[test]
fn a_run_that_a_crash_interrupts_is_cleaned_up_and_happens_once() {
    let pair = Pair::start();
    let home = pair.space.path().display();
    pair.must(&format!(
        r#"mkdir data; touch data/file busy
           echo 'cd {home}; echo before >> steps; while [ -e busy ]; do sleep 0.05; done' > before
           echo 'echo "$DWCP_SCHEDULE_RESULT" >> {home}/steps' > after
           dwcp schedules add job --every 30d --retain last=9 --before 'sh {home}/before' --after 'sh {home}/after' \
               data b:incoming/job
           dwcp schedules run --detach job"#
    ));
    pair.a.until("the command runs", || pair.space.path().join("steps").exists());
    pair.fails("dwcp schedules run job", "never overlap");
    pair.a.kill();
    fs::remove_file(pair.space.path().join("busy")).unwrap();
    pair.a.restart();
    let runs = runs(&pair.a, "job", 1);
    assert_eq!(Vec::from_iter(runs.iter().map(|run| &run["state"])), ["done"]);
    assert_eq!(pair.must("cat steps"), "before\ninterrupted\nbefore\ndone\n");
    assert_eq!(snapshots(&pair.b.incoming().join("job")).len(), 1);
}

#[test]
fn the_receiver_misses_a_stopped_sender_which_catches_up_when_it_returns() {
    let pair = Pair::start();
    pair.must("mkdir data; touch data/file");
    let source = pair.space.path().join("data");
    let entry = json!({"name": "often", "every": "3s", "sources": [source], "destination": "b:incoming/often", "retain": "last=2"});
    pair.a.configure(&json!({"schedules": [entry]}));
    runs(&pair.a, "often", 1);
    pair.a.kill();
    let overdue = |value| format!("dwcp_incoming_schedule_overdue{{peer=\"a\",schedule=\"often\"}} {value}");
    pair.b.until("it is overdue", || pair.b.text("/metrics").is_some_and(|text| text.contains(&overdue(1))));
    pair.b.restart();
    assert_eq!(pair.b.run("schedules --check").code, 6);

    pair.a.restart();
    pair.b.until("a run has arrived", || {
        pair.b.text("/metrics").is_some_and(|text| text.contains(&overdue(0)))
    });
}

#[test]
fn an_unmounted_source_fails_even_the_first_run() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    let disk = Mount::small(pair.space.path().join("disk"));
    pair.must("touch disk/file; dwcp schedules add job --every 30d --retain last=1 disk/ b:incoming/job");
    drop(disk);
    pair.fails("dwcp schedules run job", "is not mounted");
    assert!(snapshots(&pair.b.incoming().join("job")).is_empty());
}

#[test]
fn a_sender_cannot_erase_alter_or_crowd_out_an_append_only_series() {
    let fleet = start(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    paris.ok(&format!("peers accept {}", invite(lyon, "safe", "--append-only 30d").1));
    let (home, series) = (paris.home.display(), lyon.home.join("safe/nightly"));
    fs::create_dir(paris.home.join("empty")).unwrap();
    paris.ok(&format!("send --retain daily=7 {home}/file lyon:safe/nightly"));
    let first = snapshots(&series).remove(0);

    for attack in [
        format!("send --delete {home}/empty/ lyon:safe/"),
        format!("send {home}/file lyon:safe/nightly/{first}/file"),
        format!("send - lyon:safe/nightly/{first}/file -- true"),
        format!("fetch --remove-source-files lyon:safe/nightly/{first}/file {home}/taken"),
    ] {
        assert_fails(paris, &attack, 1, "append-only");
    }
    assert_ne!(paris.run(&format!("send --retain last=1 {home}/empty/ lyon:safe/nightly/{first}")).code, 0);
    // Only the mode differs, and the earlier snapshot must not share the new one.
    let mode = || fs::metadata(series.join(&first).join("file")).unwrap().permissions();
    let original = mode();
    paris.ok(&format!("send --retain last=1 --chmod F777 {home}/file lyon:safe/nightly"));
    paris.ok(&format!("send --retain last=1 {home}/empty/ lyon:safe/nightly"));
    assert_eq!(snapshots(&series).len(), 3);
    assert_eq!(mode(), original);
    paris.ok(&format!("snapshots restore lyon:safe/nightly file --from {first} --into {home}/back"));
    assert_eq!(fs::read_to_string(paris.home.join("back/file")).unwrap(), "paris");
}

#[test]
fn a_snapshot_stays_while_a_restore_of_it_is_paused() {
    let pair = Pair::start();
    let series = pair.b.incoming().join("series");
    let back_up = "dwcp send --retain last=1 data/ b:incoming/series";
    pair.must(&format!("mkdir data; head -c 4M /dev/urandom | tee original > data/file; {back_up}"));
    let first = snapshots(&series).remove(0);
    let id =
        pair.must(&format!("dwcp fetch -q --detach --bwlimit 100KiB/s b:incoming/series/{first}/ back/"));
    pair.b.until("the restore has begun", || series.join(format!(".dwcp-snapshots/{first}.read")).exists());
    pair.must(&format!("dwcp transfers pause {id}\ndwcp fetch b:incoming/series/latest/ other/; echo new > data/file; {back_up}"));
    assert!(snapshots(&series).contains(&first));
}
