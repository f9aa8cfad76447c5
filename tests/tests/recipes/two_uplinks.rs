//! One transfer uses both uplinks, survives the loss of the default route's link, and returns to it.
use crate::recipes::container::Container;
use crate::recipes::page::Recipe;

#[test]
fn a_transfer_uses_both_uplinks_and_survives_the_loss_of_one() {
    let Some(hosts) = Container::boot(["paris", "berlin"]) else { return };
    let [paris, berlin] = &hosts;
    let recipe = Recipe::open("two-uplinks.md", &hosts);
    // berlin is also both gateways, and paris reaches its address only through them.
    paris.connect("wan0", berlin, "fibre");
    paris.connect("wan1", berlin, "dsl");
    berlin.ok("ip address add 192.0.2.1/24 dev fibre; ip address add 198.51.100.1/24 dev dsl");
    paris.ok("ip link delete lan
              ip address add 192.0.2.2/24 dev wan0; ip address add 198.51.100.2/24 dev wan1
              ip route add default via 192.0.2.1");
    paris.add_peer(berlin);
    // With this limit, the transfer lasts longer than the steps below.
    paris.ok("head -c 64M /dev/urandom > /srv/large.img; dwcp config set transport.bandwidth_limit=2Mbps");
    let wait_for_state = |uplink: &str, state: &str| {
        let is_row = |line: &str| line.starts_with(uplink) && line.split(' ').any(|word| word == state);
        recipe.wait_for("Check the paths", |output| output.lines().any(is_row));
    };
    let wait_for_data = |interface: &str| {
        let sent_bytes = format!("$(< /sys/class/net/{interface}/statistics/tx_bytes)");
        let before = paris.ok(&format!("echo {sent_bytes}"));
        paris.wait_for(&format!("(( {sent_bytes} > {before} + 200000 ))"));
    };

    recipe.ok("Route by source address");
    recipe.ok("Name the uplinks");
    recipe.ok("Send over both");
    wait_for_state("fibre", "active");
    wait_for_state("dsl", "active");
    wait_for_data("wan0");
    wait_for_data("wan1");

    berlin.ok("ip link set fibre down");
    wait_for_state("fibre", "down");
    wait_for_data("wan1");
    berlin.ok("ip link set fibre up");
    wait_for_state("fibre", "active");

    paris.ok("dwcp config unset transport.bandwidth_limit");
    recipe.ok("Check the result");
    assert_eq!(berlin.ok("cksum < /srv/backups/large.img"), paris.ok("cksum < /srv/large.img"));
    paris.ok(r#"dwcp transfers show 1 --json | grep -E '"attempt": ?1\b'"#);
}
