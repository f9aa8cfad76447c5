//! No peer, and no caller below `admin`, reaches a node's state, sockets, configuration or keys.
use std::fs;
use std::process::Command;

use dwcp_testkit::{Need, address, require};
use serde_json::json;

use super::pair::Pair;

/// `b` exports the directory that holds its configuration, its state and its sockets. `config` is a copy of that
/// configuration, and `$c` in [`with_name`] is its name.
fn exporting_its_home(pair: Pair) -> Pair {
    pair.b.ok(&format!("exports add home {} --access read-write --peer a", pair.b.home.display()));
    pair.must("cp b/*.yaml config; cp b/state/identity.pem identity; echo data > b/incoming/file; mkdir s");
    pair.a.until("the export is in use", || pair.run("dwcp fetch b:home/incoming/file first").0 == 0);
    pair
}

/// Scripts cannot spell the name of the configuration, because it starts with that of the command.
fn with_name(script: &str) -> String {
    format!("c=$(cd b; echo *.yaml); {script}")
}

fn assert_intact(pair: &Pair) {
    pair.must(&with_name("cmp config b/$c; cmp identity b/state/identity.pem; test -S b/run/control.sock"));
    pair.must("test -z \"$(find b/state b/run -name 'planted*')\"");
}

const REFUSAL: &str = "the node's own files";

#[test]
fn a_peer_reads_no_file_with_a_credential_that_the_configuration_names() {
    let pair = exporting_its_home(Pair::start());
    pair.must("for name in webhook collector; do echo http://127.0.0.1:9/token > b/$name; done");
    let home = pair.b.home.display();
    pair.b.ok(&format!(
        "config set rollout.webhook={home}/webhook monitoring.tracing_endpoint={home}/collector"
    ));
    pair.a.until("the settings are in use", || pair.run("dwcp fetch b:home/webhook early/").0 != 0);
    pair.fails("dwcp fetch b:home/webhook named/", REFUSAL);
    pair.fails("dwcp fetch b:home/collector named/", REFUSAL);
}

#[test]
fn a_peer_reads_everything_in_a_parent_but_the_own_files() {
    let pair = exporting_its_home(Pair::start());
    pair.must(&with_name(
        "ln b/state/identity.pem b/incoming/hard; ln -s ../state b/incoming/link; ln -s ../$c b/incoming/soft",
    ));
    for options in ["", "-L", "--delete", "-a --delete"] {
        let output = pair.must(&format!(
            "rm -rf got; mkdir -p got/state; touch got/state/old; dwcp fetch {options} --exclude /log b:home/ got/"
        ));
        assert!(output.contains("own files were left out"), "{options}: {output}");
        // A mirror keeps the copy that an administrator has made.
        pair.must(&with_name(
            "test -f got/incoming/file; test \"$(ls got/state)\" = old; test ! -e got/run; test ! -e got/$c
             test -z \"$(grep -rl -e 'PRIVATE KEY' -e sha256: got/incoming)\"",
        ));
    }
    for source in
        ["state", "state/", "state/identity.pem", "run/", "$c", "incoming/hard", "incoming/link/control.db"]
    {
        pair.fails(&with_name(&format!("dwcp fetch b:home/{source} named/")), REFUSAL);
    }
    pair.fails("dwcp fetch b:home/state/identity.pem -", REFUSAL);
    pair.fails("dwcp sync -R b:home/./state/identity.pem named/", REFUSAL);
    pair.fails(&with_name("dwcp sync -r -f \":- $c\" b:home/ named/"), REFUSAL);
    pair.must("test -z \"$(find named -type f)\"");

    // An export does not open the state directory, but the operator's own subdirectory there is ordinary.
    pair.must("mkdir -p b/state/data b/state/baselines; echo data > b/state/data/file");
    for (name, path) in [("whole", "state"), ("baselines", "state/baselines"), ("data", "state/data")] {
        pair.b.ok(&format!(
            "exports add {name} {} --access read-write --peer a",
            pair.b.home.join(path).display()
        ));
    }
    pair.a.until("the exports are in use", || pair.run("dwcp fetch b:data/ data/").0 == 0);
    pair.must("dwcp send --delete data b:data/new/; cmp b/state/data/file b/state/data/new/data/file");
    pair.fails("dwcp fetch b:whole/ named/", REFUSAL);
    pair.fails("dwcp fetch b:baselines/ named/", REFUSAL);
}

#[test]
fn a_peer_changes_none_of_the_own_files() {
    let pair = exporting_its_home(Pair::start());
    pair.must("echo planted > planted; ln -s .. b/incoming/up; ln -s ../state b/incoming/link");
    for attempt in [
        "dwcp send planted b:home/state/",
        "dwcp send planted b:home/state/planted-directory/",
        "dwcp send planted b:home/$c",
        "dwcp send planted b:home/incoming/link/",
        "dwcp send - b:home/$c < planted",
        "cp planted s/$c; dwcp send s/ b:home/",
        "mkdir s/$c; dwcp send s/ b:home/",
        "mkdir s/state; cp planted s/state; dwcp send s/ b:home/",
        "ln -s incoming s/state; dwcp send --force s/ b:home/",
        "mkdir s/link; cp planted s/link; dwcp sync -rK s/ b:home/incoming/",
        "mkdir s/up; cp planted s/up/$c; dwcp sync -rK s/ b:home/incoming/",
        "cp planted s/file; dwcp sync -r --backup-dir ../state/planted s/ b:home/incoming/",
        "cp planted s; dwcp sync -r --temp-dir ../run s/ b:home/incoming/",
        "cp -p b/state/identity.pem s; dwcp sync -a --link-dest ../state s/ b:home/incoming/",
        "ln b/$c b/incoming/hard; cp planted s/hard; dwcp sync -r --inplace s/ b:home/incoming/",
        "dwcp fetch --remove-source-files b:home/$c moved",
    ] {
        pair.fails(&with_name(&format!("rm -rf s; mkdir s; {attempt}")), REFUSAL);
    }
    // Neither a basis nor a backup may be an own file, but these jobs do not need one.
    pair.must(&with_name(
        "rm -rf s b/incoming/hard; mkdir s; cp -p b/$c s; dwcp sync -a --link-dest .. s/ b:home/new/; test ! b/new/$c -ef b/$c
         echo old > b/${c%.yaml}; dwcp sync -b --suffix .yaml planted b:home/${c%.yaml}
         rm s/$c; dwcp send --delete s/ b:home/; test ! -e b/new; test ! -e b/incoming",
    ));
    assert_intact(&pair);
}

#[test]
fn a_bind_mount_does_not_open_the_own_files() {
    if !require(&[Need::Mounts]) {
        return;
    }
    let pair = exporting_its_home(Pair::start());
    // Only the node sees these mounts, and they end with it.
    let script = "mkdir incoming/bound; touch incoming/bound-file; mount --bind state incoming/bound
                  mount --bind dwcp.yaml incoming/bound-file; exec \"$@\"";
    let server = pair.b.server();
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script, "sh"]).arg(server.get_program()).args(server.get_args());
    pair.b.launch(command.current_dir(&pair.b.home)).unwrap();
    pair.b.wait_until_ready();
    pair.must("dwcp fetch b:incoming/ got/; test \"$(ls got)\" = file");
    pair.fails("mkdir s/bound; touch s/bound/planted; dwcp send s/ b:incoming/", REFUSAL);
    pair.fails("rm -r s/bound; echo planted > s/bound-file; dwcp sync -r --inplace s/ b:incoming/", REFUSAL);
    pair.must("rm s/*; dwcp send --delete s/ b:incoming/");
    assert_intact(&pair);
}

#[test]
fn the_role_of_a_caller_outlasts_a_restart() {
    let pair = Pair::start();
    let Pair { a, b, space } = &pair;
    let listen = address();
    a.configure(&json!({"api": {"tls_listen": listen}}));
    a.ok("cert renew --name 127.0.0.1");
    let certificate = a.home.join("state/certs/server.crt");
    assert!(certificate.exists(), "a node with its own state directory keeps its certificate there");
    a.restart();
    let key = a.json("auth key create --name program --role operate");
    fs::write(space.path().join("key"), key["key"].as_str().unwrap()).unwrap();
    let program = a.dwcp().get_program().display().to_string();
    let trust = certificate.display();
    let operate = format!("exec {program} --addr https://{listen} --trust {trust} --credentials key \"$@\"");
    fs::write(space.path().join("operate"), operate).unwrap();
    pair.must("chmod 600 key; echo data > a/incoming/file; echo planted > b/incoming/planted");
    a.until("it serves HTTPS", || pair.run("sh operate status").0 == 0);

    pair.fails("sh operate send $PWD/a/state b:incoming/", REFUSAL);
    pair.fails("sh operate fetch b:incoming/planted $PWD/a/state/certs/ca.crt", REFUSAL);
    pair.fails("sh operate fetch --backup-dir $PWD/a/state b:incoming/planted $PWD/a/incoming/file", REFUSAL);
    pair.must("dwcp send a/state/identity.pem b:incoming/admin/; rm b/incoming/admin/identity.pem");

    b.kill();
    let id = pair.must("sh operate --quiet send --detach --exclude /log $PWD/a/ b:incoming/job/");
    let id = id.lines().next().unwrap();
    pair.must("sh operate sync -a --exclude /log --watch --detach $PWD/a/ b:incoming/watch/");
    a.restart();
    b.restart();
    a.until("the job has ended", || {
        a.get(&format!("/api/v1/dwcp/transfers/{id}")).unwrap()["state"] == "done"
    });
    pair.must("touch a/incoming/later");
    a.until("the watch has sent a change", || b.incoming().join("watch/incoming/later").exists());
    pair.must(
        "cd b/incoming; test -f job/incoming/file; test -z \"$(find . -name state -o -name '*.yaml')\"",
    );
}
