//! Takes note of damage in this node's copies. The holder then records it, and another holder repairs the copy.
use dwcp_outcome::CauseKind;

use crate::fleet::Fleet;
use crate::fleet::orders::audit;
use crate::ports::Work;
use crate::swarm::FoundDamage;

/// Notes the damage that the dataplane has found while it served copies.
pub(crate) fn note_damage_of_parts(fleet: &Fleet) {
    for (directory, found) in fleet.swarms.take_damage() {
        let Some((_, id)) = directory.rsplit_once('.') else { continue };
        // A reader asks for each damaged piece again and again, and a new text would rewrite the record each time.
        let known = fleet.pools.state().damage.get(id).map(|known| known.damage.clone());
        let known = known.filter(|known| known.verified_ms == found.damage.verified_ms);
        note_damage(fleet, id, FoundDamage { damage: known.unwrap_or(found.damage), ..found });
    }
}

/// Notes damage in the copy of the data set `id`.
pub(crate) fn note_damage(fleet: &Fleet, id: &str, found: FoundDamage) {
    let mut state = fleet.pools.state_mut();
    let listed = state.listing.as_ref().and_then(|listing| listing.copies.get(id));
    // A read can fail because this node has just deleted the copy.
    let Some(dataset) = listed.map(|copy| copy.rule.name.clone()) else { return };
    let damage = found.damage.clone();
    state.verifier.handle_damage(id, &damage.text, found.found_ns);
    let is_known = state.damage.get(id).is_some_and(|known| known.damage == damage);
    found.insert_if_latest(&mut state.damage, id.to_owned());
    drop(state);
    if is_known {
        return;
    }
    tracing::error!(component = "itp", dataset, damage = damage.text, "this node's copy is damaged");
    fleet.outbox.fail(
        Work::DataSet
            .trouble(CauseKind::Integrity, format!("the copy of {dataset} is damaged: {}", damage.text)),
    );
    let node = fleet.orders.book().name.clone();
    audit(fleet, None, &node, 500, &format!("pool: the copy of {dataset} is damaged: {}", damage.text));
    fleet.pools.wake.notify();
}
