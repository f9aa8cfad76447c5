//! Tests of the order rules: examples, mutated records, and seeded runs of several members.
mod standing;

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn names(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

pub(crate) fn order() -> Order {
    Order {
        kind: Kind::Copy(PlainCopy::default()),
        sources: names("paris"),
        from: Location::Export("builds/v42".into()),
        receivers: names("lima lyon oslo"),
        into: Location::Export("data/".into()),
        options: Default::default(),
        bytes: 1000,
        entries: 3,
        coded_thousandths: 1000,
        created_ms: 0,
        terms: Terms::default(),
    }
}

pub(super) fn merging(delete: bool, safeguards: Safeguards) -> Order {
    Order { kind: Kind::Copy(PlainCopy { merge: Merge { delete, safeguards }, base: None }), ..order() }
}

fn end(outcome: Outcome) -> End {
    End::new(outcome, 5, "why")
}

fn ledger(ends: &[(&str, Outcome)]) -> Ledger {
    let ends = ends.iter().map(|entry| (entry.0.to_owned(), end(entry.1))).collect();
    Ledger {
        id: 1,
        author: "rome".into(),
        key: "k".into(),
        order: order(),
        terms: Terms::default(),
        revision: 0,
        delivered: None,
        ends,
    }
}

fn change(revision: u64, intent: Intent) -> Change {
    Change::new(revision, Terms { intent, ..Terms::default() })
}

/// A cluster without the listed members, whose owner key signs with a hash.
struct Without(&'static [&'static str]);

impl Membership for Without {
    fn is_member(&self, name: &str) -> bool {
        !self.0.contains(&name)
    }

    fn selected(&self, selector: &str) -> Vec<String> {
        selector.split(',').filter(|name| self.is_member(name)).map(str::to_owned).collect()
    }

    fn is_signed_by_owner(&self, bytes: &[u8], signature: &[u8; 64]) -> bool {
        *signature == sign(bytes)
    }
}

fn sign(bytes: &[u8]) -> [u8; 64] {
    let mut signature = [0; 64];
    blake3::Hasher::new().update(bytes).finalize_xof().fill(&mut signature);
    signature
}

/// The two tables, with values by owner and key.
#[derive(Default)]
struct Tables {
    orders: Vec<(String, Vec<u8>)>,
    parts: BTreeMap<(String, String), Vec<u8>>,
}

impl Tables {
    fn with_order() -> Self {
        Self { orders: vec![("rome".into(), serde_json::to_vec(&order()).unwrap())], ..Self::default() }
    }

    fn put(&mut self, owner: &str, key: String, value: &impl serde::Serialize) {
        self.parts.insert((owner.to_owned(), key), serde_json::to_vec(value).unwrap());
    }

    fn put_end(&mut self, owner: &str, end: End) {
        self.put(owner, part_key(1), &PartRecord { end: Some(end), ..PartRecord::default() });
    }

    fn read_with(&self, membership: &impl Membership, previous: &Ledgers) -> (Ledgers, Vec<Rejected>) {
        let raw = |owner, key, serial, value| RawRecord { owner, key, serial, is_by_owner_key: false, value };
        let orders: Vec<_> = self.orders.iter().zip(1..).map(|(it, id)| raw(&it.0, "k", id, &it.1)).collect();
        let parts: Vec<_> = self.parts.iter().map(|(key, value)| raw(&key.0, &key.1, 0, value)).collect();
        read_ledgers(&orders, &parts, membership, previous)
    }

    fn first(&self) -> Ledger {
        Ledger::clone(&self.read_with(&Without(&[]), &Ledgers::new()).0[&1])
    }
}

#[test]
fn malformed_orders_are_rejected() {
    let kind = Kind::DataSet(
        Dataset { name: "scan".into(), id: 1, manifest: None },
        DatasetTask::Fetch(Merge::default()),
    );
    let export = |path: &str| Location::Export(path.into());
    let backing_up = |path: &str| Safeguards { max_delete: None, backup_dir: Some(path.into()) };
    for (order, reason) in [
        (merging(false, Safeguards { max_delete: Some(1), backup_dir: None }), Invalid::MaxDelete),
        (merging(false, backing_up("~/old")), Invalid::BackupDir),
        (merging(false, backing_up("")), Invalid::BackupDir),
        (Order { receivers: Vec::new(), ..order() }, Invalid::Participants),
        (
            Order { receivers: (0..PARTICIPANTS_MAX).map(|n| n.to_string()).collect(), ..order() },
            Invalid::Participants,
        ),
        (Order { receivers: names("lima paris"), ..order() }, Invalid::Names),
        (Order { receivers: names("li\x1bma"), ..order() }, Invalid::Names),
        (Order { sources: names("paris bern"), ..order() }, Invalid::Sources),
        (Order { from: export("builds/../../etc"), ..order() }, Invalid::Path),
        (Order { into: export(&"a".repeat(1025)), ..order() }, Invalid::Path),
        (Order { from: Location::Local("/etc".into()), ..order() }, Invalid::Local),
        (
            Order { into: Location::Local("/etc".into()), receivers: names("lima rome"), ..order() },
            Invalid::Local,
        ),
        (Order { into: Location::Pool, ..order() }, Invalid::Dataset),
        (Order { kind: kind.clone(), ..order() }, Invalid::Dataset),
    ] {
        assert_eq!(order.check("rome"), Err(reason), "{order:?}");
    }
    let (sources, into) = (names("paris bern"), Location::Local("/srv/in".into()));
    let fetch = Order { sources, from: Location::Pool, receivers: names("rome"), into, kind, ..order() };
    assert_eq!(fetch.check("rome"), Ok(()));
    let newer = serde_json::to_string(&order()).unwrap().replacen('{', r#"{"exclude":["*.key"],"#, 1);
    assert_eq!(Order::decode(newer.as_bytes(), "rome"), Err(Invalid::Format));
}

#[test]
fn the_owner_key_cannot_speak_for_a_member() {
    let (order, part) = (serde_json::to_vec(&order()).unwrap(), br#"{"end":{"outcome":"done","at_ms":1}}"#);
    let valid = RawRecord { owner: "rome", key: "k", serial: 1, is_by_owner_key: false, value: &order };
    let read = |order, parts: &[RawRecord<'_>]| read_ledgers(&[order], parts, &Without(&[]), &Ledgers::new());
    let (ledgers, rejected) = read(RawRecord { is_by_owner_key: true, ..valid }, &[]);
    assert_eq!((ledgers.len(), &rejected[0].reason), (0, &Invalid::Rewritten));
    for is_by_owner_key in [false, true] {
        let part = RawRecord { owner: "lima", key: "1", is_by_owner_key, value: part, ..valid };
        assert_eq!(read(valid, &[part]).0[&1].ends.is_empty(), is_by_owner_key);
    }
}

#[test]
fn an_author_cannot_redirect_a_running_order() {
    let mut tables = Tables::with_order();
    let (previous, _) = tables.read_with(&Without(&[]), &Ledgers::new());
    let other = Order { from: Location::Export("public".into()), ..order() };
    tables.orders[0].1 = serde_json::to_vec(&other).unwrap();
    assert_eq!(tables.read_with(&Without(&[]), &previous).1[0].reason, Invalid::Rewritten);
    assert_ne!(tables.first().swarm_key(), previous[&1].swarm_key());
}

#[test]
fn the_owner_key_changes_only_the_order_that_it_signed_for() {
    let mut tables = Tables::with_order();
    tables.put("lima", change_key(1), &change(1, Intent::Cancel).signed(2, sign));
    let altered = Change { revision: 9, ..change(1, Intent::Cancel).signed(1, sign) };
    tables.put("oslo", change_key(1), &altered);
    assert_eq!(tables.first().state(), State::Running);
    tables.put("lima", change_key(1), &change(1, Intent::Pause).signed(1, sign));
    assert_eq!(tables.first().state(), State::Paused);
    tables.put("rome", change_key(1), &change(u64::MAX, Intent::Run));
    assert_eq!(tables.first().state(), State::Running);
    tables.put("lima", change_key(1), &change(2, Intent::Cancel).signed(1, sign));
    assert_eq!(tables.first().state(), State::Cancelled);
}

#[test]
fn the_state_follows_from_the_ends() {
    use Outcome::{Denied, Done, Expired, Withdrawn};
    for (ends, state) in [
        (&[][..], State::Running),
        (&[("lima", Done), ("lyon", Denied)], State::Running),
        (&[("lima", Done), ("lyon", Done), ("oslo", Done), ("paris", Denied)], State::Done),
        (&[("lima", Done), ("lyon", Done), ("oslo", Expired)], State::Partial),
        (&[("lima", Done), ("paris", Withdrawn)], State::Partial),
        (&[("lima", Denied), ("lyon", Denied), ("oslo", Withdrawn)], State::Failed),
        (&[("paris", Denied)], State::Failed),
        (&[("paris", Done)], State::Failed),
    ] {
        assert_eq!(ledger(ends).state(), state, "{ends:?}");
    }
}

#[test]
fn a_member_speaks_only_for_itself() {
    let mut tables = Tables::with_order();
    let cancel = change(1, Intent::Cancel);
    let expire = |name: &str| PartRecord { end: None, expired: [(name.to_owned(), 9)].into() };
    for forger in ["lima", "bern"] {
        tables.put(forger, change_key(1), &cancel);
        tables.put(forger, part_key(1), &expire("lyon"));
    }
    tables.put_end("bern", end(Outcome::Done));
    tables.put("rome", part_key(1), &expire("paris"));
    assert_eq!(tables.first(), ledger(&[]));

    tables.put("paris", part_key(1), &expire("lyon"));
    assert_eq!(tables.first().ends["lyon"].outcome, Outcome::Expired);
    tables.put_end("lyon", end(Outcome::Done));
    assert_eq!(tables.first().ends["lyon"].outcome, Outcome::Done);
    tables.put("rome", change_key(1), &cancel);
    assert_eq!(tables.first().state(), State::Cancelled);
}

#[test]
fn leaving_the_cluster_fails_only_an_unfinished_part() {
    let mut tables = Tables::with_order();
    tables.put_end("lima", end(Outcome::Done));
    let (previous, _) = tables.read_with(&Without(&[]), &Ledgers::new());
    tables.parts.clear();
    let (ledgers, _) = tables.read_with(&Without(&["lima", "lyon"]), &previous);
    let outcomes: Vec<_> = ledgers[&1].ends.values().map(|end| end.outcome).collect();
    assert_eq!(outcomes, [Outcome::Done, Outcome::Failed]);
}

#[test]
fn an_author_cannot_exceed_its_limit() {
    let mut tables = Tables::with_order();
    tables.orders = vec![tables.orders[0].clone(); RUNNING_PER_AUTHOR_MAX + 2];
    tables.put("rome", change_key(3), &change(1, Intent::Cancel));
    let (_, rejected) = tables.read_with(&Without(&[]), &Ledgers::new());
    let rejected: Vec<_> = rejected.into_iter().map(|it| (it.id, it.reason)).collect();
    assert_eq!(rejected, [(RUNNING_PER_AUTHOR_MAX as u64 + 2, Invalid::TooManyOrders)]);
}

#[test]
fn mutated_records_are_rejected_or_valid() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut accepted = 0;
    for _ in 0..3000 {
        let mut tables = Tables::with_order();
        tables.put_end("lima", End { error: Some("a\x1b[2J".repeat(200)), ..end(Outcome::Failed) });
        tables.put("rome", change_key(1), &change(1, Intent::Pause).signed(1, sign));
        for value in tables.parts.values_mut().chain([&mut tables.orders[0].1]) {
            let at = rng.random_range(0..value.len());
            match rng.random_range(0..4) {
                0 => value[at] = rng.random(),
                1 => value.truncate(at),
                2 => value.insert(at, b"./\\\"9"[rng.random_range(0..5)]),
                _ => {}
            }
        }
        for ledger in tables.read_with(&Without(&[]), &Ledgers::new()).0.values() {
            accepted += 1;
            assert_eq!(ledger.order.check("rome"), Ok(()));
            for error in ledger.ends.values().filter_map(|end| end.error.as_ref()) {
                assert!(error.len() <= 400 && !error.contains(char::is_control));
            }
        }
    }
    assert!((700..2000).contains(&accepted), "{accepted}");
}

#[test]
fn waiting_ends_after_a_day_unless_the_order_is_paused() {
    let outcome = |ledger: &Ledger, name, stalled_ms, is_disk_full| match next_action(
        ledger,
        name,
        &Observation { stalled_ms, is_disk_full, ..Observation::default() },
    ) {
        Action::End(end) => Some(end.outcome),
        _ => None,
    };
    let mut ledger = ledger(&[]);
    assert_eq!(outcome(&ledger, "lima", WAIT_MS_MAX - 1, true), None);
    assert_eq!(outcome(&ledger, "lima", WAIT_MS_MAX, true), Some(Outcome::NoSpace));
    assert_eq!(outcome(&ledger, "lima", WAIT_MS_MAX, false), Some(Outcome::Expired));
    assert_eq!(outcome(&ledger, "paris", WAIT_MS_MAX, false), None);
    let away = |name: &str| if name == "oslo" { WAIT_MS_MAX } else { WAIT_MS_MAX - 1 };
    for (name, now_ms, expired) in
        [("paris", WAIT_MS_MAX, 1), ("rome", WAIT_MS_MAX, 1), ("lima", WAIT_MS_MAX, 0), ("paris", 1000, 0)]
    {
        assert_eq!(expired_receivers(&ledger, name, now_ms, away), ["oslo"][..expired], "{name}");
    }
    ledger.terms.intent = Intent::Pause;
    assert_eq!(outcome(&ledger, "lima", WAIT_MS_MAX, true), None);
    assert!(expired_receivers(&ledger, "paris", WAIT_MS_MAX, away).is_empty());
}

#[test]
fn a_receiver_without_clearance_does_not_write() {
    let mut ledger = ledger(&[]);
    let action = |ledger: &Ledger, clearance| {
        next_action(ledger, "lima", &Observation { clearance, ..Observation::default() })
    };
    assert_eq!(action(&ledger, Clearance::Undecided), Action::Wait);
    let Action::End(end) = action(&ledger, Clearance::Superseded(7)) else { panic!("the part continues") };
    assert!(end.outcome == Outcome::Failed && end.error.unwrap().contains("order 7"));
    ledger.terms.intent = Intent::Pause;
    assert_eq!(action(&ledger, Clearance::After(7)), Action::Wait);
}

#[test]
fn a_missed_deadline_cancels_only_on_request() {
    let mut ledger = ledger(&[("lima", Outcome::Done)]);
    ledger.terms.deadline_ms = Some(100);
    let at = |now_ms| Observation { now_ms, ..Observation::default() };
    assert_eq!(next_action(&ledger, "paris", &at(101)), Action::Run);
    ledger.terms.on_miss = OnMiss::Cancel;
    assert_eq!(next_action(&ledger, "paris", &at(100)), Action::Run);
    let Action::End(end) = next_action(&ledger, "paris", &at(101)) else { panic!("the part continues") };
    ledger.add_end("paris", *end);
    assert_eq!(ledger.state(), State::Cancelled);
}

#[test]
fn only_old_or_surplus_ended_orders_are_archived() {
    let mut ledgers = Ledgers::new();
    for id in 1..=36 {
        let ended = ledger(if id == 1 { &[] } else { &[("paris", Outcome::Failed)] });
        ledgers.insert(id, Arc::new(Ledger { id, ..ended }));
    }
    let ids =
        |author, ms: u64| archivable(&ledgers, author, |_| ms).iter().map(|it| it.id).collect::<Vec<_>>();
    assert_eq!((ids("rome", 0), ids("rome", 60_000)), (vec![], vec![4, 3, 2]));
    assert_eq!((ids("rome", WAIT_MS_MAX).len(), ids("paris", WAIT_MS_MAX).len()), (35, 0));
}

/// Members act on stale records while the quorum comes and goes, rights are revoked, and the author pauses or cancels.
/// No member may move data without the right, and all must agree on a final state once the quorum is back.
#[test]
fn members_agree_on_the_end_despite_faults() {
    let mut states = Vec::new();
    for seed in 0..40 {
        let (mut rng, mut tables) = (StdRng::seed_from_u64(seed), Tables::with_order());
        let mut members: Vec<Member> =
            order().participants().map(|name| Member::new(name, &tables)).collect();
        for step in 0..400 {
            let is_calm = step >= 200;
            let has_quorum = is_calm || (step / 25 + seed) % 2 == 0;
            if has_quorum && !tables.first().state().is_final() && (is_calm || rng.random_bool(0.05)) {
                let roll = if is_calm { 19 } else { rng.random_range(0..20) };
                let intent =
                    [Intent::Cancel, Intent::Pause, Intent::Pause].get(roll).copied().unwrap_or_default();
                tables.put("rome", change_key(1), &change(step + 1, intent));
            }
            let member = &mut members[if is_calm { step as usize % 4 } else { rng.random_range(0..4) }];
            member.is_denied |= !is_calm && rng.random_bool(0.005);
            member.step(has_quorum.then_some(&mut tables));
        }
        let agreed = tables.first();
        assert!(agreed.state().is_final(), "seed {seed}");
        for member in &members {
            assert_eq!((&member.ledger, &member.action), (&agreed, &Action::Stop), "seed {seed}");
            let is_done = agreed.ends.get(&member.name).is_some_and(|end| end.outcome == Outcome::Done);
            assert!(member.name == "paris" || is_done == (member.pieces == PIECES), "seed {seed}");
        }
        states.push(agreed.state());
    }
    for state in [State::Done, State::Partial, State::Failed, State::Cancelled] {
        assert!(states.contains(&state), "{state:?}");
    }
}

struct Member {
    name: String,
    ledger: Ledger,
    end: Option<End>,
    is_denied: bool,
    pieces: u32,
    action: Action,
}

impl Member {
    fn new(name: &str, tables: &Tables) -> Self {
        let (name, ledger) = (name.to_owned(), tables.first());
        Self { name, ledger, end: None, is_denied: false, pieces: 0, action: Action::Stop }
    }

    fn step(&mut self, tables: Option<&mut Tables>) {
        if let Some(tables) = tables {
            if let Some(end) = &self.end {
                tables.put_end(&self.name, end.clone());
            }
            self.ledger = tables.first();
        }
        let mut ledger = self.ledger.clone();
        if let Some(end) = &self.end {
            ledger.add_end(&self.name, end.clone());
        }
        let is_running = self.action != Action::Stop;
        let denial = self.is_denied.then(|| "revoked".to_owned());
        let result = (self.pieces == PIECES).then(|| end(Outcome::Done));
        self.action = next_action(
            &ledger,
            &self.name,
            &Observation { denial, result, is_running, ..Observation::default() },
        );
        assert!(!(self.is_denied && matches!(self.action, Action::Run | Action::Forward)));
        match &self.action {
            Action::Run => self.pieces += u32::from(ledger.role(&self.name) == Some(Role::Receiver)),
            Action::End(end) => assert!(self.end.replace(End::clone(end)).is_none(), "a part ends once"),
            Action::Wait | Action::Pause | Action::Forward | Action::Stop => {}
        }
    }
}

const PIECES: u32 = 30;
