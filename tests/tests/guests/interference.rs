//! Other programs act on a guest during its sync or its move.
use dwcp_testkit::guests::Hypervisor;
use dwcp_testkit::guests::sequence::{Actor, Sequence};

use super::idle::Idle;
use super::traps::Traps;
use super::{BERLIN, LOGINS, PARIS, Sites, runs_long_tests};

/// A command, whether the guest runs, the call of `virsh` before which the actors strike, and a part of the output.
type Case = (&'static str, bool, &'static str, &'static [Actor], &'static str);

#[test]
fn a_snapshot_just_before_the_migration_loses_no_write() {
    play_cases(&[("move", true, " migrate ", &[Actor::Snapshot], "got a snapshot during its move")]);
}

#[test]
fn each_step_that_cannot_be_undone_notices_a_change_just_before_it() {
    if !runs_long_tests() {
        return;
    }
    play_cases(&[
        ("move", true, "snapshot-create", &[Actor::Snapshot], "moved to berlin"),
        ("move", true, "snapshot-create", &[Actor::Attach], "moved to berlin"),
        ("move", true, " migrate ", &[Actor::Detach], "these files were kept"),
        ("move", true, " migrate ", &[Actor::ManagedSave], "was saved during its move"),
        ("move", true, " migrate ", &[Actor::Snapshot, Actor::Commit], "these files were kept"),
        ("move", true, " migrate ", &[Actor::Snapshot, Actor::ShallowCommit], "moved to berlin"),
        ("move", true, " migrate ", &[Actor::Edit], "moved to berlin"),
        ("move", false, "undefine", &[Actor::Start], "moved to berlin"),
        ("move", false, "undefine", &[Actor::Snapshot, Actor::RunBriefly], "was started or changed"),
        ("move", false, "undefine", &[Actor::Attach], "was started or changed"),
        ("sync", true, "backup-begin", &[Actor::Attach], "copied to its standby"),
        ("sync", true, "backup-begin", &[Actor::Snapshot], "copied to its standby"),
        ("sync", true, "backup-dumpxml", &[Actor::Stop], "copied to its standby"),
        ("sync", false, "domcapabilities", &[Actor::RunBriefly], "copied to its standby"),
    ]);
}

fn play_cases(cases: &[Case]) {
    let Some(sites) = Sites::start() else { return };
    let traps = Traps::install(&sites);
    for (number, case @ (command, is_running, call, actors, expected)) in cases.iter().enumerate() {
        let mut guest = Idle::define(&sites, &format!("case{number}"));
        guest.act(PARIS, if *is_running { Actor::Start } else { Actor::RunBriefly });
        let (name, mut has_struck) = (guest.name.clone(), false);
        let output = traps.run(PARIS, &[command, &name, LOGINS[BERLIN]], &[(call, 1)], |_| {
            actors.iter().for_each(|actor| guest.act(PARIS, *actor));
            has_struck = true;
        });
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(has_struck && text.contains(expected), "{case:?}: {text}");
        recover(guest);
    }
}

/// `DWCP_FIRST_SEED` and `DWCP_REAL_SEQUENCES` select others of the simulator's sequences.
#[test]
fn drawn_sequences_leave_one_copy_with_every_write() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let traps = Traps::install(&sites);
    let lengths = ["sync", "move"].map(|command| {
        let mut guest = Idle::define(&sites, command);
        guest.act(PARIS, Actor::Start);
        assert!(traps.run(PARIS, &[command, command, LOGINS[BERLIN]], &[], |_| {}).status.success());
        let calls = traps.calls();
        remove(&guest);
        calls
    });
    let setting = |name, default| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let first: u64 = setting("DWCP_FIRST_SEED", 0);
    for seed in first..first + setting("DWCP_REAL_SEQUENCES", 50) {
        let sequence = Sequence::draw(seed);
        let mut guest = Idle::define(&sites, &format!("seed{seed}"));
        if sequence.has_chain {
            guest.add_base();
        }
        guest.act(PARIS, if sequence.is_running { Actor::Start } else { Actor::RunBriefly });
        let name = guest.name.clone();
        if sequence.has_standby {
            sites.vm(PARIS, &["sync", &name, LOGINS[BERLIN]]);
        }
        for round in &sequence.rounds {
            let near = owner(&guest);
            let length = lengths[usize::from(round.is_move)];
            let moments =
                Vec::from_iter(round.events.iter().map(|event| ("connect", event.percent * length / 100)));
            let words = [if round.is_move { "move" } else { "sync" }, &name, LOGINS[1 - near]];
            let output = traps.run(near, &words, &moments, |index| {
                let event = round.events[index];
                guest.act(if event.is_far { 1 - near } else { near }, event.actor);
            });
            println!(
                "seed {seed}: {round:?}: {}",
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
            );
            guest.write();
            guest.assert_whole(owner(&guest));
        }
        recover(guest);
    }
}

/// The host whose `virsh start` would work.
fn owner(guest: &Idle<'_>) -> usize {
    let has_it =
        |host: &usize| guest.virsh(*host, "dumpxml", &["--inactive"]).is_ok_and(|xml| !xml.contains("guard"));
    let hosts = Vec::from_iter([PARIS, BERLIN].into_iter().filter(has_it));
    assert_eq!(hosts.len(), 1, "{}", guest.name);
    hosts[0]
}

/// Checks that the guest is whole, also after a restart. Then follows the messages, and checks that it moves.
fn recover(mut guest: Idle<'_>) {
    let (sites, near, name) = (guest.sites, owner(&guest), guest.name.clone());
    guest.act(near, Actor::Start);
    drop(guest.virsh(near, "resume", &[]));
    assert!(guest.runs_on(near), "{name}");
    guest.assert_whole(near);
    // This one may still have to name an overlay that stays.
    sites.host(near).output(&["dwcp", "vm", "sync", &name, LOGINS[1 - near]]).unwrap();
    guest.act(near, Actor::Stop);
    guest.act(near, Actor::Start);
    guest.assert_whole(near);
    for top in guest.tops(near).values() {
        sites.host(near).run(&["rm", "-f", &format!("{top}.dwcp-overlay.qcow2")]).unwrap();
    }
    // A disk that has left the standby keeps its file there, and snapshots have changed the paths.
    sites.vm(near, &["move", &name, LOGINS[1 - near], "--overwrite"]);
    guest.write();
    assert!(guest.runs_on(1 - near) && guest.state(near).is_none(), "{name}");
    guest.assert_whole(1 - near);
    remove(&guest);
}

/// Each guest that stays would add calls of `virsh` to the later commands.
fn remove(guest: &Idle<'_>) {
    for host in [PARIS, BERLIN] {
        ["destroy", "undefine"].into_iter().for_each(|subcommand| drop(guest.virsh(host, subcommand, &[])));
        let script = format!("rm -rf {}/* /var/lib/dwcp-vm", Hypervisor::IMAGES);
        guest.sites.host(host).run(&["sh", "-c", &script]).unwrap();
    }
}
