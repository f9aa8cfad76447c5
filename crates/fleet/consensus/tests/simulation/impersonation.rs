//! A Byzantine member submits commands with other members' client IDs. If it could use up their sequence numbers, they
//! could no longer propose a new epoch.
use dwcp_consensus::{ByzantineBehaviour, ProtocolKind};

use crate::rng::Rng;
use crate::scenario::{Fault, Scenario};
use crate::world::World;

#[test]
fn forged_commands_cannot_exhaust_other_members_sequences() {
    for seed in 0..8 {
        let mut rng = Rng::new(seed);
        let mut scenario = Scenario::new(ProtocolKind::Pbft, &mut rng).with_switches(&mut rng);
        scenario.byzantine = vec![(
            0,
            Fault::Byzantine(ByzantineBehaviour { forges_commands: true, ..ByzantineBehaviour::default() }),
        )];
        scenario.amnesiac.clear();
        let summary = World::new(scenario, rng).run();
        assert!(summary.epochs > 0, "seed {seed}: no epoch change completed");
    }
}
