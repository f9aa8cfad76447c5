//! A run refers to the file list of the previous one, and gives the right tree whatever has happened to that list.
use std::fs;
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::{Path, PathBuf};

use dwcp_abi::wire::{CHUNK_BYTES, FILE_LIST_HEAD_BYTES, PACK_DIGEST_BYTES, TreeOptions};
use dwcp_fstree::{Limits, Opening, Receiver, RunCache, ScatteredPack, TreeError};
use dwcp_outcome::{Cause, CauseKind};
use tempfile::TempDir;

use crate::support::{Random, Setup, handle, names, offering_scanner, receiver_with, seal, state};

const MIRROR: TreeOptions = TreeOptions::SKIP_UNCHANGED.with(TreeOptions::DELETE, true);

/// A source, its mirror, and the caches of both ends.
struct Job(TempDir);

/// What one run has cost.
#[derive(Debug, Default)]
struct Cost {
    attempts: u32,
    bytes: usize,
    /// How often the sender has waited for replies.
    waits: u32,
    objects: usize,
}

impl Job {
    fn new(files: usize) -> Self {
        let job = Self(TempDir::new().unwrap());
        for number in 0..files {
            let directory = job.path(&format!("source/{}", number / 50));
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join(number.to_string()), vec![1; 300 + number % 7]).unwrap();
        }
        symlink("0/0", job.path("source/link")).unwrap();
        job
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn receiver(&self) -> Receiver {
        let cache = RunCache::new(self.path("received"), &[]);
        receiver_with(
            self.path("mirror"),
            Setup::of(MIRROR).with(|resources| resources.file_lists = Some(cache)),
        )
        .unwrap()
    }

    fn run(&self) -> Cost {
        let mut cost = Cost::default();
        let before = if self.path("mirror").exists() { names(&self.path("mirror")) } else { Vec::new() };
        if let Err(error) = self.attempt(&mut cost) {
            assert_eq!(Cause::from(error).kind, CauseKind::StaleFileList);
            assert!(before.iter().all(|name| self.path("mirror").join(name).symlink_metadata().is_ok()));
            self.attempt(&mut cost).unwrap();
        }
        assert_eq!(state(&self.path("source")), state(&self.path("mirror")));
        cost
    }

    /// The packs of each round trip arrive in reverse order, and the first of them arrives twice.
    fn attempt(&self, cost: &mut Cost) -> Result<(), TreeError> {
        cost.attempts += 1;
        let mut scanner = offering_scanner(&self.path("source/"), MIRROR, Limits::default());
        scanner.use_file_lists(Some(RunCache::new(self.path("sent"), &[])), cost.attempts);
        let (mut receiver, mut number, mut is_scanned, mut is_done) = (self.receiver(), 0, false, false);
        while !is_done {
            let mut in_flight = Vec::new();
            while !is_done && (is_scanned || !scanner.must_wait()) {
                let bytes_max = CHUNK_BYTES as usize;
                let (mut pack, mut filled) = if is_scanned {
                    scanner.next_dir_metadata(bytes_max)
                } else {
                    scanner.next_pack(bytes_max)
                };
                scanner.refer_to_file_list(&mut pack, &mut filled);
                (is_done, is_scanned) = (is_scanned && filled.end, is_scanned || filled.end);
                if filled.entries > 0 {
                    cost.bytes += pack.length();
                    cost.objects += filled.objects.len();
                    in_flight.push((number, gathered(&pack), filled.objects));
                    number += 1;
                }
            }
            cost.waits += u32::from(!is_done);
            if is_done {
                scanner.save_file_list();
            }
            for (number, pack, objects) in in_flight.iter().rev().chain(in_flight.first()) {
                let unpacked = receiver.stage_numbered(*number, pack)?;
                assert_eq!(unpacked.failures, []);
                for opened in unpacked.opened {
                    let Opening::Write(partial) = opened.opening else { continue };
                    let found = objects.iter().find(|found| found.object == opened.object).unwrap();
                    let mut content = vec![0; found.size as usize];
                    found.content.read_buffered(&mut content, 0).unwrap();
                    handle(&partial).write_all_at(&content, 0).unwrap();
                    receiver.commit(opened.object)?;
                }
                scanner.on_offer_reply(unpacked.offered.offer_id, &unpacked.offered.missing);
            }
        }
        receiver.finish().map(drop)
    }

    /// The only file of one end's cache.
    fn cache(&self, end: &str) -> PathBuf {
        fs::read_dir(self.path(end)).unwrap().next().unwrap().unwrap().path()
    }
}

fn gathered(pack: &ScatteredPack) -> Vec<u8> {
    let mut bytes = vec![0; pack.length()];
    pack.gather(&mut bytes);
    bytes
}

/// Changes, adds or removes a file.
fn edit(tree: &Path, random: &mut Random) {
    let path = tree.join(format!("{}/{}", random.next() % 3, random.next() % 200));
    if random.next().is_multiple_of(3) && path.exists() {
        fs::remove_file(path).unwrap();
    } else {
        fs::write(path, vec![random.next() as u8; 1000 + random.next() % 100_000]).unwrap();
    }
}

#[test]
fn an_unchanged_tree_needs_a_few_bytes_and_no_reply() {
    let job = Job::new(5000);
    job.run();
    let cost = job.run();
    assert!((cost.attempts, cost.waits) == (1, 0) && cost.bytes < 2000, "{cost:?}");

    // A new file shifts all later entries.
    fs::write(job.path("source/0/new"), [2; 300]).unwrap();
    fs::remove_file(job.path("source/50/2500")).unwrap();
    let cost = job.run();
    assert!(cost.attempts == 1 && cost.bytes < 4000, "{cost:?}");
}

#[test]
fn a_change_at_the_destination_is_found_and_a_repeated_one_costs_no_further_attempt() {
    let job = Job::new(100);
    job.run();
    fs::write(job.path("mirror/extraneous"), "").unwrap();
    for (is_damaged, attempts, waits) in [(true, 2, 1), (true, 1, 1), (false, 1, 1), (false, 1, 0)] {
        if is_damaged {
            fs::write(job.path("mirror/1/70"), "other").unwrap();
        }
        let cost = job.run();
        assert_eq!((cost.attempts, cost.waits), (attempts, waits));
    }
}

#[test]
fn most_unchanged_large_files_are_only_offered() {
    let job = Job::new(1);
    for number in 0..400 {
        let file = fs::File::create(job.path(&format!("source/0/large-{number}"))).unwrap();
        file.write_all_at(&[1], 200_000).unwrap();
    }
    assert_eq!(job.run().objects, 400);
    let cost = job.run();
    // A sender keeps 128 objects open, and each further group would cost a round trip.
    assert!(cost.objects < 128, "{cost:?}");
}

#[test]
fn no_loss_or_damage_of_a_cache_changes_the_result() {
    let (job, mut random, mut retries) = (Job::new(150), Random(1), 0);
    job.run();
    let outdated = ["sent", "received"].map(|end| fs::read(job.cache(end)).unwrap());
    for _ in 0..60 {
        for tree in ["source", "mirror"] {
            (0..random.next() % 2).for_each(|_| edit(&job.path(tree), &mut random));
        }
        let end = random.next() % 2;
        let cache = job.cache(["sent", "received"][end]);
        let mut bytes = fs::read(&cache).unwrap();
        let place = random.next() % bytes.len();
        match random.next() % 5 {
            0 => fs::remove_dir_all(cache.parent().unwrap()).unwrap(),
            1 => fs::write(cache, &bytes[..place]).unwrap(),
            2 => fs::write(cache, &outdated[end]).unwrap(),
            3 => {
                bytes[place] ^= 1 << (random.next() % 8);
                fs::write(cache, bytes).unwrap();
            }
            _ => {}
        }
        retries += job.run().attempts - 1;
    }
    assert!((10..60).contains(&retries), "{retries}");
}

#[test]
fn altered_references_are_refused_or_restore_valid_entries() {
    let (job, mut random) = (Job::new(100), Random(2));
    job.run();
    fs::write(job.path("source/0/new"), [2; 300]).unwrap();
    let mut scanner = offering_scanner(&job.path("source/"), MIRROR, Limits::default());
    scanner.use_file_lists(Some(RunCache::new(job.path("sent"), &[])), 1);
    let (mut pack, mut filled) = scanner.next_pack(CHUNK_BYTES as usize);
    scanner.refer_to_file_list(&mut pack, &mut filled);
    let (valid, mut refused) = (gathered(&pack), 0);
    for _ in 0..300 {
        let mut pack = valid.clone();
        pack[PACK_DIGEST_BYTES + random.next() % (FILE_LIST_HEAD_BYTES + 24)] ^= 1 << (random.next() % 8);
        seal(&mut pack);
        refused += u32::from(job.receiver().stage(&pack).is_err());
    }
    assert!(refused > 150, "{refused}");
    job.run();
}
