//! Verifies the copies in this node's pool: in full on request, by names and sizes each day, and in full at a limited
//! rate once in each `fleet.scrub_interval`. The three loops are separate, so that a long scrub delays no request.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_orchestration::placement::Verification;
use dwcp_outcome::CauseKind;

use crate::fleet::state::pools::Listing;
use crate::fleet::{Fleet, placement};
use crate::ports::LocalMember;
use crate::ports::Work;
use crate::swarm::{VerifyResult, VerifyStep};

pub(super) async fn run(fleet: &Fleet, local: &LocalMember) {
    tokio::join!(answer_requests(fleet, local), check_entries(fleet), scrub(fleet, local));
}

/// How much of a copy is read, and how fast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// Names, types, sizes and link targets.
    Entries,
    /// Everything, at `fleet.scrub_rate`.
    Scrub,
    /// Everything, as fast as the disk allows.
    Full,
}

async fn answer_requests(fleet: &Fleet, local: &LocalMember) {
    let mut changes = fleet.pools.verifier_changed.watch();
    let now_ms = || fleet.now().uptime.as_millis() as u64;
    loop {
        let next = fleet.pools.state_mut().verifier.poll_start(fleet.now().monotonic_ns);
        let Some(id) = next else {
            let _has_changed = fleet.runtime.timeout(EXPIRY_TICK, changes.changed()).await;
            fleet.pools.state_mut().verifier.handle_tick(now_ms());
            continue;
        };
        let report = |progress: &Verification| {
            fleet.pools.state_mut().verifier.handle_progress(&id, progress, now_ms())
        };
        let expected =
            placement::view(fleet, local).catalog.sets.get(&id).and_then(|set| set.manifest.clone());
        let stored = listing(fleet).copies.get(&id).and_then(|copy| copy.manifest.clone());
        let result = if stored == expected {
            verify(fleet, &id, Depth::Full, |bytes| report(&Verification::Running(bytes))).await
        } else {
            Verification::Failed("the pool has no complete copy with the data set's manifest".to_owned())
        };
        report(&result);
        fleet.pools.verifier_changed.notify();
    }
}

/// The first check follows the start, because a crash and a file system check are a common cause of lost files.
async fn check_entries(fleet: &Fleet) {
    let mut schedule = Schedule::default();
    loop {
        fleet.runtime.tick(TICK).await;
        let listing = listing(fleet);
        for id in schedule.ready(fleet, &listing, DAY) {
            let result = verify(fleet, id, Depth::Entries, |_| ()).await;
            schedule.note(fleet, id, &result);
        }
    }
}

async fn scrub(fleet: &Fleet, local: &LocalMember) {
    let mut schedule = Schedule::default();
    loop {
        let interval = fleet.host.mesh().config.fleet.scrub_interval;
        let listing = listing(fleet);
        let view = placement::view(fleet, local);
        let name = fleet.orders.book().name.clone();
        let unix_ms = fleet.now().unix_ms;
        let is_due = |id: &&str| {
            // A time in the future comes from a wrong clock, and must not suspend the scrub.
            let age_ms = listing.copies[*id].verified_ms.abs_diff(unix_ms);
            // An operator may have restored the files, or the storage may have recovered.
            let is_damaged = view.catalog.sets.get(*id).is_some_and(|set| set.is_damaged_at(&name));
            !interval.is_zero() && (is_damaged || u128::from(age_ms) >= interval.as_millis())
        };
        let due = schedule.ready(fleet, &listing, interval.min(DAY)).into_iter().filter(is_due);
        match due.min_by_key(|id| listing.copies[*id].verified_ms) {
            Some(id) => {
                let result = verify(fleet, id, Depth::Scrub, |_| ()).await;
                schedule.note(fleet, id, &result);
            }
            None => fleet.runtime.tick(TICK).await,
        }
    }
}

/// The last check of each copy.
#[derive(Default)]
struct Schedule(BTreeMap<String, Attempt>);

struct Attempt {
    ended_at: Instant,
    has_failed: bool,
}

impl Schedule {
    /// The complete copies that have not been checked within `interval`. A check without a result is retried sooner.
    fn ready<'a>(&mut self, fleet: &Fleet, listing: &'a Listing, interval: Duration) -> Vec<&'a str> {
        self.0.retain(|id, attempt| {
            let pause = if attempt.has_failed { interval.min(RETRY) } else { interval };
            fleet.elapsed(attempt.ended_at) < pause && listing.copies.contains_key(id)
        });
        let complete = listing.copies.iter().filter(|entry| entry.1.manifest.is_some());
        complete.map(|entry| entry.0.as_str()).filter(|id| !self.0.contains_key(*id)).collect()
    }

    fn note(&mut self, fleet: &Fleet, id: &str, result: &Verification) {
        let has_failed = matches!(result, Verification::Failed(_));
        self.0.insert(id.to_owned(), Attempt { ended_at: fleet.now().instant, has_failed });
    }
}

/// Verifies one copy, and notes its damage or the time of its verification. `on_progress` gets the bytes read so far.
async fn verify(fleet: &Fleet, id: &str, depth: Depth, on_progress: impl Fn(u64)) -> Verification {
    let Some(mut step) = first_step(fleet, id, depth) else {
        return Verification::Failed("the pool has no complete copy".to_owned());
    };
    let started_ns = fleet.now().monotonic_ns;
    let mut bytes = 0;
    loop {
        // The setting is read for each step, so that a change applies to a running scrub.
        step.bytes_per_s =
            (depth == Depth::Scrub).then(|| fleet.host.mesh().config.fleet.scrub_rate.bits_per_s / 8);
        let verified = match fleet.swarms.verify_own_copy(&step).await {
            Ok(VerifyResult::Intact(verified)) => verified,
            Ok(VerifyResult::Damaged(found)) => {
                placement::note_damage(fleet, id, found.clone());
                return Verification::Damaged(found.damage.text);
            }
            Err(error) => {
                tracing::warn!(component = "itp", id, %error, "cannot verify a copy");
                // The other errors follow from a deletion of the copy or a restart of the dataplane.
                if let kind @ (CauseKind::Io | CauseKind::Forbidden) = error.code.into() {
                    fleet.outbox.fail(Work::DataSet.trouble(kind, format!("cannot verify a copy: {error}")));
                }
                // The copy may be gone, which only a listing can show.
                fleet.pools.wake.notify();
                return Verification::Failed(error.text);
            }
        };
        if depth == Depth::Entries {
            return Verification::Intact;
        }
        if verified.is_complete {
            return conclude(fleet, id, &step, started_ns).await;
        }
        step.first_piece = verified.next_piece;
        bytes += verified.bytes;
        on_progress(bytes);
    }
}

fn first_step(fleet: &Fleet, id: &str, depth: Depth) -> Option<VerifyStep> {
    let listing = listing(fleet);
    let copy = listing.copies.get(id)?;
    let mesh = fleet.host.mesh();
    Some(VerifyStep {
        copy: placement::copy_path(&placement::own_pool(&mesh)?.path, &copy.rule),
        rule: copy.rule.to_bytes(),
        root: blake3::Hash::from_hex(copy.manifest.as_ref()?).ok()?.into(),
        first_piece: 0,
        duration: if depth == Depth::Entries { Duration::ZERO } else { STEP },
        bytes_per_s: None,
    })
}

/// Ends a verification that has read every piece.
async fn conclude(fleet: &Fleet, id: &str, step: &VerifyStep, started_ns: u64) -> Verification {
    placement::note_damage_of_parts(fleet);
    // A piece may have been damaged after this verification had read it.
    if let Some(found) = fleet.pools.state().damage.get(id).filter(|found| found.found_ns >= started_ns) {
        return Verification::Damaged(found.damage.text.clone());
    }
    if let Err(error) = fleet.swarms.mark_verified(&step.copy).await {
        tracing::warn!(component = "itp", id, %error, "cannot record the verification of a copy");
    }
    fleet.pools.wake.notify();
    Verification::Intact
}

fn listing(fleet: &Fleet) -> Arc<Listing> {
    fleet.pools.state().listing.clone().unwrap_or_default()
}

const TICK: Duration = Duration::from_secs(1);
/// The interval at which old results are dropped.
const EXPIRY_TICK: Duration = Duration::from_secs(10);
/// The dataplane verifies the whole manifest for each step, so steps should not be much shorter.
const STEP: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);
