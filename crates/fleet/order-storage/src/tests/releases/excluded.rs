//! A site's own entries across switches, rollbacks, repairs, crashes and the removal of old trees.
use std::io::Write as _;

use super::kept::{Identity, begin_rollback, shell};
use super::*;
use crate::{Depth, Switched};

const SOURCE: &str = "e/live/";

/// An order whose tree is complete at the site.
struct Built<'a> {
    world: &'a World,
    source: &'a str,
    filters: Vec<u8>,
    origin: Origin,
}

impl<'a> Built<'a> {
    fn new(world: &'a World, source: &'a str, excluded: &str) -> Self {
        world.next_order();
        world.write("source/e/live/file", &world.key());
        let rule = |pattern: &str| [&[2, pattern.len() as u8, 0], pattern.as_bytes()].concat();
        let filters: Vec<u8> = excluded.split_whitespace().flat_map(rule).collect();
        let tree = Tree { filters: filters.clone(), ..world.tree(source) };
        let built =
            Self { world, source, filters, origin: hashed(OriginSpec { tree, ..world.origin_spec(source) }) };
        deliver_all(&built.origin, &built.sink());
        built
    }

    fn sink(&self) -> Sink {
        let spec = SinkSpec {
            destination: Destination::Release(Box::new(release(self.world, self.source).repairing(true))),
            source_path: Some(self.source.into()),
            options: TreeOptions::DELETE,
            filters: self.filters.clone(),
            ..self.world.sink_spec("a", "")
        };
        Sink::open(spec).unwrap()
    }

    fn switch(&self) -> Switched {
        release(self.world, self.source).switch(SWITCH).unwrap()
    }

    fn switch_and_identify(&self) -> Identity {
        [self.sink().status().root.unwrap(), self.switch().digest]
    }

    fn repair(&self) -> Switched {
        self.sink().remove();
        deliver_all(&self.origin, &self.sink());
        self.switch()
    }

    fn edits(&self) -> String {
        release(self.world, self.source)
            .inspect(TreeOptions::DELETE, &self.filters, Depth::Quick)
            .unwrap()
            .edits
    }
}

fn tag(world: &World) -> String {
    format!("{:02x}", world.key()[0]).repeat(8)
}

/// The paths in all saved directories.
fn saved(world: &World) -> Vec<String> {
    let names = world.names("a").into_iter().filter(|name| name.starts_with(".live.dwcp-saved-"));
    names.filter_map(|name| Some(name.split_once('/')?.1.to_owned())).collect()
}

#[test]
fn excluded_entries_keep_their_inodes_across_switches_rollbacks_and_reverts() {
    for (source, rules) in [(SOURCE, "/receipts *.log cache/"), ("e/live", "/live/receipts *.log cache/")] {
        let world = World::new();
        world.write("source/e/live/lib/code", b"");
        shell(&world, "chmod 555 source/e/live/lib");
        let first = Built::new(&world, source, "").switch_and_identify();
        shell(&world, "chmod 755 a/live/lib");
        let paths =
            ["receipts/2026/1", "till.log", "lib/x.log", "lib/cache/page"].map(|it| format!("a/live/{it}"));
        let files = paths.each_ref().map(|path| {
            world.write(path, b"");
            File::options().append(true).open(world.path(path)).unwrap()
        });
        let check = |switched: Switched| {
            assert_eq!(switched.warning, None);
            for (mut file, path) in files.iter().zip(&paths) {
                file.write_all(&world.key()).unwrap();
                assert!(world.read(path).ends_with(&world.key()), "{path}");
            }
        };
        check(Built::new(&world, source, rules).switch());
        begin_rollback(&world, source, first).finish().unwrap();
        check(release(&world, source).switch(SWITCH).unwrap());
        for rules in [rules, rules, "", ""] {
            let built = Built::new(&world, source, rules);
            check(built.switch());
            assert_eq!(built.edits(), "");
        }
        let last = world.key();
        world.next_order();
        check(release(&world, source).switch(reverting(last)).unwrap());
        shell(&world, "chmod -R u+w .");
    }
}

#[test]
fn a_repair_keeps_entries_whose_rule_or_parent_is_gone() {
    let world = World::new();
    world.write("source/e/live/plugins/old/code", b"");
    Built::new(&world, SOURCE, "/receipts *.db").switch();
    shell(
        &world,
        "rm -r source/e/live/plugins; cd a/live; mkdir receipts; touch receipts/1 plugins/old/x.db",
    );
    for _ in 0..3 {
        let built = Built::new(&world, SOURCE, "*.db");
        let switched = built.switch();
        world.write("a/live/stray/file", b"");
        assert_eq!(built.edits(), "1 added");
        assert_eq!(built.repair().digest, switched.digest);
        assert_eq!(
            world.names("a/live").join(" "),
            "file plugins plugins/old plugins/old/x.db receipts receipts/1"
        );
    }
}

#[test]
fn a_repair_saves_edited_and_added_entries() {
    for source in [SOURCE, "e/live"] {
        let world = World::new();
        for name in ["became-directory", "became-file/code", "missing"] {
            world.write(&format!("source/e/live/{name}"), b"delivered");
        }
        let built = Built::new(&world, source, "*.log");
        let digest = built.switch().digest;
        shell(
            &world,
            "cd a/live; rm -r became-* missing; mkdir became-directory empty receipts; ln -s nowhere link; \
             for name in file became-directory/own became-file receipts/1 receipts/x.log; do printf own >$name; done",
        );
        built.sink().remove();
        let sink = built.sink();
        world.write("a/live/during", b"own");
        deliver_all(&built.origin, &sink);
        let repaired = built.switch();
        assert!(repaired.digest == digest && repaired.warning.unwrap().contains("is saved"));
        assert_eq!(
            saved(&world).join(" "),
            "became-directory became-directory/own became-file empty file link receipts receipts/1"
        );
        let directory = hidden(&world).into_iter().find(|name| name.contains("saved")).unwrap();
        assert_eq!(world.read(&format!("a/{directory}/file")), b"own");
        assert_eq!(world.read("a/live/file"), world.key());
        assert_eq!(
            world.names("a/live").join(" "),
            "became-directory became-file became-file/code during file missing receipts receipts/x.log"
        );
        assert_eq!(built.edits(), "2 added");
    }
}

#[test]
fn a_repair_saves_the_files_that_are_written_while_it_runs() {
    for (source, top) in [(SOURCE, ""), ("e/live", "live/")] {
        let world = World::new();
        for name in ["missing", "touched"] {
            world.write(&format!("source/e/live/{name}"), b"delivered");
        }
        let built = Built::new(&world, source, "");
        built.switch();
        shell(&world, "cd a/live; rm missing; touch -d 2001-01-01 touched; printf early >file");
        built.sink().remove();
        let sink = built.sink();
        shell(&world, "cd a/live; printf late >new; mv new file; printf again >missing");
        deliver_all(&built.origin, &sink);
        built.switch();
        assert_eq!(built.edits(), "");
        let names = world.names("a").into_iter().filter(|name| name.starts_with(".live.dwcp-saved-"));
        let mut files: Vec<String> = names
            .filter_map(|name| {
                let content = fs::read_to_string(world.path(&format!("a/{name}"))).ok()?;
                Some(format!("{content} {}", name.split_once('/')?.1))
            })
            .collect();
        files.sort();
        assert_eq!(
            files,
            [format!("again {top}missing"), "early file".to_owned(), format!("late {top}file")]
        );
    }
}

#[test]
fn a_repair_loses_nothing_without_the_inventory() {
    for damage in ["rm records/*/inventory", "rm -r records"] {
        let world = World::new();
        let built = Built::new(&world, SOURCE, "");
        built.switch();
        shell(&world, &format!("{damage}; printf edited >a/live/file; printf added >a/live/added"));
        built.repair();
        assert_eq!(world.read("a/live/file"), world.key());
        shell(&world, "grep -rq edited a && grep -rq added a");
    }
}

#[test]
fn a_delivered_path_takes_precedence_and_the_local_entry_is_saved() {
    let world = World::new();
    world.write("source/e/live/var/code", b"");
    Built::new(&world, SOURCE, "/data *.log").switch();
    shell(&world, "mkdir outside a/live/data; cd a/live; touch data/own data/both var/x.log");
    shell(&world, "cd source/e/live; rm -r var; ln -s ../../outside var");
    world.write("source/e/live/data/both", b"delivered");
    assert!(Built::new(&world, SOURCE, "*.log").switch().warning.unwrap().contains("stay behind"));
    assert_eq!(world.read("a/live/data/both"), b"delivered");
    shell(&world, "rm -r source/e/live/data; rmdir outside");
    assert!(Built::new(&world, SOURCE, "").switch().warning.unwrap().contains("is saved"));
    assert_eq!(world.names("a/live/data"), ["own"]);
    assert_eq!(saved(&world), ["data", "data/both", "var", "var/x.log"]);
}

#[test]
fn a_newly_excluded_file_also_stays_in_the_release_that_delivered_it() {
    let world = World::new();
    world.write("source/e/live/etc/settings", b"seed");
    let first = Built::new(&world, SOURCE, "").switch_and_identify();
    world.write("a/live/etc/own", b"");
    Built::new(&world, SOURCE, "/etc").switch();
    assert_eq!(world.names("a/live/etc"), ["own", "settings"]);
    assert!(begin_rollback(&world, SOURCE, first).is_complete());
}

/// Version 0.4.0 has left excluded entries in its kept trees.
#[test]
fn a_rollback_prefers_the_current_entries_to_those_in_the_kept_tree() {
    let world = World::new();
    let first = Built::new(&world, SOURCE, "/data").switch_and_identify();
    Built::new(&world, SOURCE, "/data").switch();
    for name in ["old", "both"] {
        world.write(&format!("a/.live.dwcp-{}/data/{name}", tag(&world)), b"stale");
    }
    world.write("a/live/data/both", b"current");
    begin_rollback(&world, SOURCE, first).finish().unwrap();
    assert!(release(&world, SOURCE).switch(SWITCH).unwrap().warning.is_some());
    assert_eq!([world.read("a/live/data/old"), world.read("a/live/data/both")], [&b"stale"[..], b"current"]);
}

#[test]
fn only_delivered_content_is_removed_with_an_old_tree() {
    for (damage, expected) in [
        (":", "added edited"),
        ("rm a/.live.dwcp-TAG.*", "added edited"),
        ("rm a/.live.dwcp-TAG.*; mv a/.live.dwcp-TAG a/.live.dwcp-TAG.discarded-1", "added edited"),
        ("cp -a a copy; rm -r a; mv copy a", "added edited"),
        ("rm -r records", "added edited file"),
    ] {
        let world = World::new();
        world.write("source/e/live/edited", b"one");
        Built::new(&world, SOURCE, "").switch();
        shell(&world, "cd a/live; touch added; printf two >edited");
        assert!(Built::new(&world, SOURCE, "").switch().warning.unwrap().contains("stay behind"));
        shell(&world, &damage.replace("TAG", &tag(&world)));
        assert!(Built::new(&world, SOURCE, "").switch().warning.unwrap().contains("is saved"), "{damage}");
        assert_eq!(saved(&world).join(" "), expected, "{damage}");
    }
}

#[test]
fn a_directory_that_precedes_the_first_release_is_saved() {
    let world = World::new();
    shell(&world, "mkdir -p a/live; touch a/live/receipts a/live/program");
    for _ in 0..3 {
        Built::new(&world, SOURCE, "/receipts").switch();
    }
    assert_eq!(world.names("a/live"), ["file", "receipts"]);
    assert_eq!(saved(&world), ["program"]);
}

#[test]
fn whatever_follows_a_crash_after_the_exchange_brings_the_entries_back() {
    let sequels: [fn(&Built<'_>); 3] = [
        |built| drop(built.switch()),
        |built| drop(built.sink()),
        |built| drop(Built::new(built.world, SOURCE, "")),
    ];
    for sequel in sequels {
        let world = World::new();
        Built::new(&world, SOURCE, "/receipts").switch();
        world.write("a/live/receipts/before", b"");
        let built = Built::new(&world, SOURCE, "/receipts");
        let crash = "touch records/TAG/carrying; cd a; new=.live.dwcp-TAG; touch $new.$(stat -c %i $new); \
            mv live old; mv $new live; mv old $new";
        shell(&world, &crash.replace("TAG", &tag(&world)));
        world.write("a/live/receipts/after", b"");
        sequel(&built);
        assert_eq!(world.names("a/live/receipts"), ["after", "before"]);
    }
}
