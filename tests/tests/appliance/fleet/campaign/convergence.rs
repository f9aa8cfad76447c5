//! Releases and rollbacks under absences, failing hooks, local edits, and restored snapshots of sites and of the hub. Once the
//! faults stop, the disk of every site must have the desired release, unless the site is listed as edited or replaced. Each
//! round ends with one of the episodes in [`super::halts`].
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use dwcp_testkit::{Fleet, Node};

use super::plan::Random;
use crate::appliance::fleet::shops::{
    self, assert_code, build, destination, listed, live, release, replace, wait_until_current,
};

pub(super) struct Campaign {
    fleet: Fleet,
    desired: String,
    /// The releases that the hub knows to have arrived.
    delivered: Vec<String>,
    releases: u32,
    absent: BTreeSet<usize>,
    /// The sites whose current or kept releases may have edits.
    edited: BTreeSet<usize>,
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Release,
    BadRelease,
    Rollback,
    PowerOff,
    FailHook,
    Edit,
    Snapshot,
    RestoreDisk,
    RestoreData,
}

impl Campaign {
    pub(super) fn start() -> Self {
        let mut campaign = Self {
            fleet: shops::start(SHOPS),
            desired: String::new(),
            delivered: Vec::new(),
            releases: 0,
            absent: BTreeSet::new(),
            edited: BTreeSet::new(),
        };
        campaign.release();
        campaign.check();
        campaign.fleet.iter().for_each(snapshot);
        campaign
    }

    pub(super) fn run_round(&mut self, seed: u64) {
        use Event::*;
        let mut random = Random::new(seed);
        for _ in 0..EVENTS_PER_ROUND {
            let events = [
                Release,
                Release,
                BadRelease,
                Rollback,
                PowerOff,
                FailHook,
                Edit,
                Snapshot,
                RestoreDisk,
                RestoreData,
            ];
            let event = random.choose(&events);
            let site = 1 + random.below(SHOPS);
            println!("seed {seed}: {event:?} ({})", self.fleet[site].name);
            self.apply(event, site, &mut random);
        }
        self.check();
        self.releases += 1;
        self.desired = super::halts::run(&self.fleet, &self.desired, self.releases, &mut random);
        self.check();
        if seed % HUB_RESTORE_PERIOD == 2 {
            println!("seed {seed}: the hub returns to its snapshot");
            restore(&self.fleet[0], &["state"]);
            self.fleet[0].ok("cluster restore");
            self.check();
            self.release();
            self.delivered.clear();
            self.check();
            snapshot(&self.fleet[0]);
        }
    }

    fn apply(&mut self, event: Event, site: usize, random: &mut Random) {
        let hub = &self.fleet[0];
        let shop = &self.fleet[site];
        match event {
            Event::Release => self.release(),
            Event::BadRelease => {
                // A rollback returns to the stable release.
                hub.until("the release has arrived somewhere", || {
                    destination(hub)["desired"]["digest"].as_str().map(drop)
                });
                // It is still a candidate if every hook so far has failed.
                let promoted = hub.run("releases promote data/live");
                assert_eq!(destination(hub)["stable"]["name"], self.desired, "{promoted:?}");
                assert_code(&release(hub, "bad", "--steps 1,100 --auto-rollback"), 6);
                hub.until("it has rolled back", || {
                    (destination(hub)["desired"]["name"] == self.desired).then_some(())
                });
            }
            Event::Rollback => {
                self.desired =
                    self.delivered.iter().rev().nth(random.below(3)).unwrap_or(&self.delivered[0]).clone();
                hub.until("it has caught up", || destination(hub)["selector"].as_str().map(drop));
                hub.ok(&format!("releases rollback data/live {} --detach", self.desired));
            }
            // A bad release needs one site as its canary.
            Event::PowerOff if self.absent.len() + 1 == SHOPS => {}
            Event::PowerOff => {
                shop.kill();
                self.absent.insert(site);
            }
            Event::FailHook => fs::write(shop.home.join("fail"), "").unwrap(),
            Event::Edit => {
                fs::write(live(shop).join(random.choose(&["bin/app", "added"])), "edited").unwrap();
                self.edited.insert(site);
            }
            Event::Snapshot => snapshot(shop),
            Event::RestoreDisk => restore(shop, &["state", "data"]),
            Event::RestoreData => restore(shop, &["data"]),
        }
    }

    fn release(&mut self) {
        self.releases += 1;
        self.desired = format!("v{}", self.releases);
        assert_code(&release(&self.fleet[0], &self.desired, "--detach"), 0);
    }

    /// Stops the faults, judges the sites by their disks, and has the remaining ones repaired.
    fn check(&mut self) {
        let (hub, all) = self.fleet.split_first().unwrap();
        all.iter()
            .map(|shop| shop.home.join("fail"))
            .filter(|path| path.exists())
            .for_each(|path| fs::remove_file(path).unwrap());
        std::mem::take(&mut self.absent).into_iter().for_each(|site| self.fleet[site].restart());
        let has_release = |shop| {
            Command::new("diff")
                .arg("-rq")
                .args([build(hub, &self.desired), live(shop)])
                .output()
                .unwrap()
                .status
                .success()
        };
        for (site, shop) in (1..).zip(all) {
            let is_settled = || {
                let found = listed(hub, shop).filter(|found| found["reachable"] == true)?;
                // A part does not trust an export that was replaced while it ran, because that may be a mount point.
                if found["state"] == "blocked" && found["reason"].as_str()?.contains("another directory") {
                    return Some(());
                }
                let is_listed = found["reason"].as_str().is_some_and(|reason| reason.contains("local edits"));
                let has_ended = ["current", "hook_failed", "edited"].contains(&found["state"].as_str()?);
                (has_ended && (has_release(shop) || is_listed && self.edited.contains(&site))).then_some(())
            };
            shop.try_until("it has the release, or is listed as edited", is_settled)
                .unwrap_or_else(|error| panic!("{error:#}\n{}", destination(hub)));
        }
        hub.ok("releases repair data/live");
        wait_until_current(hub, all, &self.desired);
        assert!(all.iter().all(has_release));
        self.delivered.push(self.desired.clone());
    }
}

fn snapshot(node: &Node) {
    node.kill();
    for directory in ["state", "data"].map(|name| node.home.join(name)).iter().filter(|path| path.exists()) {
        replace(directory, &directory.with_extension("snapshot"));
    }
    node.restart();
}

fn restore(node: &Node, directories: &[&str]) {
    node.kill();
    for directory in directories.iter().map(|name| node.home.join(name)) {
        replace(&directory.with_extension("snapshot"), &directory);
    }
    node.restart();
}

const SHOPS: usize = 3;
const EVENTS_PER_ROUND: usize = 5;
const HUB_RESTORE_PERIOD: u64 = 6;
