//! Deadlines of orders between real nodes: probes, refusals, concurrent promises, risk and the outcome.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::SystemTime;

use dwcp_api::{OrderQuote, QuoteVerdict, Timestamp};
use dwcp_testkit::{Fleet, Need, Node, require};
use serde_json::{Value, json};

use super::data::{assert_same, write_random};
use super::shops::obey_modes;

const REPLICATE: &str = "replicate paris:builds/image --to all --into data/";

/// The limit is the bottleneck throughout, and is so low that the machine's speed does not matter.
#[test]
fn the_earliest_promise_is_kept_under_a_bandwidth_limit() {
    let limit = |index| if index == 0 { "2Mbps" } else { "16Mbps" };
    let fleet = Fleet::form_with(3, |index| json!({"transport": {"bandwidth_limit": limit(index)}}));
    let paris = &fleet[0];
    let source = paris.export("builds", "--members all").join("image");
    let copies = [&fleet[1], &fleet[2]].map(|member| member.export("data", "--access write --members all"));
    write_random(&source, 5 << 20, 1);

    let refused = paris.run(&format!("{REPLICATE} --by 5s --dry-run --json"));
    assert_eq!(refused.code, 5, "{refused:?}");
    let earliest_s = seconds_to_earliest(&serde_json::from_str(&refused.stdout).unwrap());
    // One copy takes 21 s at the limit. A promise far beyond that would be kept whatever the nodes did.
    assert!((15..90).contains(&earliest_s), "{refused:?}");

    // The margin covers the time that has passed since the quote.
    let kept = paris.run(&format!("{REPLICATE} --by {}s", earliest_s + 5));
    assert!(kept.code == 0 && kept.stdout.contains(", promise kept"), "{kept:?}");
    copies.iter().for_each(|copy| assert_same(&source, &copy.join("image")));
    wait_for_metric(paris, "dwcp_order_promises_total{result=\"kept\"} 1");
}

/// The quotes plan with `fleet.uplink`, which is far below the real rate, so they do not depend on the machine's speed.
#[test]
fn one_of_two_concurrent_deadlines_is_promised_and_watched() {
    let fleet = Fleet::form_with(3, |index| match index {
        0 => json!({"fleet": {"uplink": "80kbps"}, "transport": {"bandwidth_limit": "1Mbps"}}),
        _ => json!({"transport": {"bandwidth_limit": "16Mbps"}}),
    });
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    let source = paris.export("builds", "--members all").join("image");
    let copies = [lyon, tokyo].map(|member| member.export("data", "--access write --members all"));
    write_random(&source, 24 << 20, 1);

    let dry_run = lyon.run(&format!("{REPLICATE} --by 10m --dry-run --json"));
    assert_eq!(dry_run.code, 5, "{dry_run:?}");
    let quote: OrderQuote = serde_json::from_str(&dry_run.stdout).unwrap();
    assert_eq!(quote.verdict, Some(QuoteVerdict::Infeasible), "{quote:?}");
    assert_eq!(quote.bottleneck.as_deref(), Some("uplink of paris"), "{quote:?}");
    let earliest_s = seconds_to_earliest(&quote);
    assert!((2500..4500).contains(&earliest_s), "{quote:?}");
    assert_eq!(lyon.json("orders")["orders"], json!([]));

    let submit = format!("{REPLICATE} --by {}s --detach", earliest_s * 5 / 4);
    let mut results = [lyon, tokyo].map(|member| member.spawn(&submit)).map(|running| running.wait());
    results.sort_by_key(|result| result.code);
    let [promised, refused] = results;
    assert!(promised.code == 0 && promised.stderr.contains(", promised for "), "{promised:?}");
    assert!(refused.code == 5 && refused.stderr.contains("The earliest promise is --by '"), "{refused:?}");
    let author = paris.until("it knows the order", || {
        let name = order(paris)?["author"].clone();
        fleet.iter().find(|member| name == member.name)
    });
    let explained = author.ok("orders explain 1");
    assert!(explained.contains("The source sends to: lyon, tokyo."), "{explained}");
    paris.until("each receiver has an ETA", || {
        order(paris)?["receivers"].as_array()?.iter().all(|part| part["eta"].is_object()).then_some(())
    });
    assert_eq!(author.run("orders change 1 --by 1m").code, 5);

    author.ok("orders pause 1");
    wait_for_metric(paris, "dwcp_order_promises_at_risk 1");
    assert_eq!(order(paris).unwrap()["outlook"]["risk"], "the order is paused");
    paris.ok("config set transport.bandwidth_limit=off");
    author.ok("orders resume 1");
    author.ok("orders follow 1");
    copies.iter().for_each(|copy| assert_same(&source, &copy.join("image")));
    wait_for_metric(paris, "dwcp_order_promises_at_risk 0");

    let late = lyon.run(&format!("{REPLICATE} --by 5s --best-effort"));
    assert!(late.code == 0 && late.stderr.contains(", not promised for "), "{late:?}");
}

#[test]
fn no_deadline_is_promised_for_a_source_with_an_unreadable_entry() {
    if !require(&[Need::Program("setpriv")]) {
        return;
    }
    let fleet = Fleet::form_with(2, |_| json!({"transport": {"bandwidth_limit": "1Mbps"}}));
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let source = paris.export("builds", "--members all").join("image");
    lyon.export("data", "--access write --members all");
    write_random(&source.join("video"), 32 << 20, 1);
    write_random(&source.join("letters/invoice"), 100, 2);
    let set_mode = |path, mode| fs::set_permissions(source.join(path), Permissions::from_mode(mode)).unwrap();
    set_mode("video", 0o000);
    obey_modes(paris, &source.join("video"));
    let quote = format!("{REPLICATE} --by 10h --dry-run");
    paris.until("it has rejoined", || paris.run(&quote).stderr.contains("video").then_some(()));

    for path in ["video", "letters/invoice", "letters"] {
        set_mode(path, 0o000);
        for (author, flag) in [(paris, "--dry-run"), (paris, "--detach"), (lyon, "--detach")] {
            let refused = author.run(&format!("{REPLICATE} --by 10h {flag}"));
            assert!(refused.code == 2 && refused.stderr.contains(path), "{refused:?}");
        }
        set_mode(path, 0o755);
    }
    assert_eq!(paris.json("orders")["orders"], json!([]));
    paris.ok(&quote);

    // A transfer gets no promise either.
    set_mode("letters/invoice", 0o000);
    let sent = paris.run(&format!("send --by 10h --dry-run {} lyon:data/", source.display()));
    assert!(sent.stdout.contains("1 of its entries cannot be read"), "{sent:?}");

    // These orders may run, but get no promise.
    let unpromised = paris.run(&format!("{quote} --best-effort --json"));
    let unpromised: OrderQuote = serde_json::from_str(&unpromised.stdout).unwrap();
    assert_eq!(unpromised.verdict, Some(QuoteVerdict::Unknown), "{unpromised:?}");
    assert!(unpromised.reason.unwrap().contains("letters/invoice"));
    paris.ok(&format!("{REPLICATE} --detach"));
    let refused = paris.run("orders change 1 --by 10h");
    assert!(refused.code == 5 && refused.stderr.contains("letters/invoice"), "{refused:?}");
}

fn seconds_to_earliest(quote: &OrderQuote) -> u64 {
    (quote.earliest_at.unwrap().unix_ms() - Timestamp::from(SystemTime::now()).unix_ms()) / 1000
}

fn order(member: &Node) -> Option<Value> {
    member.get("/api/v1/dwcp/orders/1")
}

fn wait_for_metric(member: &Node, line: &str) {
    member.until(line, || {
        member.request("GET", "/metrics", None)?.1.lines().any(|other| other == line).then_some(())
    });
}
