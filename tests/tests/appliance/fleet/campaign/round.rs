//! Performs one round: stores a data set, submits orders around an outage, and then waits until the cluster has settled.
//!
//! The daemons' answers only say what was acknowledged and when to look. The oracle decides whether it is right.
mod release;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use dwcp_testkit::{Node, Running, Wait};

use super::oracle::{Accepted, INBOX, Oracle};
use super::plan::{Damage, DamageKind, Offset, Order, Outage, OutageDuration, RoundPlan, Store};
use super::sites::{OUTBOX, SITES, Sites};

pub(super) fn run(plan: &RoundPlan, sites: &Sites, oracle: &mut Oracle) {
    let mut round =
        Round { plan, sites, oracle, victim: 0, start: Instant::now(), accepted: BTreeMap::new() };
    round.store_and_choose_victim();

    let (early_orders, late_orders) = plan.orders.split_at(plan.orders_before_outage);
    for order in early_orders {
        round.finish_submission(order, round.spawn_order(order));
    }
    let release = sites.has_standing_orders.then(|| release::submit(&mut round));
    let late_store = plan.interrupted_store.as_ref().map(|store| (store, spawn_store(round.site(2), store)));
    let rebalance = plan.rebalances.then(|| round.site(3).spawn("rebalance --strategy=least-loaded"));
    round.log(&format!("{:?} starts at {}", plan.outage, round.site(0).name));
    sites.start_outage(plan.outage, round.victim);
    let outage_start = Instant::now();
    let is_damaged = plan.damage.is_some_and(|damage| round.damage(damage));
    if release.is_some() {
        release::change_source(&mut round);
    }
    // A submission waits a few seconds for a receiver that is down, so these run concurrently.
    let mut pending: Vec<_> = late_orders.iter().map(|order| (order, round.spawn_order(order))).collect();
    // Without a quorum, the commands cannot succeed before the outage ends.
    if plan.outage != Outage::Split {
        pending.drain(..).for_each(|(order, command)| round.finish_submission(order, command));
    }
    round.wait_during_outage(outage_start);
    sites.end_outage(plan.outage, round.victim);
    round.log("the outage is over");

    pending.into_iter().for_each(|(order, command)| round.finish_submission(order, command));
    round.check_orders();
    if let Some(id) = release {
        release::finish(&mut round, id);
    }
    // An interrupted store may fail. Only its success is a promise.
    if let Some((store, command)) = late_store {
        let finished = command.wait();
        round.log(&format!("the store of {} exits with {}", store.name, finished.code));
        if finished.code == 0 {
            round.oracle.handle_stored(store);
        }
    }
    // The moves continue without the command.
    drop(rebalance);
    if is_damaged {
        round.verify();
    }
    round.check_data_sets();
    round.remove_old_data_sets();
}

struct Round<'a> {
    plan: &'a RoundPlan,
    sites: &'a Sites,
    oracle: &'a mut Oracle,
    victim: usize,
    start: Instant,
    accepted: BTreeMap<u64, Accepted>,
}

impl<'a> Round<'a> {
    fn store_and_choose_victim(&mut self) {
        let store = &self.plan.store;
        let author = &self.sites[self.plan.store_author];
        self.wait_until("the author knows every pool", |_| {
            let pools = author.get("/api/v1/dwcp/pools")?;
            let accepting = pools["pools"].as_array()?.iter().filter(|pool| pool["state"] == "accepting");
            (accepting.count() == SITES).then_some(())
        });
        let finished = spawn_store(author, store).wait();
        if finished.code != 0 {
            self.fail(&format!("a store failed although no site has an outage: {finished:?}"));
        }
        self.oracle.handle_stored(store);
        self.check_copies();
        let copies = self.oracle.copies(&store.name);
        self.victim = copies[self.plan.victim_choice % copies.len()].site;
        self.log(&format!("{} is stored", store.name));
    }

    /// Waits for `command`, and repeats it until it succeeds, as a script would: the outage may have cost the leader or
    /// the quorum. The idempotency key makes all attempts one order.
    fn finish_submission(&mut self, order: &Order, command: Running) {
        let mut first_attempt = Some(command);
        let id = self.wait_until(&format!("{} is accepted", order.name), |round| {
            let finished = first_attempt.take().unwrap_or_else(|| round.spawn_order(order)).wait();
            if finished.code != 0 {
                round.log(&format!("{} is not accepted: {}", order.name, finished.stderr.trim()));
                return None;
            }
            Some(finished.stdout.trim().parse().unwrap())
        });
        self.log(&format!("{} is order {id}", order.name));
        let receivers = order.receivers.iter().map(|&offset| self.index(offset)).collect();
        let Order { destination, deletes, .. } = *order;
        self.accepted.insert(id, Accepted { receivers, destination, deletes, tree: order.tree() });
    }

    fn spawn_order(&self, order: &Order) -> Running {
        let Order { name, destination, .. } = order;
        let source = self.site(order.source);
        let directory = source.home.join(OUTBOX).join(name);
        // An earlier attempt's order may already be reading the files.
        if !directory.exists() {
            order.tree().write(&directory);
        }
        let receivers: Vec<&str> = order.receivers.iter().map(|&offset| self.site(offset).name).collect();
        self.site(order.author).spawn(&format!(
            "replicate {}:{OUTBOX}/{name}/ --to {} --into {INBOX}/{destination}/ {} --idempotency-key {name} --detach",
            source.name,
            receivers.join(","),
            if order.deletes { "--delete" } else { "" },
        ))
    }

    /// Damages the victim's copy, and returns whether it did.
    fn damage(&mut self, damage: Damage) -> bool {
        let store = &self.plan.store;
        let copies = self.oracle.copies(&store.name);
        // With a surplus copy, a holder may already have verified this copy and be about to delete its own. No protocol
        // can survive damage at that moment. With a missing copy, this one could be the last.
        let is_settled = copies.len() == store.copies && copies.iter().all(|copy| copy.is_intact);
        let Some(copy) = copies.iter().find(|copy| is_settled && copy.site == self.victim) else {
            return false;
        };
        let path = copy.root.join(Store::file_name(damage.file));
        let file = File::options().read(true).write(true).open(&path).unwrap();
        match damage.kind {
            DamageKind::Delete => fs::remove_file(&path).unwrap(),
            DamageKind::Truncate => file.set_len(100).unwrap(),
            DamageKind::FlipByte => {
                let modified = file.metadata().unwrap().modified().unwrap();
                let mut byte = [0];
                file.read_exact_at(&mut byte, 100).unwrap();
                file.write_all_at(&[!byte[0]], 100).unwrap();
                file.set_modified(modified).unwrap();
            }
        }
        self.oracle.handle_damaged(&store.name);
        self.log(&format!("{:?}: {}", damage.kind, path.display()));
        true
    }

    fn wait_during_outage(&mut self, start: Instant) {
        self.wait_until("the outage ends", |round| {
            let is_over = match round.plan.duration {
                OutageDuration::Milliseconds(duration) => start.elapsed() >= Duration::from_millis(duration),
                // A repair can be postponed for a minute, if its first target was the victim of an earlier round.
                OutageDuration::UntilReplaced => {
                    round.is_replaced() || start.elapsed() >= REPLACEMENT_WAIT_MAX
                }
            };
            is_over.then_some(())
        });
    }

    fn is_replaced(&self) -> bool {
        let copies = self.oracle.copies(&self.plan.store.name);
        copies.iter().filter(|copy| copy.is_intact && copy.site != self.victim).count()
            >= self.plan.store.copies
    }

    fn check_orders(&mut self) {
        // The first three sites vote. The others know only the orders that concern them.
        let observer = &self.sites[(self.victim + 1) % 3];
        let ids: Vec<u64> = self.accepted.keys().copied().collect();
        for id in ids {
            self.wait_until(&format!("order {id} ends"), |_| {
                observer
                    .get(&format!("/api/v1/dwcp/orders/{id}"))
                    .filter(|order| order["ended_at"].is_string())
            });
        }
        self.oracle.handle_orders(&self.accepted);
        self.oracle.check_receivers().unwrap_or_else(|violation| self.fail(&violation));
        self.log("the receivers have their trees");
    }

    /// The scrub would find the damage only after days, so the operator asks for a check.
    fn verify(&mut self) {
        let store = &self.plan.store;
        // If the copy was replaced meanwhile, the holders must choose the right one to delete without that help.
        let start = Instant::now();
        self.wait_until("a surplus copy is deleted", |round| {
            let has_surplus = round.oracle.copies(&store.name).len() > store.copies;
            (!has_surplus || start.elapsed() >= REPLACEMENT_WAIT_MAX).then_some(())
        });
        let finished = self.sites[self.plan.store_author].run(&format!("datasets verify {}", store.name));
        self.log(&format!("`datasets verify` exits with {}", finished.code));
    }

    fn check_data_sets(&mut self) {
        let name = &self.plan.store.name;
        // A node cannot fetch from its own pool, so the reader must not be a holder.
        let holders: Vec<usize> = self.oracle.copies(name).iter().map(|copy| copy.site).collect();
        let offsets = self.plan.reader..self.plan.reader + SITES;
        let reader = offsets.clone().find(|&offset| !holders.contains(&self.index(offset)));
        let reader = self.site(reader.unwrap_or(offsets.start));
        // The reader may still take a holder that has just returned for unreachable.
        self.wait_until(&format!("{} fetches {name}", reader.name), |round| {
            let finished = reader.run(&format!("fetch @{name} fetched/"));
            if finished.code != 0 {
                round.log(&format!("the fetch fails: {}", finished.stderr.trim()));
            }
            // A move can make the reader the only holder, and then the oracle has just read the data set there.
            let is_local =
                || round.oracle.copies(name).iter().all(|copy| round.sites[copy.site].name == reader.name);
            if finished.code != 0 {
                return is_local().then_some(());
            }
            let fetched = reader.home.join("fetched").join(name);
            round.oracle.check_fetched(name, &fetched).unwrap_or_else(|violation| round.fail(&violation));
            fs::remove_dir_all(fetched).unwrap();
            Some(())
        });
        self.log("the data set is fetched");
        self.wait_until("every data set has its intact copies", |round| {
            round.check_copies().is_empty().then_some(())
        });
    }

    /// Keeps the pools from filling up, and the oracle's scans short.
    fn remove_old_data_sets(&mut self) {
        while let Some(name) = self.oracle.forget_oldest(DATA_SETS_KEPT) {
            // The founder stores the owner key.
            self.sites[0].ok(&format!("datasets remove {name}"));
        }
    }

    /// Polls until `poll` returns a value, and has the oracle check the copies and the releases meanwhile.
    fn wait_until<T>(&mut self, what: &str, mut poll: impl FnMut(&mut Self) -> Option<T>) -> T {
        let result = Wait::up_to(SETTLE_TIMEOUT).every(POLL_INTERVAL).try_until(what, || {
            poll(self).ok_or_else(|| {
                let mut degraded = self.check_copies();
                degraded.extend(self.check_releases());
                format!("{degraded:?}")
            })
        });
        result.unwrap_or_else(|error| self.fail(&error.to_string()))
    }

    /// Returns the data sets that lack an intact copy.
    fn check_copies(&mut self) -> Vec<String> {
        self.oracle.check_copies().unwrap_or_else(|violation| self.fail(&violation))
    }

    /// Returns the sites that do not have their release yet.
    fn check_releases(&mut self) -> Vec<String> {
        self.oracle.releases.check().unwrap_or_else(|violation| self.fail(&violation))
    }

    fn fail(&self, violation: &str) -> ! {
        let observer = self.site(1);
        let mut commands =
            vec!["fleet".to_owned(), "orders".to_owned(), format!("datasets show {}", self.plan.store.name)];
        commands.extend(self.accepted.keys().map(|id| format!("orders show {id}")));

        for command in commands {
            println!("{}$ dwcp {command}\n{}", observer.name, observer.run(&command).stdout);
        }
        panic!("seed {}: {violation}", self.plan.seed);
    }

    fn log(&self, event: &str) {
        println!("{:6.1} s  {event}", self.start.elapsed().as_secs_f64());
    }

    fn site(&self, offset: Offset) -> &'a Node {
        &self.sites[self.index(offset)]
    }

    fn index(&self, offset: Offset) -> usize {
        (self.victim + offset) % SITES
    }
}

fn spawn_store(author: &Node, store: &Store) -> Running {
    let Store { name, copies, .. } = store;
    store.tree().write(&author.home.join(name));
    let lifetime = if store.has_lifetime { "--lifetime 1d" } else { "" };
    author
        .spawn(&format!("store {name} --name {name} --copies {copies} --where all --readers all {lifetime}"))
}

/// A holder avoids a target that has failed for a minute, and a stalled copy counts as present for another.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);
const REPLACEMENT_WAIT_MAX: Duration = Duration::from_secs(15);
/// Each poll reads every copy.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const DATA_SETS_KEPT: usize = 3;
