//! The fleet view on screens of different heights.
use dwcp_api::{DatasetList, FleetMember, Order, PromiseState};

use super::*;

fn fixture() -> FleetView {
    serde_json::from_str(include_str!("../../tests/fixtures/fleet.json")).unwrap()
}

fn lines(fleet: &FleetView, height: usize) -> Vec<String> {
    rows(fleet, &[], &[], Area { height, ..Area::UNLIMITED }).into_iter().map(|row| row.text).collect()
}

fn line_of(lines: &[String], start: &str) -> String {
    let line = lines.iter().find(|line| line.starts_with(start));
    line.unwrap_or_else(|| panic!("{start} is not in {lines:#?}"))
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn orders_members_and_pools_are_shown_without_control_characters() {
    let lines = lines(&fixture(), usize::MAX);
    assert_eq!(lines[0], "fleet at paris: 1 order running; 3 members: 1 unreachable, 2 healthy");
    assert!(
        line_of(&lines, "17 ").starts_with("17 running 37 % 8.0 MiB/s 3m05s (2m10s-5m00s) paris:builds/")
    );
    assert_eq!(line_of(&lines, "  lyon"), "lyon running 50 % 8.0 MiB/s 1m04s (50s-1m30s)");
    assert_eq!(line_of(&lines, "  lima"), "lima unreachable 25 % - - no heartbeat for 42 s");
    assert_eq!(
        line_of(&lines, "lima "),
        "lima unreachable 42s - - - ≥2.0 MiB/s - lima region=sa,tier=<u id=z>"
    );
    assert!(line_of(&lines, "paris ").contains("healthy 8.0 MiB/s ≤9.0 MiB/s 0 B/s"));
    assert!(lines.iter().any(|line| line.contains("accepting") && line.contains("25 %")), "{lines:#?}");
    assert!(line_of(&lines, "16 ").starts_with("16 done 1/1 10 min 00 s ago"));
    assert!(!lines.concat().contains(char::is_control), "{lines:#?}");
}

#[test]
fn a_member_on_standby_is_named_and_counted() {
    let mut fleet = fixture();
    let paris = fleet.members.iter_mut().find(|member| member.name == "paris").unwrap();
    paris.standby_uplink = Some("lte".into());
    let lines = lines(&fleet, usize::MAX);
    assert!(lines[0].ends_with("2 healthy; 1 on standby"), "{lines:#?}");
    assert!(line_of(&lines, "paris ").starts_with("paris healthy, on standby lte "), "{lines:#?}");
}

#[test]
fn running_work_stays_on_any_screen_with_a_large_fleet() {
    let mut fleet = fixture();
    let (member, receiver, ended) =
        (fleet.members[1].clone(), fleet.orders[0].receivers[0].clone(), fleet.orders[1].clone());
    fleet
        .members
        .extend((0..97).map(|number| FleetMember { name: format!("site{number}"), ..member.clone() }));
    fleet.orders[0].receivers.extend(std::iter::repeat_n(receiver, 97));
    fleet.orders.insert(1, Order { id: 15, ..fleet.orders[0].clone() });
    fleet.orders.extend(std::iter::repeat_n(ended, 50));
    for height in 0..60 {
        let lines = lines(&fleet, height);
        assert!(lines.len() <= height, "{lines:#?}");
        let wanted = [(4, "17 "), (5, "15 "), (8, "lima "), (9, "  lima")];
        for (_, start) in wanted.into_iter().filter(|wanted| height >= wanted.0) {
            line_of(&lines, start);
        }
    }
    assert_eq!(lines(&fleet, 5)[4], "… 198 more");
}

#[test]
fn an_order_is_shown_with_its_deadline_and_its_promise() {
    let mut fleet = fixture();
    for (at, promise, expected) in [
        ("10:05:00", Some(PromiseState::AtRisk), "due in 5 min 00 s, promise at risk; paris:"),
        ("09:59:48", None, "12 s overdue, not promised; paris:"),
    ] {
        fleet.orders[0].deadline = Some(format!("2026-11-21T{at}.000Z").parse().unwrap());
        fleet.orders[0].outlook.promise = promise;
        let line = line_of(&lines(&fleet, 24), "17 ");
        assert!(line.contains(expected), "{line}");
    }
}

#[test]
fn a_data_set_that_lacks_copies_gets_space_before_a_healthy_one() {
    let list: DatasetList = serde_json::from_str(include_str!("../../tests/fixtures/datasets.json")).unwrap();
    let lines: Vec<String> = rows(&fixture(), &list.datasets, &[], Area { height: 10, ..Area::UNLIMITED })
        .into_iter()
        .map(|row| row.text)
        .collect();
    assert!(lines[0].ends_with("; 1 data set lacks copies"), "{lines:#?}");
    assert_eq!(line_of(&lines, "scan"), "scan<i id=w>\\u{1b}[2J degraded 1.0 GiB 1/2 lyon");
    assert!(!lines.concat().contains("models"), "{lines:#?}");
}

#[test]
fn a_lost_quorum_is_shown_with_its_age() {
    let lines = lines(&FleetView { stale_s: Some(75), ..fixture() }, 24);
    assert!(lines[1].starts_with("no quorum for 1 min 15 s"), "{lines:#?}");
}

#[test]
fn a_failed_release_is_shown_before_the_members() {
    let list: dwcp_api::ReleaseList =
        serde_json::from_str(include_str!("../../tests/fixtures/releases.json")).unwrap();
    let mut fleet = FleetView { releases: list.destinations, orders: Vec::new(), ..fixture() };
    fleet.members.reverse();
    let small = lines(&fleet, 4);
    assert!(small[0].starts_with("fleet at paris: 2 sites behind; "), "{small:#?}");
    assert_eq!(line_of(&small, "lyon"), "lyon hook failed data/live v42 v42 its hook has failed");
    let all = lines(&fleet, usize::MAX);
    let header = all.iter().position(|line| line.starts_with("MEMBER")).unwrap();
    assert!(line_of(&all[header + 1..], "").starts_with("lyon healthy v42 (hook failed) "), "{all:#?}");
}
