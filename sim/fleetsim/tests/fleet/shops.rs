//! A hub and its shops, for scripted scenarios.
use std::sync::Arc;

use dwcp_api::{ReleaseDestination, ReleaseEffect};
use dwcp_fleetsim::fleet::{Behaviour, Build, HUB, Layout, World};
use dwcp_fleetsim::releases::{Command, PATH, shops};
use dwcp_member::fleet::releases;
use dwcp_orchestration::release::{Catalog, Group, Record};
use serde_json::{Value, json};

/// Every hook rejects this build.
pub(crate) const BAD: Build = 666;

pub(crate) struct Shops(pub(crate) World);

impl Shops {
    pub(crate) fn new(count: usize) -> Self {
        Self::of(shops(0, Layout::OneVoter, count))
    }

    pub(crate) fn of(mut world: World) -> Self {
        world.behaviours.insert(BAD, Behaviour::Fails);
        world.is_traced = world.nodes.len() < 20;
        Self(world)
    }

    /// Submits a release with these `ReleaseOptions`, and returns at once.
    pub(crate) fn submit(&mut self, selector: &str, build: Build, options: Value) {
        self.send(Command::Create(build, selector.into(), serde_json::from_value(options).unwrap())).unwrap();
    }

    pub(crate) fn release(&mut self, selector: &str, build: Build, options: Value) {
        self.submit(selector, build, options);
        self.0.run(SETTLE_S);
    }

    /// Runs `dwcp WORDS`, and gives the sites time to follow.
    pub(crate) fn dwcp(&mut self, words: &str) -> Result<String, String> {
        let result = self.send(Command::parse(&format!("dwcp {words}")).unwrap());
        self.0.run(SETTLE_S);
        result
    }

    /// The effect that `dwcp WORDS` would have.
    pub(crate) fn preview(&mut self, words: &str) -> ReleaseEffect {
        let command = Command::parse(&format!("dwcp {words}")).unwrap();
        self.0.command(HUB, async |fleet| command.preview(fleet).await).unwrap().unwrap()
    }

    pub(crate) fn send(&mut self, command: Command) -> Result<String, String> {
        self.0
            .command(HUB, async |fleet| command.send(fleet).await)
            .unwrap()
            .map_err(|error| error.to_string())
    }

    pub(crate) fn label(&mut self, shop: usize, land: &str) {
        self.0
            .cluster
            .change_members(|members| drop(members[shop].labels.insert("land".into(), land.into())));
        self.0.run(SETTLE_S);
    }

    pub(crate) fn edit(&mut self, shop: usize) {
        self.0.nodes[shop].trees.current.as_mut().unwrap().is_edited = true;
    }

    /// The build of each shop; 0 if it has none.
    pub(crate) fn builds(&self) -> Vec<Build> {
        self.0.nodes[1..].iter().map(|shop| shop.trees.build().unwrap_or(0)).collect()
    }

    pub(crate) fn count(&self, build: Build) -> usize {
        self.builds().into_iter().filter(|other| *other == build).count()
    }

    pub(crate) fn listed(&self) -> ReleaseDestination {
        releases::list(self.0.fleet(HUB).unwrap()).destinations.remove(0)
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        releases::catalog(self.0.fleet(HUB).unwrap())
    }
}

pub(crate) fn group<'a>(catalog: &'a Catalog, selector: &str) -> &'a Group {
    catalog.group("n0", &Record::new(PATH.into(), selector)).unwrap()
}

/// The steps of a first wave and its pause, after which all sites follow.
pub(crate) fn steps(percent: u8, soak_s: u64) -> Value {
    json!([{"percent": percent, "soak_s": soak_s}, {"percent": 100}])
}

const SETTLE_S: u64 = 12;
