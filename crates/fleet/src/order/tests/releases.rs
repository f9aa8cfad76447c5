//! Simulates the rules of releases for the largest cluster. The sites share the records, and a transfer takes one round.
use std::time::Duration;

use super::*;
use crate::rollout::Step;

const SITES: usize = 3000;
/// The hooks reject this tree.
const BAD: u64 = 666;

struct Everyone;

impl Membership for Everyone {
    fn is_member(&self, _: &str) -> bool {
        true
    }

    fn selected(&self, _: &str) -> Vec<String> {
        (0..SITES).map(|number| format!("shop{number:04}")).collect()
    }

    fn is_signed_by_owner(&self, _: &[u8], _: &[u8; 64]) -> bool {
        false
    }
}

#[derive(Default)]
struct Site {
    name: String,
    is_absent: bool,
    /// The order whose release is on the disk.
    order: OrderId,
    /// The trees to which it has switched. An order's size stands for its tree.
    trees: Vec<u64>,
}

struct World {
    tables: Tables,
    ledgers: Ledgers,
    sites: Vec<Site>,
}

impl World {
    fn new() -> Self {
        let sites = Everyone.selected("").into_iter().map(|name| Site { name, ..Site::default() }).collect();
        Self { tables: Tables::default(), ledgers: Ledgers::new(), sites }
    }

    fn release(&mut self, tree: u64, percents: &[u8]) {
        let mut order = Order { bytes: tree, receivers: Everyone.selected(""), ..order() };
        order.options.atomic = Some(Atomic::default());
        order.options.keep = Some(Keep { to: "all".into(), watched: None });
        order.options.release.steps = percents.iter().map(|&percent| Step { percent, soak_s: 0 }).collect();
        self.submit(&order);
    }

    fn submit(&mut self, order: &Order) {
        for replaced in replaced_by(order, "rome", &self.ledgers) {
            let terms = Terms { intent: Intent::Cancel, ..replaced.terms };
            self.tables.put("rome", change_key(replaced.id), &Change::new(replaced.revision + 1, terms));
        }
        let record = serde_json::to_vec(&order.as_recorded()).unwrap();
        assert!(record.len() < 8000);
        self.tables.orders.push(("rome".into(), record));
        self.settle();
    }

    fn current(&self) -> Arc<Ledger> {
        Arc::clone(self.ledgers.values().next_back().unwrap())
    }

    fn settle(&mut self) {
        for _ in 0..20 {
            self.ledgers = self.tables.read_with(&Everyone, &self.ledgers).0;
            // The members have archived the ends of earlier orders.
            let key = part_key(self.current().id);
            self.tables.parts.retain(|(owner, other), _| *other == key || owner == "rome");
            let before = self.tables.parts.clone();
            self.run_sites();
            let current = self.current();
            if let WaveAction::Record(wave) =
                next_wave(&current, &self.wave_sites(Activity::Unavailable), Duration::ZERO)
            {
                self.tables.put(
                    "rome",
                    change_key(current.id),
                    &Change::new(current.revision + 1, Terms { wave, ..current.terms }),
                );
            }
            if self.tables.parts == before {
                return;
            }
        }
        panic!("the records keep changing");
    }

    fn wave_sites(&self, if_absent: Activity) -> Vec<WaveSite<'_>> {
        self.sites
            .iter()
            .map(|site| WaveSite {
                name: &site.name,
                is_canary: false,
                activity: if site.is_absent { if_absent } else { Activity::Active },
            })
            .collect()
    }

    fn run_sites(&mut self) {
        let releases = releases_by_path(&self.ledgers).into_values().next().unwrap();
        for site in self.sites.iter_mut().filter(|site| !site.is_absent) {
            let ledger = desired(&releases, &site.name).unwrap();
            if let Some(end) = ledger.ends.get(&site.name) {
                let found = if site.order == ledger.id { Found::Intact } else { Found::Other(site.order) };
                if remedy(ledger, end, &found, Trigger::Check) == Remedy::Reopen {
                    self.tables.parts.remove(&(site.name.clone(), part_key(ledger.id)));
                }
            } else if ledger.lets_switch(&site.name, false, 0) {
                let tree = ledger.order.bytes;
                site.order = ledger.id;
                site.trees.push(tree);
                let digest = Some(format!("{tree:064}"));
                let report =
                    Report { digest: digest.clone(), has_hook_failed: tree == BAD, ..Report::default() };
                let end = Some(End {
                    manifest: digest,
                    report,
                    ..end(if tree == BAD { Outcome::Failed } else { Outcome::Done })
                });
                self.tables.put(
                    &site.name,
                    part_key(ledger.id),
                    &PartRecord { end, ..PartRecord::default() },
                );
            }
        }
    }

    fn count(&self, tree: u64) -> usize {
        self.sites.iter().filter(|site| site.trees.last() == Some(&tree)).count()
    }
}

#[test]
fn three_thousand_sites_converge_after_a_quarter_missed_three_releases_and_a_rollback() {
    let mut world = World::new();
    world.release(1, &[]);
    world.sites.iter_mut().step_by(4).for_each(|site| site.is_absent = true);
    world.release(2, &[]);
    world.release(3, &[10, 100]);
    assert_eq!(world.count(3), 2250);
    for _repeat in 0..2 {
        world.release(BAD, &[2, 100]);
        assert_eq!(world.count(BAD), 45);
    }

    let bad = world.current();
    let mut resumed = Ledger::clone(&bad);
    resumed.terms.wave.accepted_failures = 45;
    let next = |if_absent| next_wave(&resumed, &world.wave_sites(if_absent), Duration::ZERO);
    assert!(matches!(next(Activity::Unavailable), WaveAction::Record(Wave { step: 1, .. })));
    assert_eq!(next(Activity::Lost), WaveAction::Wait);

    let previous = previous_release(&bad, &world.ledgers).unwrap();
    world.submit(&rollback_order(&bad, previous, &world.ledgers).unwrap());
    world.sites.iter_mut().for_each(|site| site.is_absent = false);
    // The last site by name returns to a backup.
    world.sites[SITES - 1].order = 1;
    world.sites[SITES - 1].trees.push(1);
    world.settle();
    assert_eq!((world.count(3), world.current().state()), (SITES, State::Done));
    assert!(world.sites.iter().step_by(4).all(|site| site.trees == [1, 3]));
}

#[test]
fn a_site_undoes_edits_and_later_releases_only_if_it_is_told_to() {
    let mut ledger = Ledger { id: 5, ..ledger(&[]) };
    ledger.order.options.keep = Some(Keep { to: "all".into(), watched: None });
    let edited = Found::Edited(String::new());
    for (outcome, found, auto_repair, expected) in [
        (Outcome::Done, Found::Intact, true, [false, false, false]),
        (Outcome::Done, edited.clone(), false, [false, false, true]),
        (Outcome::Done, edited, true, [false, true, true]),
        (Outcome::Done, Found::Other(4), false, [true, true, true]),
        (Outcome::Done, Found::Other(6), true, [false, false, true]),
        (Outcome::Done, Found::Unreadable(String::new()), true, [false, false, true]),
        (Outcome::Failed, Found::Other(4), false, [false, true, true]),
        (Outcome::Withdrawn, Found::Missing, true, [false, false, false]),
    ] {
        ledger.order.options.release.auto_repair = auto_repair;
        let mut end = end(outcome);
        end.report.digest = Some("0".repeat(64));
        let reopens = [Trigger::Check, Trigger::Retry, Trigger::Repair]
            .map(|it| remedy(&ledger, &end, &found, it) == Remedy::Reopen);
        assert_eq!(reopens, expected, "{outcome:?} {found:?}");
    }
}
