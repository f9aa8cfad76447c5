//! Members are data peers, but membership alone grants no access.
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use dwcp_testkit::{Fleet, Node};
use serde_json::{Value, json};

use super::data::{assert_same, write_random};

/// The entry of `dwcp peers` with this name.
fn peer(member: &Node, name: &str) -> Option<Value> {
    let peers = member.get("/api/v1/dwcp/peers")?;
    peers["peers"].as_array()?.iter().find(|peer| peer["name"] == name).cloned()
}

#[test]
fn members_are_peers_that_may_use_only_what_names_them() {
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let target_address = target.local_addr().unwrap();
    let fleet = Fleet::form_with(2, |_| json!({"tunnels": {"allow": [format!("*:{target_address}")]}}));
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let entry = paris.until("lyon is a peer", || peer(paris, "lyon"));
    lyon.until("paris is a peer", || peer(lyon, "paris"));
    paris.ok("ping lyon --count 1");

    write_random(&paris.home.join("file"), 100_000, 1);
    lyon.export("peers", "--access read-write --peer all");
    lyon.export("others", "--access read-write --members region=moon");
    let shared = lyon.export("shared", "--access read-write --members paris");
    paris.until("the export is open", || (paris.run("send file lyon:shared/").code == 0).then_some(()));
    paris.ok("fetch lyon:shared/file back");
    assert_same(&shared.join("file"), &paris.home.join("back"));
    for command in ["send file lyon:peers/", "fetch lyon:peers x/", "send file lyon:others/"] {
        let refused = paris.run(command);
        assert!(refused.code != 0 && refused.stderr.contains("`--members`"), "{command}: {}", refused.stderr);
    }

    // A configured peer with a member's fingerprint answers to both names. It gains nothing on the other node.
    paris.ok(&format!("peers add south {}", entry["fingerprint"].as_str().unwrap()));
    assert!(peer(paris, "lyon").is_none() && peer(paris, "south").is_some());
    paris.ok("send file lyon:shared/again");
    let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    paris.ok(&format!("tunnel add {listen} south:{target_address}"));
    let mut tunnel = TcpStream::connect(listen).unwrap();
    drop(tunnel.write_all(b"hello"));
    assert!(!matches!(tunnel.read(&mut [0]), Ok(1)));
    target.set_nonblocking(true).unwrap();
    assert!(target.accept().is_err(), "`*` in tunnels.allow admitted a member");

    lyon.ok("cluster leave");
    assert!(lyon.json("config show --json")["config"]["peers"] == json!([]));
    lyon.until("paris is no peer any more", || peer(lyon, "paris").is_none().then_some(()));
    paris.until("the lanes have closed", || peer(paris, "south").filter(|peer| peer["lanes"] == 0));
}

#[test]
fn a_tunnel_reaches_a_member_that_selects_its_origin() {
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let target_address = target.local_addr().unwrap();
    std::thread::spawn(move || target.incoming().for_each(|stream| drop(stream.unwrap().write_all(b"x"))));
    let fleet = Fleet::form_with(2, |_| json!({}));
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    paris.until("lyon is a peer", || peer(paris, "lyon"));
    let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let refused = paris.run(&format!("tunnel add {listen} lyno:{target_address}"));
    assert!(refused.code != 0 && refused.stderr.contains("'lyon'"), "{refused:?}");
    paris.ok(&format!("tunnel add {listen} lyon:{target_address}"));
    let is_answered = || matches!(TcpStream::connect(listen).unwrap().read(&mut [0]), Ok(1));
    for (selector, is_allowed) in
        [("paris", true), ("site=rome", false), ("site=paris", true), ("rome,oslo", false), ("all", true)]
    {
        lyon.ok(&format!("config set tunnels.allow={selector}:{target_address}"));
        paris.until(&format!("`{selector}` applies"), || is_answered() == is_allowed);
    }
    let list = paris.json("tunnel list");
    assert_eq!(
        (&list["tunnels"][0]["state"], &list["peers"][0]["peer"]),
        (&json!("listening"), &json!("lyon"))
    );

    // A member with the name of a removed peer must not inherit its targets.
    lyon.ok(&format!("peers add rome sha256:{}", "ab".repeat(32)));
    lyon.ok(&format!("config set tunnels.allow=rome:{target_address}"));
    let refused = lyon.run("peers remove rome");
    assert!(refused.code != 0 && refused.stderr.contains("tunnels.allow"), "{refused:?}");
}
