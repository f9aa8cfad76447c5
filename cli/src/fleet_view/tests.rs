//! The fleet view on screens of different heights.
use dwcp_api::{FleetMember, Order};

use super::*;

fn fixture() -> FleetView {
    serde_json::from_str(include_str!("../../tests/fixtures/fleet.json")).unwrap()
}

fn lines(fleet: &FleetView, height: usize) -> Vec<String> {
    rows(fleet, &[], height).into_iter().map(|row| row.text).collect()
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
fn a_lost_quorum_is_shown_with_its_age() {
    let lines = lines(&FleetView { stale_s: Some(75), ..fixture() }, 24);
    assert!(lines[1].starts_with("no quorum for 1 min 15 s"), "{lines:#?}");
}
