//! Verdicts on deadlines between real nodes: the sample of the source, dry runs, exit codes, and an order's probation.
use std::fs;

use dwcp_testkit::Fleet;
use serde_json::{Value, json};

use super::data::write_random;

/// The limit carries 2.5 MB in 20 s, so the verdicts do not depend on the machine's speed.
#[test]
fn a_verdict_counts_the_wire_bytes_of_the_whole_source_and_sets_the_exit_code() {
    let fleet = Fleet::form_with(2, |_| json!({"transport": {"bandwidth_limit": "1Mbps"}}));
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let directory = paris.export("builds", "--members all");
    let copies = lyon.export("data", "--access write --members all");
    let log = b"2026-01-05 12:00:00 INFO GET /api/v1/items status=200\n".repeat(200_000);
    write_random(&directory.join("random"), 5 << 20, 1);
    write_random(&directory.join("small"), 600_000, 2);
    fs::write(directory.join("log"), &log).unwrap();
    fs::write(directory.join("archive"), [log, fs::read(directory.join("random")).unwrap()].concat())
        .unwrap();
    let send = |name: &str, flags: &str| {
        paris.run(&format!(
            "send --by 20s --strict-deadline {flags} {} lyon:data/",
            directory.join(name).display()
        ))
    };

    let fits = send("log", "--dry-run");
    assert!(
        fits.code == 0 && fits.stdout.contains("deadline ") && !fits.stdout.contains("infeasible"),
        "{fits:?}"
    );
    let late = send("archive", "--dry-run --json");
    let transfer: Value =
        serde_json::Deserializer::from_str(&late.stdout).into_iter().next().unwrap().unwrap();
    assert!(late.code == 5 && transfer["deadline"]["state"] == "infeasible", "{late:?}");
    let refused = send("archive", "");
    assert!(refused.code == 5 && refused.stderr.contains("is cancelled: deadline "), "{refused:?}");
    assert!(!copies.join("archive").exists());

    // The fetching node does not know the sender's limit, so it starts the transfer and misses the deadline.
    let missed =
        lyon.run(&format!("fetch --by 3s --strict-deadline paris:builds/small {}/", copies.display()));
    assert!(missed.code == 9 && copies.join("small").exists(), "{missed:?}");
}

#[test]
fn an_order_on_unmeasured_links_runs_before_it_gets_its_promise() {
    let fleet = Fleet::form_with(2, |_| json!({"transport": {"bandwidth_limit": "4Mbps"}}));
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    write_random(&paris.export("builds", "--members all").join("image"), 16 << 20, 1);
    lyon.export("data", "--access write --members all");
    let order = paris.json("copy paris:builds/image lyon:data/ --by 30m --detach");
    assert_eq!(order["outlook"]["promise"], "promised", "{order}");
    assert!(order["bytes_done"].as_u64().unwrap() > 0, "{order}");
}
