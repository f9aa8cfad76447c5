//! A command on real nodes grants only what it states, and a removal ends all access or names the rest.
use std::fs;

use dwcp_testkit::{Fleet, Node, address};
use serde_json::json;

use super::pairing::{assert_fails, invite, listed, send, start, states};

/// What `dwcp access` lists for a node, each right as `ACCESS NAME BASIS`.
fn rights(node: &Node, name: &str) -> Vec<String> {
    let list = node.json("access");
    let entry = list["nodes"].as_array().unwrap().iter().find(|entry| entry["name"] == name).unwrap();
    let rights = entry["rights"].as_array().unwrap().iter();
    rights
        .map(|right| ["access", "name", "basis"].map(|field| right[field].as_str().unwrap()).join(" "))
        .collect()
}

/// The command that adds a peer whose fingerprint repeats one digit.
fn add_peer(name: &str, digit: char) -> String {
    format!("peers add {name} sha256:{}", digit.to_string().repeat(64))
}

#[test]
fn a_new_export_peer_or_hook_widens_nothing() {
    let fleet = start(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    lyon.ok(&add_peer("first", 'a'));
    let payroll = lyon.export("payroll", "--access read-write");
    lyon.export("public", "--peer all");
    let entry = json!({"path": payroll});
    assert_eq!(lyon.request("PUT", "/api/v1/dwcp/exports/by-api", Some(&entry)).unwrap().0, 200);
    lyon.ok(&["config", "set", &format!("exports.by-key={{path: {}}}", payroll.display())]);

    let added = lyon.run(&format!("peers add paris {}", paris.fingerprint().unwrap()));
    assert!(added.stderr.contains("paris may now read the export `public`"), "{added:?}");
    paris.ok(&format!("peers add lyon {} {}", lyon.listen(), lyon.fingerprint().unwrap()));
    lyon.export("payroll", "--hook /bin/true");
    assert_eq!(rights(lyon, "paris"), ["read public all-peers"]);
    assert_eq!(
        rights(lyon, "first"),
        ["read by-api name", "read by-key name", "read-write payroll name", "read public all-peers"]
    );
    assert_fails(paris, &send(paris, "lyon:payroll/"), 1, "may not write");

    // Each command changes only the option that it states.
    lyon.export("payroll", "--within region=eu");
    lyon.export("payroll", "--peer first --peer paris");
    let stored = |field| listed(lyon, "exports", field)[2].clone();
    assert_eq!(["access", "hook", "within"].map(stored), ["read-write", "/bin/true", "region=eu"]);
    lyon.export("payroll", "--hook= --within=");
    assert_eq!(["peers", "hook", "within"].map(stored), ["first,paris", "", ""]);
    paris.ok(&send(paris, "lyon:payroll/"));

    // A name passes its rights on only if the operator wants that.
    assert_fails(lyon, &add_peer("first", 'b'), 2, "--replace-identity");
    lyon.ok(&format!("{} --replace-identity", add_peer("first", 'b')));
    assert_eq!(rights(lyon, "first").len(), 4);
    lyon.ok("config set tunnels.allow=first:db:5432");
    assert!(rights(lyon, "first").contains(&"connect first:db:5432 name".to_owned()));
    assert_fails(lyon, "peers revoke first", 5, "`first:db:5432` of tunnels.allow");
    lyon.ok("config unset tunnels.allow");
    // A revoked peer has lost what is open to all peers, and does not count as present for a new export.
    lyon.export("later", "");
    assert!(rights(lyon, "first").is_empty());
    let mistyped = lyon.run("exports remove latre");
    assert!(mistyped.stderr.contains("There is no export latre"), "{mistyped:?}");
    lyon.export("payroll", "--peer first");
    lyon.ok("peers remove first");
    lyon.ok(&format!("{} --named-only", add_peer("first", 'c')));
    lyon.ok(&add_peer("first", 'd'));
    assert!(rights(lyon, "first").is_empty());
}

#[test]
fn a_second_export_of_a_directory_keeps_its_hook_and_its_confinement() {
    let fleet = start(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let home = lyon.home.display();
    lyon.ok(&add_peer("first", 'a'));
    let inbox = lyon.export("in", "--access write --peer first --hook /bin/true");
    let confined = lyon.export("eu", "--members all --within region=eu");
    fs::create_dir(inbox.join("below")).unwrap();
    std::os::unix::fs::symlink(&confined, lyon.home.join("link")).unwrap();
    for (words, reason) in [
        (format!("exports add twin {home}/in --access write"), "without its hook"),
        (format!("exports add child {home}/in/below --access write"), "without its hook"),
        (format!("exports add parent {home} --access write"), "without its hook"),
        (format!("peers invite {home}/in --name twin"), "has a hook"),
        (format!("exports add twin {home}/eu --peer first"), "despite its --within"),
        (format!("exports add twin {home}/link --members all"), "despite its --within"),
    ] {
        assert_fails(lyon, &words, 2, reason);
    }
    let wanted = lyon.run(&format!("exports add twin {home}/eu --peer first --within="));
    assert!(wanted.code == 0 && wanted.stderr.contains("despite its --within"), "{wanted:?}");

    // An absolute path runs the hook of the export that admits the upload, although another one comes first.
    lyon.ok(&format!("exports add copies {home}/in --peer first"));
    paris.ok(&format!("peers accept {}", invite(lyon, "in", "--access write").1));
    paris.ok(&send(paris, &format!("lyon:{home}/in/")));
    lyon.until("the hook has run", || lyon.ok("logs").contains("the hook has run"));

    lyon.ok(&format!("exports add outer {home}/in --access write --peer first --hook /bin/true"));
    assert_fails(lyon, "exports remove in", 5, "dwcp exports remove outer");
}

#[test]
fn a_removed_peer_or_export_does_not_return_with_an_open_invitation() {
    let fleet = start(3);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let accept = |invitation: &(String, String)| format!("peers accept {}", invitation.1);
    let unnamed = invite(lyon, "in", "");
    for removal in ["peers revoke paris", "peers remove paris", "exports remove in"] {
        let [used, spare] = [(); 2].map(|()| invite(lyon, "in", "--peer paris"));
        paris.ok(&accept(&used));
        lyon.ok(removal);
        assert_fails(paris, &accept(&spare), 5, "was revoked");
        if removal == "peers revoke paris" {
            assert_fails(paris, &accept(&unnamed), 5, "access was revoked");
            assert_eq!(lyon.json("access")["invitations"][0]["id"], unnamed.0);
            tokyo.ok(&accept(&unnamed));
        }
    }
    assert!(states(lyon).iter().all(|state| state == "revoked"));
}

#[test]
fn a_removal_names_the_access_that_a_node_keeps_in_its_other_role() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    paris.export("data", "--members all");
    let pair = || lyon.ok(&format!("peers accept {}", invite(paris, "plans", "").1));
    pair();
    assert_eq!(rights(paris, "lyon"), ["read data members", "read-write plans name"]);
    assert!(paris.ok("access").contains("export plans"));
    for removal in ["peers revoke lyon", "peers revoke lyon", "peers remove lyon"] {
        assert_fails(paris, removal, 5, "dwcp cluster remove lyon");
    }
    assert_eq!(rights(paris, "lyon"), ["read data members"]);

    pair();
    let spare = paris.ok("cluster token");
    let removal = paris.run("cluster remove lyon");
    for fix in ["dwcp peers revoke lyon", "dwcp cluster owner-key create --replace"] {
        assert!(removal.code == 5 && removal.stderr.contains(fix), "{removal:?}");
    }
    paris.ok("cluster owner-key create --replace");
    lyon.ok("cluster leave --force");
    assert_ne!(lyon.run(&format!("cluster join --token {spare}")).code, 0);
    assert_eq!(rights(paris, "lyon"), ["read-write plans name"]);
    paris.ok("peers revoke lyon");
    assert_eq!(paris.json("access")["nodes"], json!([]));
}

#[test]
fn an_inviter_is_reached_at_the_address_of_its_latest_invitation() {
    let fleet = start(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let (identity, dead) = (lyon.fingerprint().unwrap(), address().to_string());
    let accept = format!("peers accept {}", invite(lyon, "in", "").1);
    paris.configure(&json!({"peers": [{"name": "lyon", "identity": identity, "address": dead}]}));
    assert_fails(paris, &accept, 5, &dead);

    paris.configure(&json!({"peers": []}));
    paris.ok(&format!("peers add lyon {dead} {identity}"));
    paris.ok(&accept);
    assert_eq!(listed(paris, "peers", "address"), [lyon.listen()]);
    paris.ok(&send(paris, "lyon:in/"));
}

#[test]
fn concurrent_changes_all_take_effect() {
    let fleet = start(3);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let shared = paris.export("shared", "");
    let mut commands = Vec::new();
    for other in [lyon, tokyo] {
        commands.push((paris, format!("peers accept {}", invite(other, "in", "").1)));
        commands.push((other, format!("peers accept {}", invite(paris, "in", "").1)));
    }
    commands.extend(['a', 'b', 'c', 'd'].map(|digit| (paris, add_peer(&digit.to_string(), digit))));
    for flag in ["--access write", "--hook /bin/true", "--members all", "--within region=eu"] {
        commands.push((paris, format!("exports add shared {} {flag}", shared.display())));
    }
    let running: Vec<_> = commands.iter().map(|(node, words)| node.spawn(words)).collect();
    for finished in running.into_iter().map(|command| command.wait()) {
        assert_eq!(finished.code, 0, "{finished:?}");
    }
    assert_eq!(listed(paris, "peers", "name").len(), 6);
    assert_eq!(listed(paris, "exports", "peers")[0].as_str().unwrap().split(',').count(), 2);
    let stored = |field| listed(paris, "exports", field)[1].clone();
    assert_eq!(
        ["access", "hook", "members", "within"].map(stored),
        ["write", "/bin/true", "all", "region=eu"]
    );
}
