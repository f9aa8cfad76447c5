//! `dwcp tune`: proposes, applies and reverts host settings that benefit the node. [`plan`] decides,
//! [`apply`](mod@apply) applies, and [`saved`] stores the previous values. No change survives a reboot; persistent
//! settings are in the packages' sysctl file.
mod apply;
mod facts;
mod hugepages;
mod plan;
mod saved;
mod tools;

use std::path::Path;

use dwcp_config::Config;
use serde::Serialize;

use crate::arguments::Tune;
use crate::configuration::Node;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use apply::{Host, HostSettings};
use facts::HostInfo;
pub(crate) use hugepages::HugepagePool;
pub(crate) use plan::WINDOW_BYTES;
use plan::{Step, TuningPlan};
use saved::Store;

/// Shows, applies or reverts the plan.
pub(crate) async fn run(context: &Context, arguments: &Tune) -> Result<Code, CliError> {
    let root = Path::new("/");
    let store = Store::new(&arguments.state.path, root);
    if (arguments.apply || arguments.revert) && !nix::unistd::geteuid().is_root() {
        let hint = "sudo dwcp tune --apply; `dwcp tune --plan` needs no privileges";
        return Err(CliError::new(Code::Permission, "only root may tune the host").with_hint(hint));
    }
    let outcome = if arguments.revert {
        revert(&Host(root), &store)?
    } else {
        let (config, note) = target_config(context, arguments).await?;
        let facts = HostInfo::read(root, &arguments.interface, dataplane_pid(context).await);
        let mut plan = plan::plan(&facts, &config, &arguments.only);
        plan.notes.extend(note);
        if arguments.apply { apply(&Host(root), &store, plan)? } else { Outcome::of(plan) }
    };
    if context.json {
        output::json(&outcome)?;
    } else {
        output::result(&render(&outcome))?;
    }
    let is_complete = outcome.steps.iter().all(|done| done.error.is_none());
    Ok(if is_complete { Code::Ok } else { Code::General })
}

/// The dataplane of this host, if it is running. A daemon given by --addr may be on another host.
async fn dataplane_pid(context: &Context) -> Option<u32> {
    let client = context.client().ok().filter(|_| !context.has_address())?;
    client.status().await.ok()?.dataplane.pid
}

/// The configuration to tune for. Planning needs no privileges: if the file is unreadable, this returns the defaults
/// and a note.
async fn target_config(context: &Context, arguments: &Tune) -> Result<(Config, Option<String>), CliError> {
    let (node, file) = (Node::find(context, &arguments.state.path).await, arguments.config.as_deref());
    match node.require(file) {
        Ok(loaded) => Ok((loaded.config, None)),
        Err(_) if !arguments.apply && node.is_closed(file) => {
            let note = "you may not read the configuration: this plan uses the defaults; run as root to plan for the node";
            Ok((Config::default(), Some(note.into())))
        }
        Err(failure) => Err(failure),
    }
}

/// Output of `tune --json`.
#[derive(Debug, Serialize)]
struct Outcome {
    schema: &'static str,
    done: &'static str,
    steps: Vec<StepResult>,
    notes: Vec<String>,
}

/// A step and its error, if it failed.
#[derive(Debug, Serialize)]
struct StepResult {
    #[serde(flatten)]
    step: Step,
    #[serde(rename = "trouble")]
    error: Option<String>,
}

impl Outcome {
    fn of(plan: TuningPlan) -> Self {
        let steps = plan.steps.into_iter().map(|step| StepResult { step, error: None }).collect();
        Self { schema: "dwcp.tune/1", done: "planned", steps, notes: plan.notes }
    }
}

/// Saves each value before replacing it. A failed step is reported, and the remaining steps still run.
fn apply(host: &impl HostSettings, store: &Store, plan: TuningPlan) -> Result<Outcome, CliError> {
    let mut saved = store.load()?;
    let mut outcome =
        Outcome { done: "applied", ..Outcome::of(TuningPlan { steps: Vec::new(), ..plan.clone() }) };
    for step in plan.steps {
        let before = saved.clone();
        saved.note(&step, &step.wanted);
        store.keep(&saved)?;
        let error = host.set(&step, &step.wanted).err();
        match host.now(&step) {
            // Record the value that was read back, because the host may have reduced or normalized it. A revert
            // compares the setting with this value.
            Some(now) if error.is_none() || !step.change.is_same(&now, &step.current) => {
                saved.note(&step, &now);
            }
            None if error.is_none() => {}
            Some(_) | None => saved = before,
        }
        store.keep(&saved)?;
        outcome.steps.push(StepResult { step, error });
    }
    Ok(outcome)
}

/// Restores the saved values in reverse order. A setting that has changed since is left alone and reported.
fn revert(host: &impl HostSettings, store: &Store) -> Result<Outcome, CliError> {
    let mut saved = store.load()?;
    let mut outcome = Outcome { done: "reverted", ..Outcome::of(TuningPlan::default()) };
    let (mut left, mut kept) = (saved.steps.clone(), Vec::new());
    while let Some(step) = left.pop() {
        let error = match host.now(&step) {
            Some(now) if step.change.is_same(&now, &step.current) => None,
            Some(now) if !step.change.is_same(&now, &step.wanted) => {
                Some(format!("changed to {now} since it was applied: left alone"))
            }
            Some(_) | None => {
                let refused = host.set(&step, &step.current).err();
                if refused.is_some() {
                    let wanted = host.now(&step).unwrap_or_else(|| step.wanted.clone());
                    kept.insert(0, Step { wanted, ..step.clone() });
                }
                refused
            }
        };
        let (current, wanted) = (step.wanted.clone(), step.current.clone());
        outcome.steps.push(StepResult { step: Step { current, wanted, ..step }, error });
        saved.steps = left.iter().chain(&kept).cloned().collect();
        store.keep(&saved)?;
    }
    if outcome.steps.is_empty() {
        outcome.notes.push("nothing was applied since the last boot".into());
    }
    Ok(outcome)
}

fn render(outcome: &Outcome) -> String {
    let mut table = Table::new(&[
        ("KIND", Align::Left),
        ("WHAT", Align::Left),
        ("IS", Align::Left),
        ("SHALL BE", Align::Left),
        ("WHY", Align::Left),
    ])
    .dropping(&["KIND"]);
    for StepResult { step, error } in &outcome.steps {
        let why = match error {
            Some(error) => format!("REFUSED: {error}"),
            None => step.why.clone(),
        };
        let or_nothing = |value: &str| if value.is_empty() { "(empty)".to_owned() } else { plain(value) };
        table.row([
            step.kind.name().to_owned(),
            plain(&step.change.name()),
            or_nothing(&step.current),
            or_nothing(&step.wanted),
            plain(&why),
        ]);
    }
    let mut text = String::new();
    if !outcome.steps.is_empty() {
        text.push_str(&table.render());
    }
    for note in &outcome.notes {
        text.push_str(&format!("note: {}\n", plain(note)));
    }
    let refused = outcome.steps.iter().filter(|done| done.error.is_some()).count();
    let count = outcome.steps.len();
    text.push_str(&match (outcome.done, refused) {
        ("planned", _) if count == 0 => "nothing to do\n".to_owned(),
        ("planned", _) => format!("{count} steps; `dwcp tune --apply` does them until the next boot\n"),
        (done, 0) => format!("{count} steps {done}\n"),
        (done, refused) => format!("{} of {count} steps {done}, {refused} refused\n", count - refused),
    });
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::TuneKind;

    struct Host {
        root: tempfile::TempDir,
        state: tempfile::TempDir,
    }

    impl Host {
        fn new() -> Self {
            Self { root: facts::tests::machine(), state: tempfile::tempdir().unwrap() }
        }

        fn store(&self) -> Store {
            Store::new(self.state.path(), self.root.path())
        }

        fn apply(&self) -> Outcome {
            let facts = HostInfo::read(self.root.path(), &[], None);
            let plan = plan::plan(&facts, &Config::default(), &[]);
            apply(&super::Host(self.root.path()), &self.store(), plan).unwrap()
        }

        fn revert(&self) -> Outcome {
            revert(&super::Host(self.root.path()), &self.store()).unwrap()
        }

        fn value(&self, path: &str) -> String {
            std::fs::read_to_string(self.root.path().join(path)).unwrap().trim().to_owned()
        }

        /// Every file and its contents.
        fn files(&self) -> Vec<(std::path::PathBuf, String)> {
            let (mut found, mut directories) = (Vec::new(), vec![self.root.path().to_owned()]);
            while let Some(directory) = directories.pop() {
                for entry in std::fs::read_dir(directory).unwrap().flatten() {
                    if entry.path().is_dir() {
                        directories.push(entry.path());
                    } else {
                        let text = std::fs::read_to_string(entry.path()).unwrap();
                        found.push((entry.path(), text.split_whitespace().collect::<Vec<_>>().join(" ")));
                    }
                }
            }
            found.sort();
            found
        }
    }

    const RECEIVE: &str = "proc/sys/net/core/rmem_max";

    #[test]
    fn revert_restores_every_value() {
        let host = Host::new();
        let before = host.files();
        let applied = host.apply();
        assert!(
            applied.steps.len() == 11 && applied.steps.iter().all(|done| done.error.is_none()),
            "{applied:?}"
        );
        assert_eq!(host.value(RECEIVE), "33554432");
        assert!(host.apply().steps.is_empty(), "a second time there is nothing to do");
        let reverted = host.revert();
        assert_eq!(reverted.steps.len(), 11);
        assert_eq!(host.files(), before);
        assert_eq!(host.store().load().unwrap().steps, []);
        assert!(host.revert().steps.is_empty());
    }

    #[test]
    fn the_guide_shows_what_is_printed() {
        let host = Host::new();
        let facts = HostInfo::read(host.root.path(), &[], None);
        let plan = plan::plan(&facts, &Config::default(), &[]);
        let printed = render(&Outcome::of(plan));
        let shown: String = printed.split_inclusive('\n').take(2).collect();
        assert!(shown.contains("net.core.rmem_max"), "{printed}");
        let guide = include_str!("../../../docs/guide/tuning.md");
        assert!(guide.contains(&shown), "docs/guide/tuning.md does not contain:\n{shown}");
    }

    #[test]
    fn revert_skips_values_changed_since() {
        let host = Host::new();
        host.apply();
        std::fs::write(host.root.path().join(RECEIVE), "99999999").unwrap();
        let reverted = host.revert();
        let refused: Vec<&StepResult> = reverted.steps.iter().filter(|done| done.error.is_some()).collect();
        assert!(refused.len() == 1 && refused[0].error.as_ref().unwrap().contains("99999999"), "{refused:?}");
        assert_eq!(host.value(RECEIVE), "99999999");
        assert_eq!(host.value("proc/sys/net/core/default_qdisc"), "pfifo_fast");
    }

    #[test]
    fn the_first_value_is_put_back_however_often_it_is_applied() {
        let host = Host::new();
        host.apply();
        std::fs::write(host.root.path().join(RECEIVE), "1000").unwrap();
        host.apply();
        assert_eq!(host.value(RECEIVE), "33554432");
        host.revert();
        assert_eq!(host.value(RECEIVE), "4194304");
    }

    #[test]
    fn a_failed_step_does_not_stop_the_others() {
        let host = Host::new();
        let place = host.root.path().join(RECEIVE);
        let facts = HostInfo::read(host.root.path(), &[], None);
        // Writing fails if the file is replaced with a directory.
        std::fs::remove_file(&place).unwrap();
        std::fs::create_dir(&place).unwrap();
        let plan = plan::plan(&facts, &Config::default(), &[]);
        let outcome = apply(&super::Host(host.root.path()), &host.store(), plan).unwrap();
        let refused: Vec<&StepResult> = outcome.steps.iter().filter(|done| done.error.is_some()).collect();
        assert!(refused.len() == 1 && refused[0].step.change.name() == "net.core.rmem_max", "{refused:?}");
        assert!(render(&outcome).contains("10 of 11 steps applied, 1 refused"));
        assert!(host.store().load().unwrap().steps.len() == 10, "and not reverted later");
    }

    /// A host whose memory is too fragmented for all the requested hugepages.
    struct Fragmented<'a>(super::Host<'a>);

    impl HostSettings for Fragmented<'_> {
        fn set(&self, step: &Step, value: &str) -> Result<(), String> {
            let granted = if step.kind == TuneKind::Hugepages && value == step.wanted { "17" } else { value };
            self.0.set(step, granted)?;
            if granted == value {
                Ok(())
            } else {
                Err(format!("set to {value}, but reads back as {granted}"))
            }
        }

        fn now(&self, step: &Step) -> Option<String> {
            self.0.now(step)
        }
    }

    #[test]
    fn a_partly_applied_step_is_fully_reverted() {
        let host = Host::new();
        let before = host.files();
        let plan = plan::plan(&HostInfo::read(host.root.path(), &[], None), &Config::default(), &[]);
        let applied = apply(&Fragmented(super::Host(host.root.path())), &host.store(), plan).unwrap();
        assert_eq!(applied.steps.iter().filter(|done| done.error.is_some()).count(), 1);
        assert_eq!(host.value("proc/sys/vm/nr_hugepages"), "17");
        let reverted = host.revert();
        assert!(reverted.steps.iter().all(|done| done.error.is_none()), "{reverted:?}");
        assert_eq!(host.files(), before);
    }

    #[test]
    fn a_reboot_has_reverted_everything() {
        let host = Host::new();
        host.apply();
        let random = host.root.path().join("proc/sys/kernel/random");
        std::fs::create_dir_all(&random).unwrap();
        std::fs::write(random.join("boot_id"), "another\n").unwrap();
        let reverted = host.revert();
        assert!(reverted.steps.is_empty() && reverted.notes.len() == 1);
        assert_eq!(host.value(RECEIVE), "33554432");
    }

    #[test]
    fn a_damaged_file_changes_nothing() {
        let host = Host::new();
        for text in ["{", "{\"schema\":\"dwcp.tuned/9\",\"boot\":\"\",\"steps\":[]}"] {
            std::fs::write(host.state.path().join("tune.json"), text).unwrap();
            assert!(revert(&super::Host(host.root.path()), &host.store()).is_err(), "{text}");
        }
        assert_eq!(host.value(RECEIVE), "4194304");
    }
}
