//! A large fleet in which each shop sees only itself and the hub. `DWCP_SHOPS` sets its size. The test prints the time
//! that the hub's core has taken, for docs/benchmarks/fleet.md.
use dwcp_fleetsim::fleet::{HUB, Layout};
use dwcp_fleetsim::releases::shops;
use serde_json::json;

use crate::shops::{BAD, Shops, steps};

#[test]
fn a_large_fleet_converges_after_a_quarter_has_missed_a_release_and_an_abort() {
    let count = std::env::var("DWCP_SHOPS").map_or(80, |text| text.parse().unwrap());
    let mut fleet = Shops::of(shops(0, Layout::Partial, count));
    let mut row = |name: &str, work: &dyn Fn(&mut Shops)| {
        let busy = fleet.0.nodes[HUB].busy;
        let start_ms = fleet.0.now_ms();
        work(&mut fleet);
        let virtual_s = (fleet.0.now_ms() - start_ms) / 1000;
        println!(
            "{count} shops, {name}: {:.2?} at the hub in {virtual_s} virtual s",
            fleet.0.nodes[HUB].busy - busy
        );
    };
    let absent = || (4..=count).step_by(4);
    let present = count - absent().count();
    row("first release", &|fleet| {
        fleet.release("all", 1, json!({}));
        assert_eq!(fleet.count(1), count);
    });
    row("idle", &|fleet| {
        absent().for_each(|shop| fleet.0.crash(shop));
        fleet.0.run(10);
    });
    row("release in waves", &|fleet| {
        fleet.release("all", 2, json!({"steps": steps(10, 1)}));
        fleet.0.run(8);
        assert_eq!(fleet.count(2), present);
    });
    row("failure and abort", &|fleet| {
        fleet.release("all", BAD, json!({"steps": steps(10, 1)}));
        assert!((1..=present / 10).contains(&fleet.count(BAD)));
        absent().for_each(|shop| fleet.0.start(shop));
        fleet.dwcp("releases abort till/live").unwrap();
        assert_eq!(fleet.count(2), count);
    });
    row("rollback", &|fleet| {
        fleet.dwcp("releases rollback till/live v1").unwrap();
        assert_eq!((fleet.count(1), fleet.listed().sites_current), (count, count as u64));
    });
}
