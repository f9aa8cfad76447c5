//! Tests of the protocol between neighbours. The four rules of the shield are checked against a hostile model.

use dwcp_inference::gate::Source;
use dwcp_scheduler::Job;
use dwcp_scheduler::Priority::{High, Low, Normal};
use dwcp_scheduler::site::{
    DEADLINES_MAX, FACTOR_MIN, Flow, PathReport, SUMMARY_LIFETIME_S, Sending, Site, StatedDeadline, Summary,
    Work, Yield,
};
use proptest::prelude::*;

use crate::queues::{due, job, promised};

/// A node with one job, and a neighbour that states one deadline in every second. Each link carries 100 bytes per second.
struct World {
    site: Site<u8>,
    now_s: f64,
    job: Job,
    own_rate: f64,
    /// The neighbour's statement, or `None` while it is silent. Only its rate changes.
    deadline: Option<StatedDeadline>,
    is_shared: bool,
    /// What the neighbour adds to its true rate.
    overstatement: f64,
    /// The factors that the model returns in turn.
    factors: Vec<f64>,
    sent: Vec<Summary>,
}

fn stated(needed_rate: f64, due_in_s: f64) -> StatedDeadline {
    StatedDeadline {
        work: Work::Transfer(7),
        due_in_s,
        bytes_left: needed_rate * due_in_s,
        bytes_total: needed_rate * due_in_s,
        priority: Normal,
        is_promised: false,
        is_served: true,
        rate: 0.0,
        rate_max: None,
    }
}

impl World {
    /// The job has had the link to itself for ten seconds.
    fn new(job: Job, factors: &[f64]) -> Self {
        let mut world = Self {
            site: Site::new(1),
            now_s: 0.0,
            job,
            own_rate: 0.0,
            deadline: None,
            is_shared: true,
            overstatement: 0.0,
            factors: factors.to_vec(),
            sent: Vec::new(),
        };
        world.run(10);
        world
    }

    fn bulk(factors: &[f64]) -> Self {
        Self::new(job(0, Normal, 1e12), factors)
    }

    fn step(&mut self) -> Option<Yield<u8>> {
        self.now_s += 1.0;
        if let Some(deadline) = self.deadline {
            let rate = deadline.rate + self.overstatement;
            self.site.handle_summary(
                self.now_s,
                1,
                Summary { rate, deadlines: vec![deadline], ..Summary::default() },
            );
        }
        let flows = [Flow { work: Work::Transfer(1), job: self.job, rate: self.own_rate }];
        let paths = [PathReport { name: 0, queue_delay_s: 0.01, loss: 0.0 }];
        let sending = Sending { flows: &flows, paths: &paths, forecast: Some(100.0), ending_s: 3.0 };
        self.factors.rotate_left(1);
        let mut round = self.site.step(self.now_s, &sending, |_, _| (self.factors[0], Source::Model));
        self.sent.extend(round.announcement.map(|it| it.summary));
        let yielded = round.yields.pop();
        let limit = yielded.as_ref().map_or(f64::INFINITY, |it| it.flows[0].1).min(self.job.rate_max);
        let fair = if self.is_shared && self.deadline.is_some() { 50.0 } else { 100.0 };
        self.own_rate = limit.min(fair);
        let rest = if self.is_shared { 100.0 - self.own_rate } else { 100.0 };
        self.deadline.iter_mut().for_each(|deadline| deadline.rate = rest);
        yielded
    }

    /// Whether the job was capped, for each second.
    fn run(&mut self, seconds: usize) -> Vec<bool> {
        (0..seconds).map(|_| self.step().is_some()).collect()
    }
}

fn yields(job: Job, deadline: StatedDeadline) -> bool {
    let mut world = World::new(job, &[0.0]);
    world.deadline = Some(deadline);
    world.run(3)[2]
}

#[test]
fn work_yields_only_to_a_pressing_deadline_that_comes_before_it() {
    let (bulk, urgent) = (job(0, Normal, 1e6), stated(70.0, 100.0));
    assert!(yields(bulk, urgent));
    assert!(!yields(bulk, stated(10.0, 100.0)), "an equal share is more than enough");
    assert!(yields(bulk, stated(20.0, 3.5)), "the job also needs time to end");
    assert!(!yields(bulk, StatedDeadline { is_served: false, ..urgent }), "its owner has given it up");
    assert!(!yields(job(0, High, 1e6), urgent));
    assert!(yields(job(0, High, 1e6), StatedDeadline { is_promised: true, priority: Low, ..urgent }));
    let own = |due_in_s| due(job(0, Normal, 1e3), due_in_s);
    assert!(yields(own(101.0), urgent));
    assert!(!yields(own(100.0), urgent), "two nodes with equal deadlines must not wait for each other");
}

#[test]
fn a_node_speaks_only_while_it_is_busy_and_the_site_has_a_deadline() {
    let mut world = World::bulk(&[0.0]);
    assert_eq!(world.sent, []);
    world.deadline = Some(stated(70.0, 100.0));
    world.run(4);
    assert_eq!(world.sent.len(), 4);
    assert!(world.sent[3].is_yielding && world.sent[3].bulk == Some(Normal));
    world.site.handle_summary(world.now_s, 1, Summary::default());
    world.deadline = None;
    assert_eq!(world.run(20), [false; 20]);
    assert_eq!(world.sent[4..], [Summary::default()]);
}

#[test]
fn admission_counts_a_neighbour_until_it_is_silent_or_found_to_use_another_link() {
    let mut world = World::bulk(&[0.0]);
    (world.deadline, world.is_shared) = (Some(stated(70.0, 100.0)), false);
    world.run(2);
    assert_eq!(world.site.deadlines(world.now_s).len(), 1);
    assert!(world.site.deadlines(world.now_s + SUMMARY_LIFETIME_S).is_empty());
    world.run(28);
    assert!(world.site.deadlines(world.now_s).is_empty());
}

#[test]
fn a_neighbour_that_is_always_urgent_wins_only_half_of_the_time() {
    let mut world = World::bulk(&[0.0]);
    world.deadline = Some(stated(90.0, 1000.0));
    assert!(world.run(3600).iter().filter(|is_capped| **is_capped).count() > 3500);
    world.run(400);
    let capped = world.run(19_000).iter().filter(|is_capped| **is_capped).count();
    assert!((8_500..10_500).contains(&capped), "{capped}");
}

fn hostile_factors() -> impl Strategy<Value = Vec<f64>> {
    prop::collection::vec(any_number(), 1..6)
}

fn any_number() -> impl Strategy<Value = f64> {
    let odd = prop::sample::select(vec![f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 0.0, 1e300, 1e-300]);
    prop_oneof![3 => -1.0..2.0, 1 => 0.0..1e4, 2 => odd]
}

fn any_deadline() -> impl Strategy<Value = StatedDeadline> {
    let numbers = prop::array::uniform5(any_number());
    (numbers, any::<bool>()).prop_map(|([due_in_s, bytes_left, bytes_total, rate, rate_max], is_promised)| {
        let rate_max = Some(rate_max).filter(|rate| *rate < 1.0);
        StatedDeadline { due_in_s, bytes_left, bytes_total, rate, rate_max, is_promised, ..stated(1.0, 1.0) }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..crate::queues::config() })]

    #[test]
    fn rule_1_no_cap_outlasts_the_last_summary(factors in hostile_factors(), seconds in 0..30usize) {
        let mut world = World::bulk(&factors);
        prop_assert_eq!(world.run(10), [false; 10]);
        world.deadline = Some(stated(70.0, 100.0));
        world.run(seconds);
        world.deadline = None;
        prop_assert_eq!(&world.run(20)[SUMMARY_LIFETIME_S as usize - 1..], [false; 16]);
    }

    #[test]
    fn rule_2_a_promise_that_falls_behind_gets_the_link(factors in hostile_factors(), needed in 55.0..94.0) {
        let mut world = World::bulk(&factors);
        world.deadline = Some(StatedDeadline { is_promised: true, ..stated(needed, 1000.0) });
        for _ in 0..9 {
            let is_behind = world.deadline.is_some_and(|deadline| deadline.rate < needed);
            let yielded = world.step();
            let is_at_floor = yielded.is_some_and(|it| it.source.is_none() && it.cap <= FACTOR_MIN * 100.0 + 1e-6);
            prop_assert!(is_at_floor || !is_behind);
        }
    }

    /// The neighbour states that the link is far faster than it is, and sends nothing.
    #[test]
    fn rule_3_no_statement_breaks_a_promise_or_raises_a_limit(
        factors in hostile_factors(),
        overstatement in 0.0..2e3,
        rate_max in 40.0..200.0,
        due_in_s in 70.0..200.0,
    ) {
        let mut world = World::new(Job { rate_max, ..promised(job(0, Low, 2.5e3), due_in_s) }, &factors);
        (world.is_shared, world.overstatement) = (false, overstatement);
        world.deadline = Some(StatedDeadline { is_promised: true, priority: High, ..stated(2e3, 1.0) });
        for second in 0..due_in_s as u32 {
            world.job = promised(world.job, due_in_s - f64::from(second));
            // It feigns a gain, so that rule 4 does not help.
            world.deadline.iter_mut().for_each(|deadline| deadline.rate = 100.0 - world.own_rate);
            prop_assert!(world.step().is_none_or(|it| it.flows[0].1 <= rate_max));
            world.job.bytes_left -= world.own_rate;
        }
        prop_assert!(world.job.bytes_left <= 0.0);
    }

    #[test]
    fn rule_4_a_cap_that_does_not_help_is_lifted_for_longer_and_longer(
        factors in hostile_factors(),
        is_promised in any::<bool>(),
    ) {
        // A cap that frees nothing is not judged.
        let factors: Vec<f64> = factors.into_iter().map(|factor| factor.min(0.4)).collect();
        let mut world = World::bulk(&factors);
        (world.deadline, world.is_shared) = (Some(StatedDeadline { is_promised, ..stated(110.0, 1000.0) }), false);
        let seconds = world.run(1400);
        let lengths = |is_capped| seconds.chunk_by(|a, b| a == b).filter(move |run| run[0] == is_capped).map(<[bool]>::len);
        // The winner starts with the first cap, so it seems to gain until a test.
        prop_assert!(lengths(true).next() <= Some(60) && lengths(true).skip(1).all(|length| length <= 10));
        prop_assert_eq!(Vec::from_iter(lengths(false).take(6)), [25, 45, 85, 165, 325, 645]);
    }

    #[test]
    fn no_summary_or_model_starves_a_path(
        factors in hostile_factors(),
        deadlines in prop::collection::vec(any_deadline(), 0..2 * DEADLINES_MAX),
        rate in any_number(),
    ) {
        let mut world = World::bulk(&factors);
        for _ in 0..8 {
            let summary = Summary { rate, bulk: Some(High), is_yielding: true, deadlines: deadlines.clone() };
            world.site.handle_summary(world.now_s, 1, summary);
            prop_assert!(world.step().is_none_or(|it| it.cap.is_finite() && it.flows[0].1 >= FACTOR_MIN * 49.0));
            prop_assert!(world.site.deadlines(world.now_s).len() <= DEADLINES_MAX);
        }
    }
}
