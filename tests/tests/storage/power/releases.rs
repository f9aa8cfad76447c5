//! Cuts the power at a site during a release. Its state directory is on a second file system, which loses power too, so
//! that the flushes of its records do not commit the journal of the destination.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use dwcp_testkit::{Fleet, Running, Setup, process};

use super::machine::{Journal, Machine, Volume};
use super::plan::{Cut, Outcome, Plan, Report};
use super::scenarios::{LARGE, SMALL};
use super::tracer::Tracer;
use super::tree::{Tree, check_none};
use crate::storage::driver::succeeded;

pub(super) fn run(machine: &Machine, plan: Plan) -> Report {
    machine.show_dirty_kib(0);
    let data = machine.add_volume(&machine.memory.join("lyon/data"));
    let state = machine.add_volume(&machine.memory.join("lyon/state"));
    fs::set_permissions(&state.mount, Permissions::from_mode(0o700)).unwrap();
    let fleet = Fleet::launch(["paris", "lyon"].map(|name| Setup::for_test(name, &machine.memory))).unwrap();
    let fleet = fleet.into_cluster("--non-voter").unwrap();
    let builds = fleet[0].export("builds", "--members all");
    fleet[1].export("data", "--access write --members paris");
    let mut rig = Rig { fleet, builds, data, state, generation: 0, plan: &plan };
    // From the third release on, each switch also removes a tree.
    for _ in 0..2 {
        succeeded(&rig.submit().wait());
    }
    for name in EXCLUDED {
        receipts().write(&rig.live().join(name));
    }
    rig.data.flush();
    rig.fleet[1].stop().unwrap();
    let mut tracer = Some(rig.start_site());
    plan.run(machine.file_system as u64, |cut| {
        // Each release builds on the previous one, so the test ends at the first violation.
        let (outcome, next) = rig.perform(cut, tracer.take()?);
        tracer = next.filter(|_| outcome.verdict.is_ok());
        Some(outcome)
    })
}

struct Rig<'a> {
    fleet: Fleet,
    builds: PathBuf,
    data: Volume,
    state: Volume,
    generation: u64,
    plan: &'a Plan,
}

impl Rig<'_> {
    /// Also returns the tracer of the restarted site.
    fn perform(&mut self, cut: &Cut, tracer: Tracer) -> (Outcome, Option<Tracer>) {
        tracer.stop_at(cut.point.clone());
        let command = self.submit();
        self.fleet[1].until("the point or the end is reached", || {
            tracer.is_at_stop() || !process::is_running(command.pid())
        });
        // The command must exit with 0 in any case, which is checked below.
        let has_succeeded = !process::is_running(command.pid());
        let counts = tracer.kill(self.fleet[1].supervisor());
        self.data.cut(cut.journal);
        self.state.cut(Journal::Lost);
        let verdict = if has_succeeded {
            self.check_complete("differ after success")
        } else {
            self.check_interrupted()
        };
        if verdict.is_err() {
            return (Outcome { counts, has_succeeded, verdict }, None);
        }
        let tracer = self.start_site();
        succeeded(&command.wait());
        (
            Outcome { counts, has_succeeded, verdict: self.check_complete("differ after the restart") },
            Some(tracer),
        )
    }

    fn start_site(&self) -> Tracer {
        let site = &self.fleet[1];
        let tracer = Tracer::new(&self.data.mount);
        site.launch(&mut tracer.wrap(&site.server(), self.plan.skipped_calls.as_deref())).unwrap();
        site.wait_until_ready();
        tracer
    }

    fn submit(&mut self) -> Running {
        self.generation += 1;
        let name = format!("v{}", self.generation);
        build(self.generation).write(&self.builds.join(&name));
        self.fleet[0].spawn(&format!(
            "replicate paris:builds/{name}/ --to lyon --into data/live --atomic --keep --exclude receipts"
        ))
    }

    fn live(&self) -> PathBuf {
        self.data.mount.join("live")
    }

    fn delivered(&self) -> Tree {
        let mut tree = Tree::read(&self.live());
        tree.0.retain(|name, _| !EXCLUDED.iter().any(|excluded| name.starts_with(excluded)));
        tree
    }

    fn trees(&self) -> Vec<PathBuf> {
        fs::read_dir(&self.data.mount).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    fn check_interrupted(&self) -> Result<(), String> {
        let found = self.delivered();
        if found != build(self.generation - 1) {
            found.check_equal(&build(self.generation), "belong to no complete release")?;
        }
        // Until the site restarts, an excluded entry may be in the replaced tree.
        let is_lost =
            |name: &&PathBuf| !self.trees().iter().any(|tree| Tree::read(&tree.join(name)) == receipts());
        check_none(EXCLUDED.map(PathBuf::from).iter().filter(is_lost), "were excluded and are lost")
    }

    fn check_complete(&self, fault: &str) -> Result<(), String> {
        self.delivered().check_equal(&build(self.generation), fault)?;
        EXCLUDED
            .iter()
            .try_for_each(|name| Tree::read(&self.live().join(name)).check_equal(&receipts(), fault))?;
        let is_saved = |path: &&PathBuf| path.to_string_lossy().contains(".dwcp-saved-");
        check_none(self.trees().iter().filter(is_saved), "were delivered but count as local data")
    }
}

/// The sizes change, because sharing the blocks of two files of equal size flushes them as a side effect.
fn build(generation: u64) -> Tree {
    let growth = generation as usize;
    let same = Tree::default().with("same", 8, SMALL, 0);
    same.with("small", 40, SMALL + growth, generation).with("large", 1, LARGE + growth, generation)
}

fn receipts() -> Tree {
    Tree::default().with("year", 2, SMALL, 0)
}

/// There are more of them than calls that pass while strace stops, so a cut can separate them.
const EXCLUDED: [&str; 5] =
    ["receipts", "small/0/receipts", "small/1/receipts", "small/2/receipts", "small/3/receipts"];
