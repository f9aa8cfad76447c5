//! An operator, who looks at the releases, takes some seconds to decide, and then sends a command about what was listed.
use std::cell::Cell;
use std::rc::Rc;

use dwcp_api::{ReleaseOptions, ReleaseStep};
use dwcp_member::fleet::orders::OrderError;
use dwcp_member::fleet::releases;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::oracle::Oracle;
use super::{Command, PATH, any_shop, choose};
use crate::fleet::{Behaviour, HUB, World};

pub(super) struct Operator {
    /// Each operator uses only some commands, so that rare combinations of them meet.
    verbs: Vec<&'static str>,
    next_ms: u64,
    planned: Option<Command>,
    running: Option<Running>,
    /// Why the last command was refused.
    pub(super) refusal: Option<String>,
}

struct Running {
    command: Command,
    started_ms: u64,
    result: Rc<Cell<Option<Result<String, OrderError>>>>,
}

impl Operator {
    pub(super) fn new(world: &mut World) -> Self {
        let mut verbs = vec!["create"];
        verbs.extend(VERBS.sample(&mut world.random, 2));
        Self {
            verbs,
            next_ms: world.random.random_range(0..12_000),
            planned: None,
            running: None,
            refusal: None,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn act(&mut self, world: &mut World, oracle: &mut Oracle) {
        if self.is_busy() || world.now_ms() < self.next_ms {
            return;
        }
        if let Some(command) = self.planned.take() {
            self.send(world, oracle, command);
            self.next_ms = world.now_ms() + world.random.random_range(0..25_000);
        } else {
            self.planned = self.plan(world, oracle);
            self.next_ms = world.now_ms() + world.random.random_range(0..5000);
        }
    }

    pub(super) fn send(&mut self, world: &mut World, oracle: &mut Oracle, command: Command) {
        world.trace(format_args!("{command:?}"));
        oracle.handle_command(&command);
        let sent = command.clone();
        let result = world.begin(HUB, async |fleet| sent.send(fleet).await);
        self.running = Some(Running { command, started_ms: world.now_ms(), result });
    }

    pub(super) fn take_result(&mut self, world: &World, oracle: &mut Oracle) {
        let Some(ended) = self.running.take_if(|running| Rc::strong_count(&running.result) == 1) else {
            return;
        };
        let result = ended
            .result
            .take()
            .map_or(Err("the hub is down".to_owned()), |it| it.map_err(|error| error.to_string()));
        world.trace(format_args!("{result:?}"));
        oracle.handle_result(world, &ended.command, ended.started_ms, result.as_deref().ok());
        self.refusal = result.err();
    }

    fn plan(&self, world: &mut World, oracle: &mut Oracle) -> Option<Command> {
        let destinations = releases::list(world.fleet(HUB)?).destinations;
        let verb = choose(world, &self.verbs);
        let Some(seen) = destinations.choose(&mut world.random).filter(|_| verb != "create") else {
            return Some(new_release(world, oracle));
        };
        let to = seen.selector.as_ref()?;
        let name = seen.desired.name.as_ref()?;
        let site = any_shop(world);
        let earlier = seen.history.choose(&mut world.random).map(|release| release.order);
        Command::parse(&match verb {
            "cancel" | "resume" => format!("dwcp orders {verb} {}", seen.desired.order),
            "promote" | "abort" | "hold" | "unhold" => {
                seen.candidate.as_ref()?;
                format!("dwcp releases {verb} {PATH} {name} --to {to}")
            }
            "rollback" | "remove" => format!("dwcp releases {verb} {PATH} --to {to}"),
            "rollback by name" => format!("dwcp releases rollback {PATH} {} --to {to}", earlier?),
            "rollback a site" => format!("dwcp releases rollback {PATH} {} --to n{site}", earlier?),
            _ => format!("dwcp releases {} {PATH} --sites n{site}", verb.strip_suffix(" a site")?),
        })
    }
}

fn new_release(world: &mut World, oracle: &mut Oracle) -> Command {
    use Behaviour::{CutsLine, Fails, FailsAt, FillsDisk, Hangs, Resets};
    let build = oracle.history.next_build();
    let selector = choose(world, &["land=fr", "land=fr", "land=fr", "land=fr", "land=fr", "land=de", "all"]);
    let mut options = ReleaseOptions::default();
    // Most fleets start with a release that works.
    if build == 1 && world.random.random_bool(0.8) {
        return Command::Create(build, selector.to_owned(), options);
    }
    let percents = choose(world, &[&[][..], &[100], &[1, 100], &[1, 100], &[25, 60, 100]]);
    options.steps =
        percents.iter().map(|&percent| ReleaseStep { percent, soak_s: choose(world, &[0, 2, 15]) }).collect();
    if !percents.is_empty() {
        options.canaries =
            (percents.len() > 1 && world.random.random_bool(0.4)).then(|| format!("n{}", any_shop(world)));
        options.auto_rollback = world.random.random_bool(0.5);
        options.max_failures = Some(choose(world, &[0, 0, 0, 1]));
    }
    options.auto_repair = world.random.random_bool(0.2);
    if world.random.random_bool(0.2) {
        options.switch_at = Some("3s".to_owned());
        options.switch_until = Some("10s".to_owned());
    }
    if world.random.random_bool(0.5) {
        let site = any_shop(world);
        let behaviour =
            choose(world, &[Fails, Fails, FailsAt(site), FailsAt(site), Hangs, Resets, FillsDisk, CutsLine]);
        world.trace(format_args!("build {build}: {behaviour:?}"));
        world.behaviours.insert(build, behaviour);
    }
    Command::Create(build, selector.to_owned(), options)
}

const VERBS: [&str; 18] = [
    "promote",
    "promote",
    "abort",
    "abort",
    "abort",
    "hold",
    "unhold",
    "remove",
    "cancel",
    "resume",
    "rollback",
    "rollback by name",
    "rollback a site",
    "hold a site",
    "hold a site",
    "unhold a site",
    "repair a site",
    "rerun-hook a site",
];
