//! Pairing two real nodes with one invitation, and the directory checks that it shares with `exports add`.
use std::fs;
use std::io::Write as _;
use std::net::TcpStream;

use dwcp_abi::wire::PAIRING_PREFACE;
use dwcp_testkit::{Fleet, Node, address};
use serde_json::{Value, json};

pub(super) fn start(count: usize) -> Fleet {
    let fleet = Fleet::start(count, |_| json!({}));
    fleet.iter().for_each(|node| fs::write(node.home.join("file"), node.name).unwrap());
    fleet
}

/// Returns the ID and the text of an invitation for the directory `home/name`.
pub(super) fn invite(node: &Node, name: &str, flags: &str) -> (String, String) {
    let created = node.json(&format!("peers invite {}/{name} {flags}", node.home.display()));
    ["id", "token"].map(|field| created[field].as_str().unwrap().to_owned()).into()
}

pub(super) fn send(node: &Node, destination: &str) -> String {
    format!("send {}/file {destination}", node.home.display())
}

#[track_caller]
pub(super) fn assert_fails(node: &Node, words: &str, code: i32, reason: &str) {
    let finished = node.run(words);
    assert!(finished.code == code && finished.stderr.contains(reason), "{words}: {finished:?}");
}

/// The values of one field in a list of the node's configuration.
pub(super) fn listed(node: &Node, list: &str, field: &str) -> Vec<Value> {
    let config = node.get("/api/v1/dwcp/config").unwrap();
    config["config"][list].as_array().unwrap().iter().map(|entry| entry[field].clone()).collect()
}

pub(super) fn states(node: &Node) -> Vec<Value> {
    let list = node.json("peers invitations");
    list["invitations"].as_array().unwrap().iter().map(|invitation| invitation["state"].clone()).collect()
}

#[test]
fn an_invitation_grants_its_export_and_nothing_else_until_it_is_revoked() {
    let fleet = start(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    for node in [paris, lyon] {
        node.export("public", "--access read-write --peer all");
    }
    lyon.ok(&format!("config set tunnels.allow=*:{}", paris.listen()));
    let (id, invitation) = invite(lyon, "backups", "--access write");
    paris.ok(&format!("peers accept {invitation}"));
    paris.ok(&send(paris, "lyon:backups/"));
    assert_eq!(fs::read_to_string(lyon.home.join("backups/file")).unwrap(), "paris");

    let name = format!("paris-{id}");
    let accepted = &lyon.json("peers invitations")["invitations"][0];
    assert_eq!([&accepted["state"], &accepted["peer"]], ["accepted", &name]);
    assert_eq!(accepted["identity"].as_str(), paris.fingerprint().as_deref());
    lyon.until("the audit log has it", || lyon.ok("audit").contains(&name).then_some(()));

    // A new address does not widen the access.
    let identity = lyon.fingerprint().unwrap();
    paris.ok(&format!("peers add lyon {} {identity} --stay-connected", lyon.listen()));
    // The restart shows that the limits are stored.
    lyon.restart();
    let fetch = format!("fetch lyon:backups/file {}/copy", paris.home.display());
    assert_fails(paris, &fetch, 1, "may not read");
    assert_fails(paris, &send(paris, "lyon:public/"), 1, "`--peer`");
    assert_fails(lyon, &send(lyon, &format!("{name}:public/")), 1, "may not write");
    let entrance = address();
    paris.ok(&format!("tunnel add {entrance} lyon:{}", paris.listen()));
    paris.until("the tunnel is refused", || {
        drop(TcpStream::connect(&entrance));
        paris.ok("tunnel list --json").contains("tunnels.allow").then_some(())
    });

    assert!(lyon.ok(&format!("peers revoke {name}")).contains("from the export backups"));
    assert!(listed(lyon, "peers", "name").is_empty());
    assert_eq!(listed(lyon, "exports", "name"), ["public"]);
    assert!(lyon.home.join("backups/file").exists());
    assert_fails(paris, &format!("peers accept {invitation}"), 5, "was revoked");
    paris.until("lyon refuses paris", || {
        (paris.run("ping lyon --count 1 --timeout 2s").code != 0).then_some(())
    });
}

#[test]
fn an_expired_altered_or_used_invitation_fails_clearly() {
    let fleet = start(3);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let (_, expiring) = invite(lyon, "in", "--expires 1s");
    let (id, revoked) = invite(lyon, "in", "");
    let (_, invitation) = invite(lyon, "in", "--peer paris");
    let accept = format!("peers accept {invitation}");
    lyon.ok(&format!("peers revoke {id}"));
    lyon.until("the first expires", || (states(lyon) == ["expired", "revoked", "open"]).then_some(()));
    let altered = format!("{}{}", &invitation[..40], invitation[40..].to_lowercase());
    for (node, words, code, reason) in [
        (paris, format!("peers accept {expiring}"), 5, "expired at"),
        (paris, format!("peers accept {revoked}"), 5, "was revoked"),
        (paris, format!("peers accept {altered}"), 2, "was altered"),
        (paris, format!("peers accept {}", &invitation[..80]), 2, "incomplete"),
        (paris, format!("{accept} --address {}", tokyo.listen()), 5, "another node answers there"),
        (paris, format!("{accept} --address {}", address()), 5, "refused"),
        (paris, format!("{accept} --peer .bad"), 2, "not a valid name"),
        (paris, format!("cluster join --token {invitation}"), 2, "dwcp peers accept"),
        (lyon, accept.clone(), 2, "accept it on the other node"),
    ] {
        assert_fails(node, &words, code, reason);
    }
    assert!(listed(paris, "peers", "name").is_empty() && listed(lyon, "peers", "name").is_empty());

    // Neither those failures nor a restart have used the invitation up, and a line break does not harm it.
    lyon.restart();
    paris.ok(&format!("peers accept {} {}", &invitation[..70], &invitation[70..]));
    lyon.restart();
    assert_fails(tokyo, &accept, 5, "another node has already accepted");
    assert_eq!(paris.json(&accept)["changed"], false);

    // A node that has missed the response completes its side with the same invitation.
    paris.ok("peers remove lyon");
    paris.ok(&accept);
    paris.ok(&send(paris, "lyon:in/"));

    // It cannot regain what the operator has removed by hand.
    lyon.ok("exports remove in");
    paris.ok("peers remove lyon");
    assert_fails(paris, &accept, 5, "has removed the access");
    assert_eq!(states(lyon), ["expired", "revoked", "revoked"]);
}

#[test]
fn only_one_of_two_concurrent_nodes_gets_an_invitation_beside_silent_clients() {
    let fleet = start(3);
    let (_, invitation) = invite(&fleet[0], "in", "");
    let silent = (0..100).map(|_| {
        let mut stream = TcpStream::connect(fleet[0].listen()).unwrap();
        // The node may close a connection beyond its limit.
        drop(stream.write_all(&PAIRING_PREFACE));
        stream
    });
    let _silent: Vec<TcpStream> = silent.collect();
    let attempts = [1, 2].map(|at| fleet[at].spawn(&format!("peers accept {invitation}")));
    let mut results = attempts.map(|attempt| attempt.wait());
    results.sort_by_key(|finished| finished.code);
    assert!(results[0].code == 0 && results[1].stderr.contains("already accepted"), "{results:?}");
    assert_eq!(listed(&fleet[0], "peers", "name").len(), 1);
}

#[test]
fn nodes_share_an_export_and_pair_in_both_directions() {
    let fleet = start(3);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let (of_paris, invitation) = invite(lyon, "in", "--peer paris");
    paris.ok(&format!("peers accept {invitation}"));
    tokyo.ok(&format!("peers accept {} --peer store", invite(lyon, "in", "--peer tokyo").1));
    assert_eq!(listed(lyon, "exports", "peers"), ["paris,tokyo"]);
    assert_fails(lyon, &format!("peers invite {}/in --access read", lyon.home.display()), 2, "--name NAME");
    assert_fails(lyon, &format!("peers invite {}/new --name in", lyon.home.display()), 2, "is the directory");
    assert!(!lyon.home.join("new").exists());

    lyon.ok(&format!("peers accept {}", invite(paris, "back", "").1));
    lyon.ok(&format!("peers revoke {of_paris}"));
    assert_fails(paris, &send(paris, "lyon:in/"), 1, "may not write");
    lyon.ok(&send(lyon, "paris:back/"));
    tokyo.ok(&send(tokyo, "store:in/"));

    // Revoking the old invitation again leaves a newer one alone.
    paris.ok(&format!("peers accept {}", invite(lyon, "in", "").1));
    lyon.ok(&format!("peers revoke {of_paris}"));
    paris.ok(&send(paris, "lyon:in/"));
}

#[test]
fn an_invitation_opens_neither_the_nodes_own_files_nor_another_export() {
    let fleet = start(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let home = lyon.home.display();
    fs::create_dir_all(lyon.home.join("outer/private")).unwrap();
    std::os::unix::fs::symlink(lyon.home.join("state"), lyon.home.join("link")).unwrap();
    lyon.ok(&format!("exports add private {home}/outer/private"));
    let (_, writing) = invite(lyon, "in", "--access write");
    for (words, reason) in [
        ("", "own files"),
        ("link", "own files"),
        ("in/../state", "`..`"),
        ("outer", "overlaps the export `private`"),
        ("outer/private/below", "overlaps the export `private`"),
        ("in/below", "overlaps this directory"),
        ("in --access read", "--name NAME"),
    ] {
        assert_fails(lyon, &format!("peers invite {home}/{words}"), 2, reason);
    }

    // Two exports may have the same directory, and its absolute path leads to the one that admits the peer.
    let (_, reading) = invite(lyon, "in", "--access read --name again");
    for invitation in [writing, reading] {
        paris.ok(&format!("peers accept {invitation}"));
    }
    paris.ok(&send(paris, &format!("lyon:{home}/in/")));
    paris.ok(&format!("fetch lyon:{home}/in/file {}/copy", paris.home.display()));
}

#[test]
fn access_that_an_old_configuration_brings_back_can_be_revoked_even_without_its_record() {
    let fleet = start(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let (id, invitation) = invite(lyon, "in", "");
    paris.ok(&format!("peers accept {invitation}"));
    let overrides = lyon.home.join("state/overrides.yaml");
    let old = fs::read(&overrides).unwrap();
    lyon.ok(&format!("peers revoke {id}"));
    fs::write(&overrides, &old).unwrap();
    lyon.restart();
    assert_eq!(states(lyon), ["accepted"]);
    lyon.ok(&format!("peers revoke {id}"));
    assert!(listed(lyon, "peers", "name").is_empty());

    fs::write(&overrides, &old).unwrap();
    fs::remove_file(lyon.home.join("state/invitations.json")).unwrap();
    lyon.restart();
    assert_fails(paris, &format!("peers accept {invitation}"), 5, "does not know this invitation");
    lyon.ok(&format!("peers revoke paris-{id}"));
    assert!(listed(lyon, "peers", "name").is_empty() && listed(lyon, "exports", "name").is_empty());
}

#[test]
fn an_invitation_to_a_cluster_sets_up_an_export_only_if_the_operator_names_its_directory() {
    let fleet = start(3);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    paris.ok("cluster init");
    let join = |invitation: &str, directory: &str| {
        format!("cluster join --token {invitation} --directory {}/{directory}", lyon.home.display())
    };
    assert_fails(lyon, &join(&paris.ok("cluster token --expires 1h"), "data"), 2, "--export NAME");
    let invitations = paris.ok("cluster token --count 2 --export data --label role=shop");
    let [first, second] = invitations.lines().collect::<Vec<_>>()[..] else { panic!("{invitations}") };
    assert_fails(lyon, &format!("peers accept {first}"), 2, "dwcp cluster join");
    assert_fails(lyon, &join(first, "unmounted/data"), 1, "create its parent");
    assert_fails(lyon, &join(first, ""), 2, "own files");
    lyon.ok(&join(first, "data"));
    let joined = tokyo.run(&format!("cluster join --token {second}"));
    assert!(joined.code == 0 && joined.stderr.contains("dwcp exports add data DIRECTORY"), "{joined:?}");
    assert!(listed(tokyo, "exports", "name").is_empty());
    fleet.wait_for_members(3);

    paris.ok(&format!("copy paris:{}/file lyon:data/", paris.home.display()));
    assert_eq!(fs::read_to_string(lyon.home.join("data/file")).unwrap(), "paris");
    assert_fails(tokyo, &send(tokyo, "lyon:data/"), 1, "`--members`");
    let roster = paris.get("/api/v1/dwcp/cluster/roster").unwrap();
    assert_eq!(roster["members"][1]["labels"], json!({"role": "shop"}));
}

#[test]
fn exports_add_checks_its_directory() {
    let fleet = start(1);
    let node = &fleet[0];
    let add = |path: &str, flags: &str| format!("exports add {path} {}/{path} {flags}", node.home.display());
    assert_fails(node, &add("missing", ""), 2, "missing does not exist");
    assert_fails(node, &add("file", "--allow-missing"), 2, "file is not a directory");
    assert_fails(node, &add("new", "--create --peer unknown"), 78, "unknown");
    assert!(listed(node, "exports", "name").is_empty() && !node.home.join("new").exists());

    assert_eq!(node.run(&add("new", "--create --peer all")).stderr.lines().count(), 1);
    assert!(node.home.join("new").is_dir());
    let later = node.run(&add("later", "--allow-missing"));
    assert!(later.code == 0 && later.stderr.contains("warning"), "{later:?}");
    assert_eq!(listed(node, "exports", "name"), ["later", "new"]);
}
