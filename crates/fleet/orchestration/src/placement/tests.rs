//! Tests of single placement decisions. sim/fleetsim runs the holders together, with faults.
mod amendments;
mod damage;

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Member `n` has the fingerprint `[n; 32]`. Each is given with its site and region.
const MEMBERS: [[&str; 3]; 5] = [
    ["a", "paris", "eu"],
    ["b", "paris", "eu"],
    ["c", "lyon", "eu"],
    ["d", "lima", "sa"],
    ["e", "oslo", "eu"],
];
const POOL_BYTES: u64 = 1000;

#[derive(Default, Clone)]
struct Cluster {
    /// Table, owner, key and value, in the order of creation.
    records: Vec<(&'static str, usize, String, Vec<u8>)>,
    remembered: std::collections::BTreeMap<String, Policy>,
}

fn rule(name: &str, copies: u8) -> Rule {
    let (author, holders, readers) = (hex(&[0; 32]), "all".into(), "b".into());
    Rule { name: name.into(), author, holders, readers, copies, bytes: 100, ..Rule::default() }
}

fn manifest() -> String {
    hex(&[7; 32])
}

fn intact() -> OnDisk {
    OnDisk { manifest: Some(manifest()), ..OnDisk::default() }
}

impl Cluster {
    fn entry(&mut self, owner: usize, rule: &Rule, removed_ms: Option<u64>) {
        let entry = Entry {
            rule: rule.clone(),
            manifest: Some(manifest()),
            removed_ms,
            amendment: None,
            is_from_rescan: false,
        };
        self.records.push((DATASETS, owner, rule.id(), serde_json::to_vec(&entry).unwrap()));
    }

    fn with(mut self, rule: &Rule, holders: &[usize]) -> Self {
        self.entry(0, rule, None);
        for &holder in holders {
            let record = CopyRecord { manifest: manifest(), ..CopyRecord::default() };
            self.records.push((COPIES, holder, rule.id(), serde_json::to_vec(&record).unwrap()));
        }
        self
    }

    fn view(&self) -> View {
        let table = |name: &str| {
            let records = self.records.iter().zip(1..).filter(|entry| entry.0.0 == name);
            let raw = records.map(|(record, serial)| RawRecord {
                owner: Some(MEMBERS[record.1][0]),
                fingerprint: [record.1 as u8; 32],
                key: &record.2,
                serial,
                version: serial,
                is_by_owner_key: false,
                value: &record.3,
            });
            raw.collect()
        };
        let select = |text: &str| {
            let matching = MEMBERS.iter().filter(|member| text == "all" || member.contains(&text));
            Some(matching.map(|member| member[0].to_owned()).collect::<Names>())
        };
        let tables = Tables {
            datasets: table(DATASETS),
            copies: table(COPIES),
            pools: table(POOLS),
            pools_version: 9,
            remembered: self.remembered.clone(),
            members: MEMBERS
                .iter()
                .zip(0..)
                .map(|(member, number)| (hex(&[number; 32]), member[0]))
                .collect(),
        };
        let nodes = MEMBERS.map(|member| {
            let (site, region, admits) = (member[1].into(), member[2].into(), select("all").unwrap());
            let node = Node {
                site,
                region,
                admits,
                pool_bytes: POOL_BYTES,
                free_bytes: u64::MAX,
                ..Node::default()
            };
            (member[0].to_owned(), node)
        });
        View { catalog: Arc::new(Catalog::read(tables, select)), nodes: nodes.into(), ..View::default() }
    }
}

/// Runs a holder for a minute while the view stays the same, and returns its actions up to the first that is not a
/// read-back. `read_back` gives the outcome for each other holder.
fn actions(name: &str, view: &View, read_back: impl Fn(&str) -> Outcome) -> Vec<Action> {
    let disk: Disk = view.catalog.sets.keys().map(|id| (id.clone(), intact())).collect();
    let (mut holder, mut actions) = (Holder::new(name, 60_000), Vec::new());
    for now_ms in (0..60_000).step_by(1000) {
        for step in holder.poll(view, &disk, now_ms) {
            actions.push(step.action.clone());
            let Action::ReadBack { holder: other, .. } = &step.action else { return actions };
            holder.handle_outcome(&step, &read_back(other), now_ms);
        }
    }
    actions
}

fn deletes(name: &str, view: &View) -> bool {
    matches!(actions(name, view, |_| Outcome::Done).last(), Some(Action::Delete { .. }))
}

#[test]
fn only_the_newest_surplus_copy_is_deleted_and_only_after_a_read_back() {
    let view = Cluster::default().with(&rule("x", 2), &[0, 2, 3]).view();
    assert!(!deletes("a", &view) && !deletes("c", &view));
    let [
        Action::ReadBack { pieces: 16, .. },
        Action::ReadBack { pieces: 16, .. },
        Action::Delete { witnesses, pools_version: 9 },
    ] = &actions("d", &view, |_| Outcome::Done)[..]
    else {
        panic!("{:?}", actions("d", &view, |_| Outcome::Done));
    };
    assert_eq!(witnesses.iter().map(|witness| &witness.holder).collect::<Vec<_>>(), ["a", "c"]);
    for failure in [Outcome::Corrupt, Outcome::Refused(Vec::new()), Outcome::Postponed] {
        let done = actions("d", &view, |other| if other == "c" { failure.clone() } else { Outcome::Done });
        assert!(!matches!(done.last(), Some(Action::Delete { .. })), "{failure:?}");
    }
}

#[test]
fn a_witness_must_satisfy_the_rule_and_stay() {
    let spread = Rule { spread: Spread::Site, ..rule("x", 2) };
    let view = Cluster::default().with(&spread, &[0, 1, 2]).view();
    assert!(deletes("b", &view) && !deletes("c", &view));
    let view = Cluster::default().with(&Rule { holders: "eu".into(), ..rule("x", 1) }, &[3, 0]).view();
    assert!(deletes("d", &view) && !deletes("a", &view));

    let cluster = Cluster::default().with(&rule("x", 1), &[0, 2]);
    assert!(deletes("c", &cluster.view()));
    let mut silent = cluster.view();
    silent.nodes.get_mut("a").unwrap().silent_ms = SILENT_MS;
    assert!(!deletes("c", &silent));
    for key in [EVACUATE_KEY, LEAVING_KEY] {
        let mut marked = cluster.clone();
        marked.records.push((POOLS, 0, key.into(), Vec::new()));
        assert!(!deletes("c", &marked.view()), "{key}");
        assert_eq!(marked.view().last_copies("c").count(), usize::from(key != EVACUATE_KEY));
    }
}

#[test]
fn a_copy_in_an_unconfirmed_region_neither_counts_nor_is_deleted() {
    let rule = Rule { spread: Spread::Region, ..rule("x", 2) };
    let unconfirmed = |cluster: &Cluster| {
        let mut view = cluster.view();
        view.nodes.get_mut("b").unwrap().region.clear();
        view
    };
    let view = unconfirmed(&Cluster::default().with(&rule, &[0, 1]));
    let set = &view.catalog.sets[&rule.id()];
    assert_eq!(view.missing(set, SILENT_MS), 1);
    assert_eq!(view.choose(set, "a", &["a"], &Names::new()), ["d"]);

    let mut repaired = Cluster::default().with(&rule, &[0, 1, 3]);
    assert!(["a", "b", "d"].iter().all(|name| !deletes(name, &unconfirmed(&repaired))));
    repaired.records.push((POOLS, 1, EVACUATE_KEY.into(), Vec::new()));
    assert!(deletes("b", &unconfirmed(&repaired)));
}

#[test]
fn only_the_author_removes_a_data_set_and_an_unlisted_copy_stays() {
    let rule = rule("x", 1);
    let mut cluster = Cluster::default().with(&rule, &[2]);
    cluster.entry(3, &rule, Some(1));
    assert!(!deletes("c", &cluster.view()));
    let mut forged = cluster.clone();
    forged.entry(3, &Rule { expires_ms: Some(0), ..rule.clone() }, None);
    forged.records.last_mut().unwrap().2 = rule.id();
    forged.records.retain(|record| record.1 != 0);
    assert!(!deletes("c", &forged.view()), "the rule does not match its ID");
    cluster.records.remove(0);
    cluster.entry(0, &rule, Some(1));
    assert!(deletes("c", &cluster.view()));

    let disk = Disk::from([(rule.id(), intact())]);
    assert_eq!(Holder::new("c", 0).poll(&Cluster::default().view(), &disk, 0), []);
}

#[test]
fn a_data_set_expires_with_its_lifetime() {
    let view = Cluster::default().with(&Rule { expires_ms: Some(10), ..rule("x", 1) }, &[2]).view();
    assert!(!deletes("c", &View { agreed_ms: 9, ..view.clone() }));
    assert!(deletes("c", &View { agreed_ms: 10, ..view.clone() }));
    assert!(view.catalog.named("x", 9).is_some() && view.catalog.named("x", 10).is_none());
}

#[test]
fn a_silent_holder_is_replaced_only_after_the_configured_time() {
    let mut view = Cluster::default().with(&Rule { spread: Spread::Region, ..rule("x", 2) }, &[0, 3]).view();
    let mut last = |silent_ms| {
        view.nodes.get_mut("a").unwrap().silent_ms = silent_ms;
        view.nodes.get_mut("b").unwrap().is_draining = true;
        view.nodes.get_mut("c").unwrap().free_bytes = 99;
        actions("d", &view, |_| Outcome::Done).pop()
    };
    assert_eq!(last(59_000), None);
    assert_eq!(
        last(60_000),
        Some(Action::Transfer { targets: vec!["e".into()], is_repair: true, is_retry: false })
    );
}

#[test]
fn a_move_starts_although_gossip_about_its_target_is_stale() {
    let mut cluster = Cluster::default().with(&rule("x", 1), &[0]);
    let record = CopyRecord { manifest: manifest(), move_to: Some("c".into()), ..CopyRecord::default() };
    cluster.records[1].3 = serde_json::to_vec(&record).unwrap();
    let mut view = cluster.view();
    view.nodes.get_mut("c").unwrap().is_draining = true;
    let transfer = Action::Transfer { targets: vec!["c".into()], is_repair: false, is_retry: false };
    assert_eq!(actions("a", &view, |_| Outcome::Done), [transfer]);
}

#[test]
fn the_least_loaded_members_are_chosen_counting_reservations() {
    let (old, new) = (rule("old", 2), Rule { holders: "eu".into(), ..rule("new", 2) });
    let coming = rule("coming", 1);
    let mut view = Cluster::default().with(&old, &[0, 3]).with(&new, &[]).with(&coming, &[]).view();
    view.transfers.push(Transfer { set: coming.id(), target: Some("b".into()), ..Transfer::default() });
    let chosen =
        |view: &View| Names::from_iter(view.choose(&view.catalog.sets[&new.id()], "a", &[], &Names::new()));
    assert_eq!(chosen(&view), ["c", "e"].map(String::from).into());
    view.nodes.get_mut("e").unwrap().booked = 0.9;
    view.nodes.get_mut("b").unwrap().admits.remove("a");
    assert_eq!(chosen(&view), ["a", "c"].map(String::from).into());
}

#[test]
fn a_pool_checks_the_rule_the_author_and_its_own_room() {
    let (rule, other) = (Rule { holders: "eu".into(), ..rule("x", 2) }, rule("y", 1));
    let mut view = Cluster::default().with(&rule, &[]).with(&other, &[]).view();
    let transfer = |order, set: &Rule| Transfer {
        order,
        set: set.id(),
        author: "a".into(),
        target: Some("c".into()),
        ..Transfer::default()
    };
    view.transfers = vec![transfer(1, &other), transfer(2, &rule)];
    let (set, first) = (&view.catalog.sets[&rule.id()], transfer(2, &rule));
    let pool = LocalPool { bytes: 200, admits: ["a".into()].into(), ..LocalPool::default() };
    let check =
        |transfer: &Transfer, pool: &LocalPool| view.check_receive(set, transfer, Some("other"), pool);
    assert_eq!(check(&first, &pool), Ok(()));
    let with_unlisted = LocalPool { stored: [("unlisted".into(), 1)].into(), ..pool.clone() };
    assert_eq!(check(&first, &with_unlisted), Err(Denial::Full { room: 99, needed: 100 }));
    assert_eq!(
        check(&first, &LocalPool { admits: Names::new(), ..pool.clone() }),
        Err(Denial::NotAdmitted("a".into()))
    );
    for (changed, denial) in [
        (transfer(3, &rule), Denial::Duplicate),
        (Transfer { target: Some("d".into()), ..first.clone() }, Denial::NotEligible("d".into())),
        (Transfer { author: "e".into(), ..first.clone() }, Denial::NotHolder),
        (Transfer { sources: vec!["a".into()], ..first.clone() }, Denial::Manifest),
    ] {
        assert_eq!(check(&changed, &pool), Err(denial));
    }
    assert_eq!(view.check_fetch(set, ["a", "b"]), Ok(()));
    assert_eq!(view.check_fetch(set, ["a", "c"]), Err(Denial::NotReader("c".into())));
    assert_eq!(view.check_pass_on(set, "c", "e", &["e".into()]), Err(Denial::NotHolder));
    assert_eq!(view.check_pass_on(set, "c", "c", &["d".into()]), Err(Denial::NotEligible("d".into())));
}

#[test]
fn strategies_change_the_objective() {
    let plan = |view: &View, strategy| -> Vec<String> {
        plan_rebalance(view, "a", strategy).into_iter().map(|step| step.to).collect()
    };
    let view = Cluster::default().with(&Rule { readers: "oslo".into(), ..rule("x", 2) }, &[0, 1]).view();
    assert_eq!(plan(&view, Strategy::LeastLoaded), [""; 0], "a move would only shift the imbalance");
    assert_eq!(plan(&view, Strategy::Spread), ["d"]);
    assert_eq!(plan(&view, Strategy::Locality), ["e"]);

    let full = (0..5)
        .fold(Cluster::default(), |cluster, number| cluster.with(&rule(&format!("x{number}"), 1), &[2]));
    let mut view = full.view();
    assert_eq!(
        Names::from_iter(plan(&view, Strategy::LeastLoaded)),
        ["a", "b", "d", "e"].map(String::from).into()
    );
    view.nodes.get_mut("c").unwrap().admits.remove("a");
    assert_eq!(plan(&view, Strategy::LeastLoaded), [""; 0], "the pool does not admit the requester");
}

#[test]
fn mutated_records_never_panic_or_change_a_rule() {
    let rule = rule("x", 2);
    let original = Cluster::default().with(&rule, &[0, 2, 3]);
    for seed in 0..1000 {
        let (mut random, mut cluster) = (StdRng::seed_from_u64(seed), original.clone());
        let value = &mut cluster.records[random.random_range(0..2)].3;
        let at = random.random_range(0..value.len());
        match random.random_range(0..3) {
            0 => value[at] = random.random_range(b' '..=b'~'),
            1 => value.insert(at, b'9'),
            _ => value.truncate(at),
        }
        let view = cluster.view();
        assert!(view.catalog.sets.values().all(|set| set.rule == rule), "seed {seed}");
        Holder::new("d", 0).poll(&view, &[(rule.id(), intact())].into(), 0);
        plan_rebalance(&view, "a", Strategy::LeastLoaded);
    }
}
