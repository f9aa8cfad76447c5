//! Runs placement under seeded faults: crashes, lost and damaged copies, a lost quorum, writes in doubt, a Byzantine
//! member, and rebalances, evacuations and removals of members at the same time.
use dwcp_orchestration::placement::{
    CopyRecord, EVACUATE_KEY, Entry, LEAVING_KEY, Names, Spread, Strategy, Transfer,
};
use rand::RngExt;

use super::Safety;
use super::world::{Request, TB, World, manifest};

/// Runs ten members with twelve data sets through five minutes of faults, and then lets them repair.
pub fn faults(seed: u64) -> Safety {
    let mut run = Run { world: World::new(seed, MEMBERS), leaver: None };
    let world = &mut run.world;
    world.members[BYZANTINE].pool_bytes = 0;
    world.tick();
    for number in 0..12 {
        let (copies, holders) = ([1, 2, 2, 3][number % 4], ["eu", "all", "all"][number % 3]);
        let spread = if copies == 2 { Spread::Site } else { Spread::Node };
        let bytes = world.random.random_range(TB / 50..TB / 10);
        world.store(number % 4, &Request { bytes, copies, spread, holders });
    }
    world.settle();
    world.in_doubt = 0.1;
    for _ in 0..300 {
        run.inject();
        run.world.tick();
    }
    run.recover()
}

struct Run {
    world: World,
    /// The member that has passed the check for last copies, and the time of its removal.
    leaver: Option<(usize, u64)>,
}

impl Run {
    fn inject(&mut self) {
        let world = &mut self.world;
        for member in &mut world.members {
            member.down_since_ms.take_if(|_| world.random.random_bool(0.04));
        }
        world.has_quorum |= world.random.random_bool(0.2);
        let member = world.random.random_range(0..MEMBERS);
        let Some(id) = world.take_random(&mut world.rules.keys().cloned().collect()) else { return };
        match world.random.random_range(0..100) {
            0..5 => world.crash(member),
            5..7 => world.has_quorum = false,
            7..11 => self.destroy_copy(&id),
            11..19 => {
                let strategy = [Strategy::LeastLoaded, Strategy::Spread, Strategy::Locality][member % 3];
                world.rebalance(member, strategy);
            }
            19..23 => world.pools.put(member, EVACUATE_KEY, &()),
            23..50 => world.pools.delete(member, EVACUATE_KEY),
            50..60 => self.deceive(&id, member),
            60..66 => self.begin_leave(member),
            // The scrub reaches this copy.
            66..80 => drop(world.members[member].verify(&id)),
            _ => {}
        }
        self.finish_leave();
    }

    /// Deletes or damages a copy, unless that could exceed what the rule protects against.
    fn destroy_copy(&mut self, id: &str) {
        let world = &mut self.world;
        let is_first = !world.destroyed.contains(id);
        let mut holders = world.intact(id);
        if world.rules[id].copies < 3 || holders.len() < 3 || !is_first {
            return;
        }
        let Some(holder) = world.take_random(&mut holders) else { return };
        world.destroyed.insert(id.to_owned());
        if world.random.random_bool(0.5) {
            world.members[holder].disk.remove(id);
        } else {
            world.members[holder].disk.insert(id.to_owned(), false);
        }
    }

    /// The Byzantine member claims a copy, accuses a holder, forges a removal, and tries to get the data.
    fn deceive(&mut self, id: &str, victim: usize) {
        let (world, name) = (&mut self.world, BYZANTINE.to_string());
        let distrusts = Names::from([victim.to_string()]);
        world.copies.put(
            BYZANTINE,
            id,
            &CopyRecord { manifest: manifest(), distrusts, ..CopyRecord::default() },
        );
        let rule = world.rules[id].clone();
        let view = world.current_view();
        let set = &view.catalog.sets[id];
        if set.sponsor.is_some() {
            world.datasets.put(
                BYZANTINE,
                id,
                &Entry { rule: rule.clone(), manifest: None, removed_ms: Some(0), amendment: None },
            );
        }
        for holder in world.intact(id) {
            let may_read_back = world.members[holder].holder.may_read_back(set, &name);
            let is_forbidden = may_read_back && !world.members[BYZANTINE].matches(&rule.holders);
            if is_forbidden || view.check_fetch(set, [name.as_str()]).is_ok() {
                world.safety.bytes_without_right += rule.bytes;
            }
            let sources = vec![holder.to_string()];
            world.submit(
                &view,
                &Transfer { set: id.into(), author: name.clone(), sources, ..Transfer::default() },
                &name,
            );
        }
    }

    /// Starts to remove one member like `dwcp cluster leave`, which takes effect some seconds after its check.
    fn begin_leave(&mut self, member: usize) {
        let (world, name) = (&mut self.world, member.to_string());
        let is_first = self.leaver.is_none() && world.members.iter().all(|member| !member.has_left);
        if is_first && member != BYZANTINE && world.current_view().last_copies(&name).next().is_none() {
            world.pools.put(member, LEAVING_KEY, &());
            self.leaver = Some((member, world.now_ms + 10_000));
        }
    }

    fn finish_leave(&mut self) {
        let world = &mut self.world;
        let Some((member, _)) = self.leaver.take_if(|leaver| leaver.1 <= world.now_ms) else { return };
        let is_last = |id: &&String| world.intact(id) == [member];
        world.safety.last_copies_lost += world.rules.keys().filter(is_last).count() as u64;
        world.crash(member);
        world.members[member].has_left = true;
    }

    /// Ends the faults, except for the Byzantine member's claims, and checks that every rule is satisfied again.
    fn recover(mut self) -> Safety {
        self.world.now_ms += 10_000;
        self.finish_leave();
        let mut world = self.world;
        (world.has_quorum, world.in_doubt) = (true, 0.0);
        for member in 0..MEMBERS {
            // A restart makes a holder check the other copies now, and not within a day.
            world.crash(member);
            world.members[member].down_since_ms = None;
            world.pools.delete(member, EVACUATE_KEY);
        }
        let ids: Vec<String> = world.rules.keys().cloned().collect();
        // The scrub reaches every copy in the end.
        for member in &mut world.members {
            for id in &ids {
                member.verify(id);
            }
        }
        let is_repaired = |world: &World, id: &str| world.satisfies(id, &world.intact(id));
        for _ in 0..20 {
            if !ids.iter().all(|id| is_repaired(&world, id)) {
                world.settle();
            }
        }
        world.safety.unrepaired = ids.iter().filter(|id| !is_repaired(&world, id)).count() as u64;
        world.safety
    }
}

const MEMBERS: usize = 10;
/// It is in the region `us`, so the rules for `eu` exclude it.
const BYZANTINE: usize = 4;
