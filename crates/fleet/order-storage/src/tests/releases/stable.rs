//! A stable release beside its candidates: pins, a site's own return, orders that run again, and serving kept trees.
mod full_disk;

use super::*;
use crate::{Depth, Switched};

const SOURCES: [&str; 2] = ["e/live/", "e/live"];
/// The rule `--exclude '*.log'`.
const FILTERS: &[u8] = b"\x02\x05\0*.log";

/// An order to a write-only export.
struct Order<'a> {
    world: &'a World,
    source: &'a str,
    key: [u8; 16],
}

impl<'a> Order<'a> {
    /// Delivers a tree, and does not switch to it.
    fn deliver(world: &'a World, source: &'a str, content: &str) -> Self {
        world.write("source/e/live/file", content.as_bytes());
        world.write("source/e/live/lib/large", &content.as_bytes().repeat(100_000));
        let origin = next_origin(world, source);
        let order = Self { world, source, key: world.key() };
        deliver_all(&origin, &order.sink());
        order
    }

    fn release(&self, order: [u8; 16]) -> Release {
        Release::new(ReleaseSpec { order, ..release_spec(self.world, self.source) }).unwrap()
    }

    fn sink_spec(&self, node: &str) -> SinkSpec {
        SinkSpec {
            manifest: ManifestId::Signed { order: self.key, source: self.world.identity.fingerprint() },
            directory: self.world.path(&format!("state/{node}-{}", self.key[0])),
            ..self.world.sink_spec(node, "")
        }
    }

    /// Opens the part, which examines the segments that it has.
    fn sink(&self) -> Sink {
        let spec = SinkSpec {
            destination: Destination::Release(Box::new(self.release(self.key))),
            source_path: Some(self.source.into()),
            options: TreeOptions::DELETE,
            filters: FILTERS.into(),
            may_read: false,
            ..self.sink_spec("a")
        };
        let sink = Sink::open(spec).unwrap();
        while sink.has_work() {
            sink.step().unwrap();
        }
        sink
    }

    /// Runs the order again without a partner.
    fn run_again(&self) -> Sink {
        self.sink().remove();
        let sink = self.sink();
        assert_eq!(sink.finish().unwrap().failed, 0);
        sink
    }

    fn switch(&self, pinned: &[[u8; 32]]) -> Switched {
        self.release(self.key).switch(SwitchSpec { pinned, ..SWITCH }).unwrap()
    }

    fn return_to(&self, digest: [u8; 32]) -> Result<Switched, Error> {
        self.release(self.key.map(|byte| !byte))
            .switch(SwitchSpec { digest: Some(digest), ..reverting(self.key) })
    }
}

#[track_caller]
fn assert_live(world: &World, content: &str) {
    assert_eq!(String::from_utf8(world.read("a/live/file")).unwrap(), content);
}

#[test]
fn a_pinned_release_outlasts_any_number_of_candidates() {
    for source in SOURCES {
        let world = World::new();
        let stable = Order::deliver(&world, source, "good");
        let good = stable.switch(&[]).digest;
        let mut previous = Order::deliver(&world, source, "bad").switch(&[good]).digest;
        for content in ["worse", "worst"] {
            let switched = Order::deliver(&world, source, content).switch(&[good]);
            assert_eq!(switched.kept, [previous, good]);
            let found = stable.release(stable.key).inspect(TreeOptions::DELETE, FILTERS, Depth::Quick);
            assert_eq!(found.unwrap().kept, switched.kept);
            previous = switched.digest;
        }
        assert_eq!(Order::deliver(&world, source, "next").switch(&[]).kept, [previous]);
    }
}

#[test]
fn a_revert_returns_to_the_pinned_tree_that_precedes_the_first_release() {
    const ORIGINAL: &[[u8; 32]] = &[[0; 32]];
    for source in SOURCES {
        for has_original in [true, false] {
            let world = World::new();
            if has_original {
                world.write("a/live/file", b"original");
            }
            let [.., last] = ["bad", "worse", "worst"].map(|content| {
                let order = Order::deliver(&world, source, content);
                order.switch(ORIGINAL);
                order
            });
            let result = last.release([9; 16]).switch(SwitchSpec { pinned: ORIGINAL, ..reverting(last.key) });
            assert_eq!(result.is_ok(), has_original, "{result:?}");
            assert_live(&world, if has_original { "original" } else { "worst" });
        }
    }
}

#[test]
fn a_tree_with_another_digest_does_not_become_current() {
    let world = World::new();
    let one = Order::deliver(&world, SOURCES[0], "one").switch(&[]).digest;
    let switch = |content| {
        let order = Order::deliver(&world, SOURCES[0], content);
        order.release(order.key).switch(SwitchSpec { digest: Some(one), ..SWITCH })
    };
    assert_fails(switch("two"), ErrorCode::Changed, "digest");
    assert_live(&world, "one");
    switch("one").unwrap();
}

#[test]
fn a_site_returns_to_a_digest_once_and_leaves_a_later_tree() {
    for source in SOURCES {
        let world = World::new();
        let good = Order::deliver(&world, source, "good").switch(&[]).digest;
        Order::deliver(&world, source, "bad").switch(&[good]);
        let failed = Order::deliver(&world, source, "worse");
        failed.switch(&[good]);
        let later = Order::deliver(&world, source, "fixed");
        assert_fails(failed.return_to([7; 32]), ErrorCode::Changed, "keeps no release with the digest 0707");
        assert_live(&world, "worse");

        // A symbolic link stops the return after it has taken over the tree, as a crash could.
        kept::shell(&world, "mv a/live away; ln -s ../away a/live");
        assert_fails(failed.return_to(good), ErrorCode::Changed, "symbolic link");
        kept::shell(&world, "rm a/live; mv away a/live");
        for _ in 0..2 {
            assert_eq!(failed.return_to(good).unwrap().digest, good);
            assert_live(&world, "good");
        }
        assert_eq!(later.switch(&[]).kept, [good]);
        assert_fails(failed.return_to(good), ErrorCode::Changed, "no longer the current");
        assert_live(&world, "fixed");
    }
}

#[test]
fn the_stable_order_takes_its_tree_back_and_keeps_the_one_before_it() {
    for source in SOURCES {
        let world = World::new();
        let old = Order::deliver(&world, source, "old").switch(&[]).digest;
        let stable = Order::deliver(&world, source, "good");
        let good = stable.switch(&[]).digest;
        world.write("a/live/added", b"site");
        let candidate = Order::deliver(&world, source, "bad");
        let bad = candidate.switch(&[old]).digest;
        world.write("a/live/till.log", b"sales");

        let _sink = stable.run_again();
        assert_fails(candidate.return_to(good), ErrorCode::Changed, "already restoring");
        assert_live(&world, "bad");
        let switched = stable.switch(&[old]);
        assert_eq!((switched.digest, switched.kept), (good, vec![bad, old]));
        assert_live(&world, "good");
        assert_eq!([world.read("a/live/added"), world.read("a/live/till.log")], [&b"site"[..], b"sales"]);
        stable.return_to(old).unwrap();
        assert_live(&world, "old");
    }
}

#[test]
fn a_finished_receiver_serves_its_tree_wherever_that_moves() {
    for source in SOURCES {
        let world = World::new();
        let stable = Order::deliver(&world, source, "good");
        let running = stable.sink();
        let assert_serves = |stage: &str| {
            for (number, sink) in [&running, &stable.sink()].into_iter().enumerate() {
                deliver_all(sink, &Sink::open(stable.sink_spec(&format!("{stage}{number}"))).unwrap());
            }
        };
        assert_serves("ready");
        let good = stable.switch(&[]).digest;
        assert_serves("current");
        let candidate = Order::deliver(&world, source, "bad");
        candidate.switch(&[good]);
        assert_serves("kept");
        candidate.return_to(good).unwrap();
        assert_serves("returned");
        Order::deliver(&world, SOURCES[0], "worse").switch(&[good]);
        assert_serves("inherited");
    }
}

#[test]
fn pinned_trees_survive_any_sequence_of_retries_and_returns() {
    const CONTENTS: [&str; 3] = ["one", "two", "three"];
    for seed in 0..4 {
        let world = World::new();
        let mut digests = Vec::new();
        let orders = [0, 1, 2].map(|index| {
            let order = Order::deliver(&world, SOURCES[(seed >> index) & 1], CONTENTS[index]);
            digests.push(order.switch(&digests).digest);
            order
        });
        world.write("a/live/till.log", b"sales");
        let mut live = 2;
        let mut has_returned = false;
        for choice in random(40, seed as u64) {
            let target = usize::from(choice % 3);
            let switched = match choice / 3 % 4 {
                // The part is left out before its switch.
                0 if target != live => {
                    orders[target].run_again().remove();
                    continue;
                }
                1 | 2 if target != live && !has_returned => {
                    has_returned = true;
                    orders[live].return_to(digests[target]).unwrap()
                }
                _ => {
                    has_returned = false;
                    orders[target].run_again();
                    orders[target].switch(&digests)
                }
            };
            live = target;
            assert_live(&world, CONTENTS[live]);
            assert_eq!((switched.digest, switched.kept.len(), switched.warning), (digests[live], 2, None));
            assert_eq!(world.read("a/live/till.log"), b"sales");
        }
        for content in ["four", "five"] {
            Order::deliver(&world, SOURCES[0], content).switch(&[]);
        }
        assert_eq!(hidden(&world).len(), 2, "seed {seed}");
        assert_eq!(fs::read_dir(world.path("records")).unwrap().count(), 2, "seed {seed}");
    }
}
