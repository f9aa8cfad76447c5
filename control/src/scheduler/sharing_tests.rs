//! Tests of a node beside a neighbour: the rounds, the allocator and the gate that ship, on a link of 1 MB/s.
use std::sync::Arc;
use std::time::Duration;

use dwcp_config::{Config, MlMode};
use dwcp_inference::allocator::{OBSERVATIONS, YieldRule};
use dwcp_inference::catalog::AnyModel;
use dwcp_inference::gate::{Fallback, Source};
use dwcp_inference::model::{Component, ModelFile};
use dwcp_scheduler::Priority;
use dwcp_scheduler::site::{NEIGHBOURS_MAX, StatedDeadline, Summary, Work};

use super::allocator::{Allocator, Chooser as _, INFERENCE_TIME_MAX, Turn};
use super::links::Links;
use super::neighbourhood::neighbours;
use super::sharing::Surroundings;
use super::tests::{at, job};
use super::*;
use crate::jobs::{JobRequest, Outgoing};
use crate::mesh::{Member, Membership, Mesh};
use crate::util::fake_clock;

/// A node that sends a backup.
struct Fixture {
    _state: tempfile::TempDir,
    handle: Arc<SchedulerHandle>,
    planner: Planner,
    allocator: Allocator,
    config: Config,
    traffic: Traffic,
    backup: Outgoing,
    now_s: u64,
    /// The shares of the link that the neighbour needs, can use, and has.
    needs: f64,
    can_use: f64,
    has: f64,
}

impl Fixture {
    /// The node has imported a model that always chooses `factor`.
    fn new(factor: f32) -> Self {
        let state = tempfile::tempdir().unwrap();
        let handle = crate::app::App::for_test(state.path()).scheduler;
        let shipped = AnyModel::shipped(Component::Allocator).unwrap();
        let mut tensors = shipped.file().tensors().clone();
        tensors.values_mut().for_each(|tensor| tensor.values.fill(0.0));
        tensors.get_mut("base").unwrap().values = YieldRule::constant(factor).0.to_vec();
        let file = ModelFile::new(shipped.file().card(), &tensors).unwrap();
        handle.models.directory.activate(&AnyModel::load(file.bytes()).unwrap()).unwrap();
        handle.models.reload(Component::Allocator);
        let backup = job(1, 1e9, 1);
        let request = Arc::new(JobRequest { deadline: None, ..JobRequest::clone(&backup.request) });
        Self {
            _state: state,
            handle,
            planner: Planner::default(),
            allocator: Allocator::default(),
            config: Config::default(),
            traffic: Traffic { surroundings: Some(Surroundings::default()), ..Traffic::default() },
            backup: Outgoing { request, ..backup },
            now_s: 0,
            needs: 0.7,
            can_use: 1.0,
            has: 0.0,
        }
    }

    fn set_mode(&mut self, mode: MlMode) {
        self.config.ml.allocator = mode;
        self.handle.models.configure(&self.config);
    }

    /// Runs for two seconds.
    fn round(&mut self) -> Decisions {
        let (rate, bytes) = (self.has * LINK, self.needs * LINK * 100.0);
        let deadline = StatedDeadline {
            work: Work::Order(9),
            due_in_s: 100.0,
            bytes_left: bytes,
            bytes_total: bytes,
            priority: Priority::Normal,
            is_promised: false,
            is_served: true,
            rate,
            rate_max: None,
        };
        let summary = Summary { rate, deadlines: vec![deadline], ..Summary::default() };
        self.planner.site().handle_summary(self.now_s as f64, "lyon".into(), summary);
        let links = Links {
            config: &self.config,
            now: at(self.now_s),
            orders: OrderLoad::default(),
            site: &SiteLoad::default(),
            usage: Arc::default(),
            forecast: &|_, _| None,
        };
        let mut turn =
            Turn { allocator: &mut self.allocator, handle: &self.handle, clock: &|| Duration::ZERO };
        let backup = std::slice::from_ref(&self.backup);
        let decisions = self.planner.share(backup, &self.traffic, &links, Vec::new(), &mut turn);
        let own = decisions.shares[0].1.cap.map_or(0.5, |cap| (cap / LINK).min(0.5));
        self.backup.bytes_sent += (2.0 * own * LINK) as u64;
        self.has = self.can_use.min(1.0 - own);
        self.now_s += 2;
        decisions
    }

    /// Who chose the cap, for each round that had one.
    fn choosers(&mut self, rounds: usize) -> Vec<String> {
        (0..rounds).filter_map(|_| Some(self.round().shared.yielding.pop()?.yields.chosen_by)).collect()
    }

    fn run_until_in_charge(&mut self, source: Source) {
        let handle = Arc::clone(&self.handle);
        let is_in_charge = || handle.models.allocator().source == source;
        assert!(!is_in_charge());
        let has_changed = (0..30_000).any(|_| self.round().shares.len() == 1 && is_in_charge());
        assert!(has_changed, "{:?}", handle.models.status(Component::Allocator));
    }
}

const LINK: f64 = 1e6;

#[test]
fn a_backup_is_capped_and_names_the_deadline_unless_it_stays_within_the_site() {
    let mut node = Fixture::new(0.2);
    node.set_mode(MlMode::Learned);
    node.choosers(3);
    let decisions = node.round();
    let [work] = &decisions.shared.yielding[..] else { panic!("{decisions:?}") };
    let to = &work.yields;
    assert_eq!((&*work.kind, work.id), ("transfer", 1));
    assert_eq!((&*to.member, &*to.kind, to.id, &*to.chosen_by), ("lyon", "order", 9, "model"));
    assert_eq!(to.deadline.unix_ms(), at(106).unix_ms);
    assert_eq!(decisions.shares[0].1.cap.map(|cap| cap as u64), Some(to.cap_bytes_per_s));
    assert_eq!(decisions.backlogs[&1], f64::INFINITY, "the cap gives no ETA");
    node.traffic.surroundings.as_mut().unwrap().peers_in_site.insert("paris".into());
    assert_eq!(node.round().shares[0].1.cap, None);
}

#[test]
fn the_gate_promotes_and_demotes_a_model_by_what_the_node_measures() {
    let mut node = Fixture::new(0.22);
    // The neighbour cannot use what the heuristic leaves to it, and the model leaves just enough.
    node.can_use = 0.78;
    node.run_until_in_charge(Source::Model);
    // Now the neighbour needs more than the model leaves.
    (node.needs, node.can_use) = (0.93, 1.0);
    node.run_until_in_charge(Source::Heuristic);
    assert!(node.handle.models.status(Component::Allocator).reason.contains("did worse"));
}

#[test]
fn only_auto_mode_has_trials() {
    for (mode, rounds) in [(MlMode::Auto, 20..60), (MlMode::Shadow, 0..1), (MlMode::Learned, 180..201)] {
        let mut node = Fixture::new(0.2);
        node.set_mode(mode);
        let by_model = node.choosers(200).iter().filter(|chooser| *chooser == "model").count();
        assert!(rounds.contains(&by_model), "{mode:?}: {by_model}");
        assert_eq!(node.handle.models.status(Component::Allocator).scored > 0, mode == MlMode::Auto);
    }
}

#[test]
fn the_heuristic_decides_if_the_model_exceeds_its_time_limit() {
    let mut node = Fixture::new(0.2);
    node.set_mode(MlMode::Learned);
    let mut source_after = |took| {
        let clock = fake_clock(took);
        Turn { allocator: &mut node.allocator, handle: &node.handle, clock: &clock }
            .factor(&[], &[0.5; OBSERVATIONS])
            .1
    };
    assert_eq!(source_after(INFERENCE_TIME_MAX), Source::Model);
    assert_eq!(source_after(INFERENCE_TIME_MAX + Duration::from_nanos(1)), Source::Heuristic);
    assert_eq!(
        node.handle.models.status(Component::Allocator).counters.fallbacks[Fallback::Overrun as usize],
        1
    );
}

#[test]
fn neighbours_are_the_members_of_the_site_in_groups_of_bounded_size() {
    let member = |number: u8| Member {
        name: format!("n{number:02}"),
        fingerprint: [number; 32],
        site: if number < 34 { "office" } else { "depot" }.into(),
        ..Member::default()
    };
    let names = |config: &Config, local: u8| {
        let mesh =
            Mesh::new(config, Membership { local: [local; 32], members: (0..35).map(member).collect() });
        Vec::from_iter(neighbours(&mesh).into_iter().map(|member| member.name.clone()))
    };
    let mut config = Config::default();
    assert_eq!(names(&config, 0).len(), NEIGHBOURS_MAX);
    assert_eq!(names(&config, 33), ["n32"]);
    assert!(names(&config, 34).is_empty());
    config.fleet.share_uplink = false;
    assert!(names(&config, 0).is_empty());
}
