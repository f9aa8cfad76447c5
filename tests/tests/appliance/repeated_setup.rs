//! Runs each set-up command repeatedly, as configuration management does. Only the first run may change anything.
use std::fs;

use dwcp_testkit::{Fleet, Node, address};
use serde_json::{Value, json};

use super::pairing::{assert_fails, invite, listed, start, states};

/// Asserts that a command changes the node once. Returns the JSON of its first run.
#[track_caller]
fn assert_changes_once(node: &Node, command: &str, state: &str) -> Value {
    let first = node.json(command);
    assert_eq!(first["changed"], true, "{command}: {first}");
    let second = assert_unchanged(node, command, state);
    assert_eq!([&first["schema"], &first["id"]], [&second["schema"], &second["id"]], "{command}");
    first
}

/// Asserts that a command reports no change in JSON, and gives `state` as the reason in text. Returns the JSON.
#[track_caller]
fn assert_unchanged(node: &Node, command: &str, state: &str) -> Value {
    let document = node.json(command);
    assert_eq!(document["changed"], false, "{command}: {document}");
    let text = node.run(command);
    let is_said =
        text.stderr.lines().any(|line| line.contains(state) && line.ends_with("; nothing changed."));
    assert!(text.code == 0 && is_said, "{command}: {text:?}");
    document
}

#[test]
fn peers_exports_settings_tunnels_watches_and_schedules() {
    let fleet = start(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let add_peer = format!("peers add rome sha256:{}", "a".repeat(64));
    assert_changes_once(paris, &add_peer, "The peer rome");
    assert_changes_once(paris, "peers remove rome", "There is no peer rome");
    invite(paris, "in", "--peer rome");
    assert_changes_once(paris, "peers remove rome", "There is no peer rome");

    let add_export = "exports add source source --create";
    assert_changes_once(paris, add_export, "The export source");
    fs::remove_dir(paris.home.join("source")).unwrap();
    assert_changes_once(paris, add_export, "The export source");
    assert_changes_once(paris, "exports remove source", "There is no export source");
    assert_changes_once(paris, "config set transport.max_streams=17", "values are the same");

    let accept = |flags: &str| format!("peers accept {}", invite(lyon, "in", flags).1);
    let first = accept("");
    assert_changes_once(paris, &first, "may already read and write lyon:in/");
    assert_fails(paris, &format!("{first} --peer store"), 5, "`lyon` instead of `store`");
    assert_unchanged(paris, &accept(""), "lyon:in/");
    assert_changes_once(paris, &accept("--access read --name again"), "may already read lyon:again/");
    assert_eq!(states(lyon), ["accepted", "open", "accepted"]);

    let entrance = address();
    assert_changes_once(
        paris,
        &format!("tunnel add {entrance} lyon:db:5432"),
        "already leads to lyon:db:5432",
    );
    assert_changes_once(
        paris,
        &format!("tunnel remove {entrance}"),
        &format!("There is no tunnel {entrance}"),
    );

    let watch = "sync -a --watch --detach source/ lyon:in/mirror/";
    assert_changes_once(paris, watch, "Watch 1");
    assert_changes_once(paris, &format!("{watch} --exclude=tmp"), "Watch 1");
    assert_changes_once(paris, "watches remove 1", "There is no watch 1");

    let schedule = "schedules add nightly --every 30d --retain daily=7 source/ lyon:in/nightly";
    assert_changes_once(paris, schedule, "The schedule nightly");
    assert_changes_once(paris, "schedules pause nightly", "is paused");
    assert_changes_once(paris, "schedules resume nightly", "is not paused");
    assert_changes_once(paris, "schedules remove nightly", "There is no schedule nightly");
}

#[test]
fn keys_and_certificates() {
    let fleet = start(1);
    let node = &fleet[0];
    let create = "auth key create --name ci --role read --ttl 1h";
    let created = assert_changes_once(node, &format!("{create} --if-missing"), "ci already has the key");
    assert!(created["key"].is_string());
    assert_fails(node, "auth key create --name ci --role admin --if-missing", 5, "read instead of admin");
    assert_fails(node, "auth key create --name ci --role read --if-missing", 5, "instead of unlimited");
    assert_ne!(node.json(create)["id"], created["id"], "a rotation needs a second key");

    let renew = "cert renew --name paris.example.net";
    let created = assert_changes_once(node, &format!("{renew} --if-missing"), "already exists");
    let read = || fs::read(created["certificate"].as_str().unwrap()).unwrap();
    let first = read();
    assert_fails(node, "cert renew --name other --if-missing", 5, "lacks the name other");
    assert_unchanged(node, "cert renew --if-missing", "already exists");
    assert!(read() == first);
    node.ok(renew);
    assert!(read() != first);
}

#[test]
fn membership() {
    let http = address();
    let fleet =
        Fleet::start(3, |index| if index == 1 { json!({"api": {"listen": http}}) } else { json!({}) });
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let is_member = "already a member";
    assert_changes_once(paris, "cluster init --region eu --label tier=core", is_member);
    assert_fails(paris, "cluster init --node-id other", 5, "its name is 'paris' instead of 'other'");
    assert_fails(paris, "cluster init --label tier=edge", 5, "its label tier is 'core' instead of 'edge'");
    assert_changes_once(paris, "config set --cluster transport.max_streams=17", "transport.max_streams");
    assert_changes_once(paris, "config unset --cluster transport.max_streams", "has no value");

    let join = |inviter: &Node, flags: &str| {
        format!("cluster join --token {}", inviter.ok(&format!("cluster token {flags}")).trim())
    };
    let terms = "--label tier=edge --export data --non-voter";
    let first = join(paris, terms);
    assert_changes_once(lyon, &first, is_member);
    assert_changes_once(lyon, &format!("{first} --directory data"), is_member);
    assert_eq!(listed(lyon, "exports", "name"), ["data"]);
    let spare = join(paris, terms);
    assert_unchanged(lyon, &spare, is_member);
    assert_fails(lyon, &join(paris, "--voter"), 5, "its role is 'non-voter' instead of 'voter'");
    assert_fails(lyon, "cluster init", 5, "another node has created that cluster");
    let admit = format!("cluster join --address {http}");
    paris.until("it reaches lyon", || paris.try_ok(&admit));
    assert_unchanged(paris, &admit, is_member);
    assert_fails(paris, &format!("{admit} --site rack"), 5, "its site is 'lyon' instead of 'rack'");

    fs::write(tokyo.home.join("secret"), [b'x'; 32]).unwrap();
    assert_changes_once(tokyo, "cluster init --owner-key secret", is_member);
    assert_fails(lyon, &join(tokyo, "--owner-key secret"), 5, "for another cluster");
    assert_changes_once(tokyo, "cluster leave", "not in a cluster");
    assert_unchanged(tokyo, "cluster leave --force", "not in a cluster");
    // The repeated join has not used this invitation up.
    tokyo.ok(&spare);

    // An unused invitation would let a removed member return, and so fail the removal.
    paris.ok("cluster owner-key create --replace");
    assert_changes_once(paris, "cluster remove tokyo", "There is no member tokyo");
    assert_unchanged(paris, "cluster remove lyno", "did you mean 'lyon'?");
    assert_unchanged(lyon, "cluster remove rome", "There is no member rome");
}

#[test]
fn standing_orders_and_releases() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let builds = paris.export("builds", "--members all");
    let data = lyon.export("data", "--access write --members paris");
    let write = |build: &str, text: &str| {
        fs::create_dir_all(builds.join(build)).unwrap();
        fs::write(builds.join(build).join("file"), text).unwrap();
    };
    // Each call asserts that the command makes exactly one new order, which delivers `text`.
    let assert_delivers_once = |command: &str, directory: &str, text: &str| {
        assert_changes_once(paris, command, "already fulfils this request");
        assert_eq!(fs::read_to_string(data.join(directory).join("file")).unwrap(), text, "{command}");
    };
    write("site", "one");
    write("other", "other");
    let keep = "replicate paris:builds/site/ --to lyon --into data/copy --keep";
    assert_delivers_once(keep, "copy", "one");
    write("site", "two");
    assert_delivers_once(keep, "copy", "two");
    paris.ok("replicate paris:builds/other/ --to lyon --into data/copy");
    assert_delivers_once(keep, "copy", "two");
    assert_delivers_once(&format!("{keep} --watch"), "copy", "two");

    let release = "releases create paris:builds/site --to lyon --into data/live";
    let wait_until_stable = || {
        paris.until("the candidate is stable", || {
            let destination = paris.get("/api/v1/dwcp/releases")?["destinations"][0].take();
            (destination["candidate"].is_null() && !destination["stable"].is_null()).then_some(())
        });
    };
    assert_delivers_once(release, "live", "two");
    wait_until_stable();
    paris.restart();
    paris.until("it has a quorum again", || paris.try_ok("cluster set probe 1"));
    assert_unchanged(paris, release, "already fulfils this request");
    fs::write(data.join("live/file"), "edited").unwrap();
    assert_delivers_once(release, "live", "two");
    wait_until_stable();
    write("site", "three");
    assert_delivers_once(release, "live", "three");
    assert_delivers_once(&format!("{release} --name v3"), "live", "three");
}
