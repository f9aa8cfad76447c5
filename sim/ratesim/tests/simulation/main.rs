//! Tests the rate controller on simulated links. `DWCP_LINK_SEEDS` sets the number of drawn links, and `DWCP_LINK_TRACES`
//! adds recorded ones.
mod sharing;
mod short;
mod steady;
mod varying;

use dwcp_abi::ipc::Fairness;
use dwcp_ratesim::links::Link;
use dwcp_ratesim::{Sender, Totals, World};

const FAIR: Sender = Sender::Dwcp(Fairness::Fair);

fn link(text: &str) -> Link {
    Link::symmetric(text).unwrap()
}

/// A link on which one sender has run for `seconds`.
fn started(link: &Link, sender: Sender, seconds: f64) -> World {
    let mut world = World::new(link, 1);
    world.start(sender);
    world.run(seconds);
    world
}

/// The part of a steady link's capacity that a sender has used during `seconds`.
fn share(totals: &Totals, link: &Link, seconds: f64) -> f64 {
    totals.delivered_bytes as f64 / link.capacity_bytes(0.0, seconds)
}
