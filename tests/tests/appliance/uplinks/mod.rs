//! The kernel's routes decide which uplink a lane uses. These tests judge by the counters of the interfaces, and by
//! what `dwcp doctor` tells the operator.
mod drawn;
mod site;

use serde_json::{Value, json};

use site::Family::{V4, V6};
use site::{FIBRE, FILE_BYTES, IDLE_BYTES_MAX, LTE, Site, VPN, can_run, masquerade};

/// The routes of the recipe for two uplinks. Returns `None` if the test must be skipped.
fn recipe() -> Option<Site> {
    let site = can_run().then(Site::start)?;
    site.default_route("add", FIBRE, V4);
    site.source_route("add", LTE, V4);
    Some(site)
}

fn by_source() -> Value {
    json!([{"name": "fibre", "source": "10.99.0.1"}, {"name": "lte", "source": "10.99.1.1", "standby": true}])
}

fn by_interface() -> Value {
    json!([{"name": "fibre", "interface": "wan0"}, {"name": "lte", "interface": "wan1", "standby": true}])
}

/// Waits until a check of `dwcp doctor` has this verdict, and mentions all of the phrases.
fn wait_for_check(site: &Site, id: &str, verdict: &str, phrases: &[&str]) {
    site.near.until(&format!("{id} is {verdict} with {phrases:?}"), || {
        // The command checks the interfaces of its own network namespace.
        let doctor = site.network.run(|| std::io::Result::Ok(site.near.run("doctor --json"))).unwrap();
        let report: Value = serde_json::from_str(&doctor.stdout).unwrap();
        let check = report["checks"].as_array().unwrap().iter().find(|check| check["id"] == id).expect(id);
        let text = check.to_string();
        let holds = check["verdict"] == verdict && phrases.iter().all(|phrase| text.contains(phrase));
        holds.then_some(()).ok_or(text)
    });
}

#[test]
fn doctor_names_a_standby_uplink_that_has_lost_its_route() {
    let Some(site) = recipe() else { return };
    // With this, a probe from the LTE address would succeed over the fibre line.
    masquerade(&site.network, "wan0");
    site.set_uplinks(&by_source());
    site.introduce(&site.near, &[V4.far()]);
    wait_for_check(&site, "peer.far", "ok", &["lte to 10.99.9.1:9000 is standby: RTT"]);
    site.ip("link set wan1 down; link set wan1 up");
    let phrases = ["would leave through `wan0` instead of `wan1`", "ip rule add from 10.99.1.1"];
    wait_for_check(&site, "peer.far", "warn", &phrases);
    assert!(site.near.run("path far").output().contains(phrases[1]));
    site.ip("route add default via 10.99.1.2 table 102");
    wait_for_check(&site, "peer.far", "ok", &[]);
}

#[test]
fn a_standby_uplink_carries_its_ipv6_only_after_the_fibre_line_has_failed() {
    let Some(site) = recipe() else { return };
    site.add_ipv6(LTE);
    site.default_route("add", LTE, V6);
    site.set_uplinks(&by_source());
    site.introduce(&site.near, &[V4.far(), V6.far()]);
    let carried = site.transfer(&site.near, &site.near);
    assert!(carried.total[LTE] < IDLE_BYTES_MAX, "{carried:?}");
    site.source_route("del", LTE, V4);
    site.default_route("del", FIBRE, V4);
    assert!(site.transfer(&site.near, &site.near).sent[LTE] > FILE_BYTES);
}

#[test]
fn a_route_through_a_ppp_uplink_leaves_the_other_uplink_in_use() {
    let Some(site) = recipe() else { return };
    // Without ARP, a link needs no gateway, as with PPP. Its frames go to the sender's own address.
    for end in [&site.network, &site.router] {
        end.ip("link set wan0 address 02:00:00:00:00:01 arp off").unwrap();
    }
    site.ip("route add 10.99.9.0/24 dev wan0");
    site.set_uplinks(&by_source());
    site.introduce(&site.near, &[V4.far()]);
    assert!(site.transfer(&site.near, &site.near).sent[FIBRE] > FILE_BYTES);
    wait_for_check(&site, "peer.far", "ok", &["lte to 10.99.9.1:9000 is standby: RTT"]);
}

#[test]
fn a_route_with_an_ipv6_next_hop_leaves_the_other_uplink_in_use() {
    let Some(site) = recipe() else { return };
    site.add_ipv6(FIBRE);
    site.ip("route add 10.99.9.0/24 via inet6 fd00::2 dev wan0");
    site.set_uplinks(&by_source());
    site.introduce(&site.near, &[V4.far()]);
    assert!(site.transfer(&site.near, &site.near).sent[FIBRE] > FILE_BYTES);
    wait_for_check(&site, "peer.far", "ok", &["lte to 10.99.9.1:9000 is standby: RTT"]);
}

#[test]
fn a_service_address_is_used_through_an_interface_that_is_no_other_uplink() {
    for (family, holder) in [(V4, "tuntap add own0 mode tun"), (V6, "link add own0 type bridge")] {
        let Some(site) = recipe() else { return };
        site.add_ipv6(FIBRE);
        site.default_route("add", FIBRE, V6);
        let service = family.address(7, 1);
        let fibre = family.address(FIBRE, 1);
        site.ip(&format!("{holder}; link set own0 up; address add {service} dev own0 nodad"));
        site.router.ip(&format!("route add {service} via {fibre}")).unwrap();
        site.router.ip(&format!("{} rule add from {fibre} blackhole", family.flag())).unwrap();
        let own = json!({"name": "own", "source": service});
        site.set_uplinks(&json!([own]));
        site.introduce(&site.near, &[family.far()]);
        assert!(site.transfer(&site.near, &site.near).sent[FIBRE] > FILE_BYTES);
        wait_for_check(&site, "uplink.own", "ok", &[]);

        site.set_uplinks(&json!([own, {"name": "metered", "interface": "wan0", "standby": true}]));
        site.near.until("the path is down", || {
            site.paths().iter().any(|path| path["uplink"] == "own" && path["fault"] == "no_route")
        });
    }
}

#[test]
fn naming_an_uplink_keeps_a_named_peer_behind_a_vpn_reachable() {
    let Some(site) = recipe() else { return };
    site.set_uplinks(&json!([{"name": "fibre", "interface": "wan0", "bandwidth_limit": "50Mbps"}]));
    site.introduce(&site.near, &["private.test".to_owned()]);
    assert!(site.transfer(&site.near, &site.near).sent[VPN] > FILE_BYTES);
}

#[test]
fn doctor_names_ipv6_without_a_rule() {
    let Some(site) = recipe() else { return };
    [FIBRE, LTE].into_iter().for_each(|link| site.add_ipv6(link));
    site.default_route("add", FIBRE, V6);
    site.set_uplinks(&by_interface());
    site.introduce(&site.near, &[V4.far(), V6.far()]);
    wait_for_check(
        &site,
        "peer.far",
        "warn",
        &["`lte` has no route to fd00:9::1", "ip -6 rule add from fd00:1::1"],
    );
    site.source_route("add", LTE, V6);
    wait_for_check(&site, "peer.far", "ok", &["lte to [fd00:9::1]:9000 is standby: RTT"]);
}

#[test]
fn doctor_names_the_reverse_path_filter() {
    let Some(site) = recipe() else { return };
    site.source_route("del", LTE, V4);
    site.default_route("add", LTE, V4);
    site.network.set("net/ipv4/conf/all/rp_filter", "1").unwrap();
    site.set_uplinks(&by_interface());
    site.introduce(&site.near, &[V4.far()]);
    wait_for_check(&site, "peer.far", "warn", &["rp_filter drops", "ip rule add from 10.99.1.1"]);
    site.network.set("net/ipv4/conf/wan1/rp_filter", "2").unwrap();
    wait_for_check(&site, "peer.far", "ok", &["lte to 10.99.9.1:9000 is standby: RTT"]);
}

#[test]
fn a_mistyped_interface_is_named_without_a_dial() {
    let Some(site) = recipe() else { return };
    site.set_uplinks(&json!([{"name": "lte", "interface": "wwan1", "standby": true}]));
    site.introduce(&site.near, &[V4.far()]);
    site.wait_for_lte("the path is down", |paths| paths.iter().any(|path| path["fault"] == "no_uplink"));
    assert!(site.near.run("path far").output().contains("the interface `wwan1` does not exist"));
}

#[test]
fn doctor_names_a_missing_rule_on_a_node_that_only_accepts() {
    let Some(site) = recipe() else { return };
    site.source_route("del", LTE, V4);
    site.set_uplinks(&by_interface());
    site.introduce(&site.far, &[V4.address(FIBRE, 1), V4.address(LTE, 1)]);
    wait_for_check(&site, "uplink.lte", "warn", &["leave through wan0", "ip rule add from 10.99.1.1"]);
    // Data would arrive over the LTE link, although the replies leave through the fibre line.
    let carried = site.transfer(&site.far, &site.far);
    assert!(carried.total[LTE] < IDLE_BYTES_MAX, "{carried:?}");
    site.source_route("add", LTE, V4);
    wait_for_check(&site, "uplink.lte", "ok", &[]);
}

#[test]
fn accepted_lanes_get_the_limit_of_the_uplink_to_which_their_route_moves() {
    let Some(site) = recipe() else { return };
    site.default_route("add", LTE, V4);
    site.set_uplinks(&json!([{"name": "lte", "interface": "wan1", "bandwidth_limit": "6Mbps"}]));
    site.introduce(&site.far, &[V4.address(FIBRE, 1)]);
    site.transfer(&site.far, &site.near);
    site.default_route("del", FIBRE, V4);
    let started = std::time::Instant::now();
    let carried = site.transfer(&site.far, &site.near);
    assert!((FILE_BYTES..drawn::allowed_bytes(started)).contains(&carried.sent[LTE]), "{carried:?}");
}
