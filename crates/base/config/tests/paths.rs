//! The keys that give a node several paths: uplinks, and the further addresses of peers and members.
use dwcp_config::{Changes, KEYS, Layer, Overrides, effective, is_shareable_key, load_with, parse, text};

fn peer(keys: &str) -> String {
    format!("peers: [{{name: b, identity: 'sha256:{}', {keys}}}]\n", "ab".repeat(32))
}

fn uplinks(list: &str) -> String {
    format!("transport: {{uplinks: [{list}]}}\n")
}

#[test]
fn addresses_and_uplinks_are_completed_and_round_trip() {
    let yaml = peer("addresses: [b.example, '2001:db8::1', '192.0.2.2:7']")
        + &uplinks(
            "wan0, '[2001:db8::2]', {name: lte, source: 192.0.2.1, standby: yes, \
             bandwidth_limit: '08:00,20Mbps 18:00,off'}",
        )
        + "peer: {listen: 9100}\nfleet: {data_addresses: 192.0.2.1}";
    let config = parse(&yaml, "f.yaml").unwrap();
    assert_eq!(config.peers[0].address, "b.example:9000");
    assert_eq!(config.peers[0].addresses.0, ["[2001:db8::1]:9000", "192.0.2.2:7"]);
    assert_eq!(config.fleet.data_addresses.0, ["192.0.2.1:9100"]);
    let names: Vec<&str> = config.transport.uplinks.iter().map(|uplink| uplink.name.as_str()).collect();
    assert_eq!(names, ["wan0", "2001:db8::2", "lte"]);
    assert_eq!(parse(&text(&config), "saved.yaml").unwrap(), config);
    assert_eq!(parse(&effective(&config).to_string(), "api.json").unwrap(), config);
}

#[test]
fn lists_can_be_set_by_command_but_only_for_one_node() {
    for (key, typed, expected) in [
        ("transport.uplinks", "wan0,wan1", "{interface: wan0}, {interface: wan1}"),
        ("transport.uplinks", "[{interface: wan0, standby: on}]", "{interface: wan0, standby: true}"),
        ("transport.uplinks", "[]", ""),
        ("fleet.data_addresses", "[a:1, b]", "a:1,b:9000"),
    ] {
        let values = Overrides::default().with(&Changes::from([(key.to_owned(), Some(typed.to_owned()))]));
        let config = load_with(None, &[Layer { values: &values, name: "set" }], []).unwrap().config;
        assert_eq!(KEYS.iter().find(|known| known.name == key).unwrap().text(&config), expected);
        assert!(!is_shareable_key(key));
    }
}

#[test]
fn errors_name_the_cause() {
    for (yaml, expected) in [
        (uplinks("a, b, c, d, e"), "lists 5 uplinks, but the limit is 4"),
        (uplinks("{name: lte}"), "needs an `interface`, a `source` address or both"),
        (uplinks("wan0, {name: b, interface: wan0}"), "same interface and source as `wan0`"),
        (uplinks("wan0, {name: wan0, interface: wan1}"), "two uplinks are called `wan0`"),
        (uplinks("{name: a b, interface: wan0}"), "`a b` is not a valid name"),
        (uplinks("{interface: 192.0.2.1}"), "as `source`"),
        (uplinks("192.0.2.300"), "is not an IP address"),
        (uplinks("sixteen-letters1"), "at most 15 characters"),
        (uplinks("{source: 192.0.2.1/24}"), "source: expected an IP address"),
        (uplinks("{source: 0.0.0.0}"), "source: expected an IP address"),
        (uplinks("{interfce: wan0}"), "did you mean `interface`?"),
        (peer("address: a, addresses: ['A:9000']"), "`A:9000` is listed twice"),
        (peer("addresses: [a, b, c, d, e]"), "5 addresses in all, but the limit is 4"),
        (peer("addresses: [a, 'b:0']"), "expected addresses such as"),
        ("fleet: {data_addresses: [a, b, c, d]}".into(), "5 addresses in all"),
    ] {
        let error = parse(&yaml, "f.yaml").unwrap_err().to_string();
        assert!(error.starts_with("f.yaml:1:") && error.contains(expected), "{yaml}: {error}");
    }
}
