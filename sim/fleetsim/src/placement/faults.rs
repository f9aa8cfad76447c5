//! Runs placement under seeded faults, while operators rebalance, evacuate, fetch, change rules and take members out.
use std::collections::BTreeMap;
use std::rc::Rc;

use dwcp_api::{RebalanceStrategy, Spread};
use dwcp_member::fleet::placement::Evacuation;
use dwcp_orchestration::placement::{Rule, hex};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::pool::PIECES;
use super::simulation::Pending;
use super::{Command, ForgedOrder, NewSet, Report, Safety, Simulation, TB, pool_sizes};

/// The counters of [`run_faults`].
pub fn faults(seed: u64) -> Safety {
    run_faults(seed, false).safety
}

/// Runs eight members with eight data sets through two minutes of faults, and then lets them repair. With `is_traced`, it
/// prints what happens.
pub fn run_faults(seed: u64, is_traced: bool) -> Report {
    // The pools are small enough to fill up during an evacuation.
    let mut sizes = pool_sizes(seed, MEMBERS, TB * 2 / 5);
    // No data set fits into this pool, so the Byzantine member has only the data that it obtains by its attacks.
    sizes[BYZANTINE] = 1 << 30;
    let mut simulation = Simulation::new(seed, &sizes);
    simulation.world.is_traced = is_traced;
    store_sets(&mut simulation);
    let mut run =
        Run { rules: simulation.rules(), simulation, leavers: Vec::new(), lost_ms: BTreeMap::new() };
    run.simulation.world.cluster.in_doubt = 0.1;
    for _ in 0..DURATION_S {
        run.inject();
        run.follow_leavers();
        run.simulation.run(1);
    }
    run.recover()
}

fn store_sets(simulation: &mut Simulation) {
    simulation.run(3);
    for number in 0..8 {
        let copies = [1, 2, 2, 3][number % 4];
        let set = NewSet {
            name: format!("set-{number}"),
            bytes: simulation.world.random.random_range(TB / 50..TB / 10),
            copies,
            spread: if copies == 2 { Spread::Site } else { Spread::Node },
            holders: ["region=eu", "all", "all"][number % 3],
        };
        let result = simulation.command(number % 4, Command::Store(set));
        assert!(matches!(result, Some(Ok(()))), "a store without faults has failed: {result:?}");
    }
    simulation.settle();
}

struct Run {
    simulation: Simulation,
    rules: Vec<Rule>,
    /// The members that are leaving or have left.
    leavers: Vec<Leaver>,
    /// When a fault last destroyed a copy, by the name of the data set.
    lost_ms: BTreeMap<String, u64>,
}

struct Leaver {
    member: usize,
    stage: Stage,
}

enum Stage {
    Checking(Pending),
    /// It has passed the check, and consensus removes it at this time.
    RemovedAt(u64),
    Left,
}

impl Run {
    fn inject(&mut self) {
        let world = &mut self.simulation.world;
        let member = world.random.random_range(0..MEMBERS);
        let rule = self.rules.choose(&mut world.random).expect("there are data sets").clone();
        match world.random.random_range(0..100) {
            0..15 => self.break_something(member),
            15..25 => self.destroy_copy(&rule),
            25..33 => {
                let strategies =
                    [RebalanceStrategy::LeastLoaded, RebalanceStrategy::Spread, RebalanceStrategy::Locality];
                let strategy = *strategies.choose(&mut world.random).expect("there are strategies");
                self.send(member, Command::Rebalance(strategy));
            }
            33..40 => self.send(member, Command::Evacuate(member, Evacuation::Start)),
            40..55 => self.send(member, Command::Evacuate(member, Evacuation::Cancel)),
            55..67 => self.attack(&rule, member),
            67..72 => self.begin_leave(member),
            72..76 => self.send_to_author(&rule, Command::Fetch(rule.name.clone())),
            // A rule with one copy stays as it is, and the others keep two, on which `destroy_copy` relies.
            76..80 if rule.copies > 1 => {
                let copies = world.random.random_range(2..=3);
                self.send_to_author(&rule, Command::ChangeCopies(rule.name.clone(), copies));
            }
            _ => {}
        }
    }

    /// The operator does not wait for the result.
    fn send(&mut self, member: usize, command: Command) {
        self.simulation.begin(member, command);
    }

    fn send_to_author(&mut self, rule: &Rule, command: Command) {
        let members = &self.simulation.world.cluster.roster().members;
        if let Some(author) = members.iter().find(|member| hex(&member.fingerprint) == rule.author) {
            self.send(author.replica.0.into(), command);
        }
    }

    /// Causes a fault of a machine or of the network. Each ends by itself.
    fn break_something(&mut self, member: usize) {
        let world = &mut self.simulation.world;
        let duration_ms = world.random.random_range(1000..FAULT_MS_MAX);
        let fault = match world.random.random_range(0..15) {
            0..4 => {
                world.crash(member);
                world.schedule(duration_ms, move |world| world.start(member));
                "power cuts"
            }
            4..8 => {
                world.nodes[member].crashes_after = Some(world.random.random_range(0..10));
                "crashes after a durable step"
            }
            8..10 => {
                world.cluster.has_quorum = false;
                world.schedule(duration_ms / 4, |world| world.cluster.has_quorum = true);
                "lost quorums"
            }
            10..12 => {
                world.nodes[member].is_cut = true;
                world.schedule(duration_ms, move |world| world.nodes[member].is_cut = false);
                "partitions"
            }
            12..14 => {
                world.nodes[member].is_full = true;
                world.schedule(duration_ms, move |world| world.nodes[member].is_full = false);
                "full disks"
            }
            _ => {
                let step_ms = if world.random.random_bool(0.5) { HOUR_MS } else { -HOUR_MS };
                world.nodes[member].set_clock(world.nodes[member].unix_ms().saturating_add_signed(step_ms));
                "clock steps"
            }
        };
        world.trace(format_args!("{fault}: n{member}, {duration_ms} ms"));
        self.simulation.oracle.count(fault);
    }

    /// Deletes or damages a copy, unless that could exceed what the rule protects against.
    fn destroy_copy(&mut self, rule: &Rule) {
        let now_ms = self.simulation.world.now_ms();
        let mut holders = self.simulation.holders(rule);
        let recorded = self.simulation.judge(|_, truth| truth.recorded(rule));
        // A member that is deleting its copy, or is leaving, relies on the others, so it is no survivor.
        holders.retain(|holder| recorded.contains(holder) && !self.is_leaver(*holder));
        // Two losses in quick succession could hit both witnesses of one deletion.
        let is_recent =
            self.lost_ms.get(&rule.name).is_some_and(|lost_ms| now_ms < lost_ms + LOSS_INTERVAL_MS);
        if rule.copies < 2 || holders.len() < 2 || is_recent {
            return;
        }
        self.lost_ms.insert(rule.name.clone(), now_ms);
        let world = &mut self.simulation.world;
        let victim = *holders.choose(&mut world.random).expect("there are holders");
        let fault = if world.random.random_bool(0.7) {
            let piece = world.random.random_range(0..PIECES);
            self.simulation.damage_copy(victim, rule, piece);
            "damaged copies"
        } else {
            self.simulation.lose_copy(victim, rule);
            "lost copies"
        };
        self.simulation.world.trace(format_args!("{fault}: {} on n{victim}", rule.name));
        self.simulation.oracle.count(fault);
    }

    fn attack(&mut self, rule: &Rule, bystander: usize) {
        let simulation = &mut self.simulation;
        let Some(&holder) = simulation.holders(rule).choose(&mut simulation.world.random) else { return };
        let mut receivers = vec![holder, bystander];
        receivers.retain(|receiver| *receiver != BYZANTINE);
        receivers.sort_unstable();
        receivers.dedup();
        match simulation.world.random.random_range(0..7) {
            0..3 => simulation.claim_copy(BYZANTINE, rule),
            3 => simulation.forge_removal(BYZANTINE, rule),
            4 => simulation.forge_order(BYZANTINE, rule, &ForgedOrder::PassOn(holder)),
            5 => simulation.forge_order(BYZANTINE, rule, &ForgedOrder::Fetch(holder)),
            _ => simulation.forge_order(BYZANTINE, rule, &ForgedOrder::Supply(receivers)),
        }
        simulation.oracle.count("attacks");
    }

    fn is_leaver(&self, member: usize) -> bool {
        self.leavers.iter().any(|leaver| leaver.member == member)
    }

    fn begin_leave(&mut self, member: usize) {
        if self.leavers.len() < LEAVERS_MAX && member != BYZANTINE && !self.is_leaver(member) {
            let stage = Stage::Checking(self.simulation.begin(member, Command::PrepareLeave));
            self.leavers.push(Leaver { member, stage });
        }
    }

    /// Removes each member some seconds after its check has passed, and forgets those whose command has failed.
    fn follow_leavers(&mut self) {
        let simulation = &mut self.simulation;
        self.leavers.retain_mut(|leaver| {
            let now_ms = simulation.world.now_ms();
            leaver.stage = match &leaver.stage {
                Stage::Checking(result) if Rc::strong_count(result) > 1 => return true,
                Stage::Checking(result) => {
                    let Some(Ok(())) = result.take() else {
                        simulation.oracle.count("failed leaves");
                        return false;
                    };
                    Stage::RemovedAt(now_ms + simulation.world.random.random_range(0..10_000))
                }
                Stage::RemovedAt(due_ms) if *due_ms <= now_ms && simulation.world.cluster.has_quorum => {
                    simulation.world.trace(format_args!("n{} leaves", leaver.member));
                    simulation.remove_member(leaver.member);
                    simulation.oracle.count("leaves");
                    Stage::Left
                }
                Stage::RemovedAt(_) | Stage::Left => return true,
            };
            true
        });
    }

    /// Ends the faults, except for the Byzantine member's claims, and checks that every rule is satisfied again.
    fn recover(mut self) -> Report {
        let world = &mut self.simulation.world;
        world.trace(format_args!("the faults end"));
        world.cluster.in_doubt = 0.0;
        world.nodes.iter_mut().for_each(|node| node.crashes_after = None);
        for second in 0..RECOVERY_S_MAX {
            self.follow_leavers();
            // A member that is down cannot end its evacuation, so the operator repeats the command.
            if second % 20 == 0 {
                (0..MEMBERS)
                    .for_each(|member| self.send(member, Command::Evacuate(member, Evacuation::Cancel)));
            }
            self.simulation.run(1);
            let have_left = self.leavers.iter().all(|leaver| matches!(leaver.stage, Stage::Left));
            // A fault that began in the last seconds may still cause a repair or a deletion.
            if second * 1000 >= FAULT_MS_MAX / 2
                && have_left
                && self.simulation.judge(|_, truth| self.rules.iter().all(|rule| truth.is_healthy(rule)))
            {
                break;
            }
        }
        self.simulation
            .judge(|oracle, truth| self.rules.iter().for_each(|rule| oracle.check_repair(truth, rule)));
        self.simulation.oracle.report
    }
}

const MEMBERS: usize = 8;
/// It is in the region `us`, so the rules for `eu` exclude it.
const BYZANTINE: usize = 4;
/// The remaining members can still satisfy every rule.
const LEAVERS_MAX: usize = 2;
const DURATION_S: u64 = 120;
const RECOVERY_S_MAX: u64 = 600;
/// Twice `fleet.repair_after`, so that about half of the absences cause a repair.
const FAULT_MS_MAX: u64 = 40_000;
const LOSS_INTERVAL_MS: u64 = 120_000;
const HOUR_MS: i64 = 3_600_000;
