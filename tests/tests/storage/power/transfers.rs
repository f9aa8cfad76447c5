//! Cuts the power at the destination of `dwcp sync`. The source is in memory, so each removal there is final at once.
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use dwcp_testkit::process::{self, Process};
use dwcp_testkit::{Host, Node, OutputInTime as _, Setup};
use serde_json::Value;

use super::machine::{Machine, Volume};
use super::plan::{Cut, Outcome, Plan, Report};
use super::scenarios::Scenario;
use super::tracer::{Counts, Tracer};
use super::tree::{Tree, check_none};

pub(super) fn run(machine: &Machine, scenario: &Scenario, plan: Plan) -> Report {
    machine.show_dirty_kib(scenario.dirty_kib);
    let sides = machine.memory.join("sides");
    let volume = machine.add_volume(&sides.join("disk"));
    let standalone = Node::create(Setup::new("standalone", &machine.memory.join("home"))).unwrap();
    let script = format!("shift; PATH={}:$PATH exec sh -c \"$*\"\n", Host::default().programs.display());
    fs::write(standalone.home.join("remote-shell"), script).unwrap();
    let rig = Rig {
        scenario,
        source: sides.join("source"),
        destination: volume.mount.join("tree"),
        volume,
        standalone,
    };
    plan.run(machine.file_system as u64, |cut| Some(rig.perform(cut, plan.skipped_calls.as_deref())))
}

struct Rig<'a> {
    scenario: &'a Scenario,
    source: PathBuf,
    destination: PathBuf,
    volume: Volume,
    /// A node that never starts, so that `dwcp sync` finds no daemon.
    standalone: Node,
}

impl Rig<'_> {
    fn perform(&self, cut: &Cut, skipped_calls: Option<&str>) -> Outcome {
        self.scenario.new.write(&self.source);
        self.scenario.old.write(&self.destination);
        self.volume.flush();
        let tracer = Tracer::new(self.source.parent().unwrap());
        tracer.stop_at(cut.point.clone());
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| self.standalone.home.join(name));
        let mut command = tracer.wrap(&self.command(), skipped_calls);
        command
            .stdin(Stdio::null())
            .stdout(File::create(&stdout).unwrap())
            .stderr(File::create(&stderr).unwrap());
        let mut strace = Process::spawn(&mut command).unwrap();
        dwcp_testkit::until("the point or the end is reached", || {
            tracer.is_at_stop() || !process::is_running(strace.id())
        });
        let is_interrupted = tracer.is_at_stop();
        let counts = tracer.kill(strace.id());
        self.volume.cut(cut.journal);
        let has_succeeded = strace.exit_status().unwrap().success();
        assert!(has_succeeded || is_interrupted, "{}", fs::read_to_string(stderr).unwrap());
        let verdict = if has_succeeded {
            let verdict =
                Tree::read(&self.destination).check_equal(&self.scenario.new, "differ after success");
            verdict.inspect(|()| {
                if cut.point.is_none() {
                    self.assert_intended_path(&counts, &fs::read(stdout).unwrap());
                }
            })
        } else {
            self.check_interrupted().and_then(|()| self.check_repeated())
        };
        Outcome { counts, has_succeeded, verdict }
    }

    fn command(&self) -> Command {
        let mut command = self.standalone.dwcp();
        command.args(["sync", "--json", "-rt"]).args(self.scenario.options.split_whitespace());
        // A direct lane on loopback counts as too fast for deltas and moves.
        command.env("DWCP_SYNC_PORTS", "none");
        command.arg("-e").arg(format!("sh {}/remote-shell", self.standalone.home.display()));
        command.arg(self.source.join("")).arg(format!("127.0.0.1:{}/", self.destination.display()));
        command
    }

    fn assert_intended_path(&self, counts: &Counts, stdout: &[u8]) {
        for (call, min) in self.scenario.calls_min {
            assert!(counts.get(*call) >= Some(min), "the scenario needs {min} calls of {call}: {counts:?}");
        }
        let result: Value = serde_json::from_slice(stdout).unwrap();
        let sent = result["transfer"]["counts"]["bytes_wire"].as_u64().unwrap();
        assert!(
            self.scenario.wire_bytes_max.is_none_or(|max| sent < max),
            "the scenario has sent {sent} bytes"
        );
    }

    fn check_interrupted(&self) -> Result<(), String> {
        let Scenario { old, new, .. } = self.scenario;
        let found = Tree::read(&self.destination);
        // An absent file is the old state of an added one, and the new state of a deleted one.
        let names = found.0.keys().chain(old.0.keys().filter(|name| !found.0.contains_key(*name)));
        let damaged =
            names.filter(|name| ![old, new].iter().any(|it| it.content(name) == found.content(name)));
        check_none(damaged, "are neither old nor new")?;
        let vanished =
            old.0.iter().filter(|(_, it)| new.has_content(&it.content) && !found.has_content(&it.content));
        check_none(vanished.map(|(name, _)| name), "have neither their old nor their new name")?;
        let lost = new
            .0
            .keys()
            .filter(|name| !self.source.join(name).exists() && found.content(name) != new.content(name));
        check_none(lost, "are lost from both sides")
    }

    /// The next run must not trust anything that the cut has damaged.
    fn check_repeated(&self) -> Result<(), String> {
        let output = self.command().output_in_time();
        if !output.status.success() {
            return Err(format!("the next run fails: {output:?}"));
        }
        Tree::read(&self.destination).check_equal(&self.scenario.new, "differ after the next run")
    }
}
