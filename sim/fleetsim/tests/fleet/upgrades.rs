//! Members that need an upgrade. Their votes count, but the other members refuse their lanes.
use dwcp_api::{CauseKind, OrderPart, OrderPartState, ReleaseSiteState};
use dwcp_fleetsim::fleet::HUB;
use dwcp_member::fleet::orders;
use serde_json::json;

use crate::shops::{Shops, steps};

impl Shops {
    /// Makes only the member with this name outdated, or none.
    fn set_outdated(&mut self, name: Option<&str>) {
        let versions = Vec::from_iter(name.map(|name| (name, "0.5.0")));
        for node in self.0.nodes.iter().filter(|node| Some(node.name.as_str()) != name) {
            node.set_outdated_versions(&versions);
        }
    }

    /// The parts of an order's receivers, as the member with this index shows them.
    fn receivers(&self, index: usize, id: u64) -> Vec<OrderPart> {
        orders::status(self.0.fleet(index).unwrap(), id).unwrap().receivers
    }
}

fn assert_waits_for(part: &OrderPart, name: &str) {
    assert_eq!(part.state, OrderPartState::Waiting, "{part:?}");
    assert_eq!(part.cause.as_ref().map(|cause| cause.kind), Some(CauseKind::NeedsUpgrade), "{part:?}");
    assert!(part.error.as_ref().unwrap().contains(&format!("upgrade {name} ")), "{part:?}");
}

#[test]
fn an_outdated_site_holds_up_no_wave_and_gets_the_release_after_its_upgrade() {
    // One of these sites has the first place in the first wave.
    for (index, name) in ["n1", "n2", "n3"].into_iter().enumerate() {
        let mut shops = Shops::new(3);
        shops.release("all", 1, json!({}));
        shops.set_outdated(Some(name));
        shops.release("all", 2, json!({"steps": steps(1, 0)}));
        assert_eq!((shops.count(2), shops.builds()[index]), (2, 1), "{name}");
        assert_waits_for(&shops.receivers(HUB, 2)[index], name);
        let site = shops.listed().sites.into_iter().find(|site| site.name == name).unwrap();
        assert_eq!(site.state, ReleaseSiteState::Blocked, "{site:?}");

        shops.set_outdated(None);
        shops.0.run(10);
        assert_eq!(shops.builds(), [2, 2, 2], "{name}");
    }
}

#[test]
fn a_receiver_waits_for_the_upgrade_of_its_source() {
    let mut shops = Shops::new(1);
    shops.set_outdated(Some("n0"));
    shops.submit("all", 1, json!({}));
    shops.0.run(60);
    assert_waits_for(&shops.receivers(1, 1)[0], "n0");

    shops.set_outdated(None);
    shops.0.run(10);
    assert_eq!(shops.builds(), [1]);
}
