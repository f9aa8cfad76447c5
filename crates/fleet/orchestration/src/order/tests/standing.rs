//! Standing orders.
use super::*;

/// An order that was submitted for lima, and whose selector also matches oslo.
fn standing() -> Order {
    selecting("oslo,lima,paris", false)
}

fn selecting(selector: &str, delete: bool) -> Order {
    let copy = PlainCopy { merge: Merge { delete, ..Merge::default() }, base: None };
    Order {
        receivers: names("lima"),
        kind: Kind::Standing(copy, Keep { to: selector.into(), watched: None }),
        ..order()
    }
}

fn done_at_lima() -> Tables {
    let orders = vec![("rome".into(), serde_json::to_vec(&standing()).unwrap())];
    let mut tables = Tables { orders, ..Tables::default() };
    tables.put_end("lima", End::done(5));
    tables
}

#[test]
fn a_member_that_is_selected_later_reopens_the_order() {
    let mut tables = done_at_lima();
    let before = tables.read_with(&Without(&["oslo"]), &Ledgers::new()).0;
    assert_eq!(before[&1].state(), State::Done);
    assert!(archivable(&before, "rome", |_| u64::MAX).is_empty());

    tables.put_end("bern", End::done(5));
    let after = tables.read_with(&Without(&[]), &before).0;
    assert_eq!((after[&1].state(), &after[&1].order.receivers), (State::Running, &names("lima oslo")));
    assert_eq!(after[&1].swarm_key(), before[&1].swarm_key());
    assert!(after[&1].order.is_same_request(&standing()));
    assert!(expired_receivers(&after[&1], "rome", u64::MAX, |_| u64::MAX).is_empty());

    // The records of a former member have no owner, so a new member with its name has no end.
    tables.parts.clear();
    assert_eq!(tables.read_with(&Without(&[]), &after).0[&1].active_receivers().count(), 2);
}

#[test]
fn a_cancelled_order_gains_no_receiver_and_loses_none_that_has_the_data() {
    let mut tables = done_at_lima();
    tables.put("rome", change_key(1), &change(1, Intent::Cancel));
    assert!(!tables.first().is_open());
    assert_eq!(tables.first().order.receivers, ["lima"]);
    tables.put_end("oslo", End::done(5));
    assert_eq!(tables.first().order.receivers, ["lima", "oslo"]);
}

#[test]
fn participants_keep_their_parts_and_a_new_one_waits_for_the_right() {
    let ledger = done_at_lima().first();
    let running = Observation { is_running: true, ..Observation::default() };
    let failed = Observation { result: Some(end(Outcome::Failed)), ..running.clone() };
    let denied = Observation { denial: Some("why".into()), now_ms: 5, ..running.clone() };
    for (name, observation, action) in [
        ("lima", &running, Action::Forward),
        ("lima", &Observation::default(), Action::Stop),
        ("lima", &denied, Action::Stop),
        ("oslo", &denied, Action::Wait),
        ("oslo", &running, Action::Run),
        ("paris", &failed, Action::Run),
        ("paris", &denied, Action::from(end(Outcome::Denied))),
    ] {
        assert_eq!(next_action(&ledger, name, observation), action, "{name} {observation:?}");
    }
}

#[test]
fn a_receiver_keeps_its_part_after_a_loss_but_serves_nobody() {
    let mut ledger = done_at_lima().first();
    ledger.ends.insert("lima".into(), End::done(5).lost(1, crate::order::Loss::Files));
    let running = Observation { is_running: true, ..Observation::default() };
    assert_eq!(next_action(&ledger, "lima", &running), Action::Forward);
    assert!(ledger.swarm().all(|name| name != "lima"));
}

#[test]
fn only_a_watched_order_outlives_a_failure_of_its_source() {
    let mut ledger = done_at_lima().first();
    ledger.add_end("paris", end(Outcome::Failed));
    assert!(!ledger.is_in_force());
    ledger.order.kind =
        Kind::Standing(PlainCopy::default(), Keep { to: "lima".into(), watched: Some(Watched::default()) });
    assert!(ledger.is_in_force() && !ledger.keeps_parts());
    ledger.add_end("paris", end(Outcome::Withdrawn));
    assert!(!ledger.is_in_force());
}

#[test]
fn an_order_replaces_its_authors_earlier_one_for_the_same_place_and_members() {
    let ledgers = done_at_lima().read_with(&Without(&[]), &Ledgers::new()).0;
    let other_source = Order { from: Location::Export("other/v42".into()), ..standing() };
    for (order, author, count) in [
        (standing(), "rome", 1),
        (Order { kind: selecting("oslo,lima,paris", true).kind, ..other_source.clone() }, "rome", 1),
        (other_source, "rome", 0),
        (standing(), "lima", 0),
        (Order { into: Location::Export("elsewhere/".into()), ..standing() }, "rome", 0),
        (selecting("lima", false), "rome", 0),
        (order(), "rome", 0),
    ] {
        assert_eq!(replaced_by(&order, author, &ledgers).len(), count, "{order:?} {author}");
    }
}
