//! Answers a simulated core's queries about its pool. Each answer describes the disk at the end of the query.
use dwcp_abi::ipc::pool::Verified;
use dwcp_abi::wire::ErrorCode;
use dwcp_member::Input;
use dwcp_member::ports::{Query, Reply};
use dwcp_member::swarm::{OrderKey, Scan, Space, SwarmError, VerifyResult, VerifyStep};
use rand::RngExt as _;

use super::dataplane::{PoolDataplane, PoolEvent, Storage};
use super::parts::{index_of, no_copy, offer, read};
use super::pool::{PIECES, Pool, Source, directory};
use crate::fleet::World;

pub(super) fn begin(dataplane: &PoolDataplane, world: &mut World, index: usize, query: Query) {
    let reading_ms = match &query {
        Query::VerifyOwnCopy(step, _) => reading_ms(&dataplane.0.borrow().pools[index], step),
        _ => 0,
    };
    let dataplane = dataplane.clone();
    world
        .after(index, reading_ms + 2..reading_ms + 200, move |world| answer(&dataplane, world, index, query));
}

fn answer(dataplane: &PoolDataplane, world: &mut World, index: usize, query: Query) {
    let mut storage = dataplane.0.borrow_mut();
    let pool = &mut storage.pools[index];
    let mut is_durable = false;
    let completion = match query {
        Query::Scan(path, _, reply) => {
            let bytes = Source::at(&path).bytes;
            reply.with(Ok(Scan { bytes, files: 1, is_directory: true, coded_thousandths: 1000, stamp: 0 }))
        }
        Query::Space(_, reply) => {
            // The file system is larger than the pool, so only the core keeps the pool within its size.
            let total_bytes = 2 * pool.size_bytes;
            let free_bytes = total_bytes.saturating_sub(pool.used_bytes());
            reply.with(Ok(Space {
                free_bytes: if world.nodes[index].is_full { 0 } else { free_bytes },
                total_bytes,
            }))
        }
        Query::Locate(path, _, reply) => reply.with(Ok(directory(&path))),
        Query::ListCopies(_, reply) => reply.with(Ok(pool.list())),
        Query::VerifyOwnCopy(step, reply) => reply.with(verify(pool, &step, world.now_ms())),
        Query::MarkVerified(path, reply) => {
            is_durable = true;
            let mtime = pool.copies.get_mut(&directory(&path)).and_then(|copy| copy.verified_ms.as_mut());
            reply.with(mtime.map(|mtime| *mtime = world.nodes[index].unix_ms()).ok_or_else(no_copy))
        }
        Query::VerifyCopy(key, peer, pieces, reply) => {
            let sample = sample(world, pieces);
            match read_back(&storage, world, index, key, index_of(&peer), sample) {
                Some(result) => reply.with(result),
                None => return time_out(world, index, reply),
            }
        }
        Query::RemoveCopy(path, reply) => {
            let directory = directory(&path);
            remove_manifest(&mut storage, index, &directory);
            // A crash between the two steps leaves an incomplete copy.
            if !world.survives_durable_step(index) {
                return;
            }
            is_durable = true;
            storage.pools[index].copies.remove(&directory);
            reply.with(Ok(()))
        }
        _ => panic!("no scenario of placement makes this query"),
    };
    drop(storage);
    if !is_durable || world.survives_durable_step(index) {
        world.give(index, Input::Completed(completion));
    }
}

/// The number of pieces that one step of a verification reads, and the time that each takes.
struct Reading {
    pieces: u32,
    piece_ms: u64,
}

fn reading(pool: &Pool, step: &VerifyStep) -> Option<Reading> {
    let copy = pool.complete(&directory(&step.copy))?;
    let rate_bytes_per_s = step.bytes_per_s.unwrap_or(u64::MAX).min(DISK_BYTES_PER_S);
    let piece_ms = (copy.piece_bytes() * 1000).div_ceil(rate_bytes_per_s);
    let pieces =
        (step.duration.as_millis() as u64).div_ceil(piece_ms).min((PIECES - step.first_piece).into());
    Some(Reading { pieces: pieces as u32, piece_ms })
}

fn reading_ms(pool: &Pool, step: &VerifyStep) -> u64 {
    reading(pool, step).map_or(0, |reading| u64::from(reading.pieces) * reading.piece_ms)
}

/// A step without a duration checks only names and sizes, which the simulated damage leaves unchanged.
fn verify(pool: &mut Pool, step: &VerifyStep, now_ms: u64) -> Result<VerifyResult, SwarmError> {
    let count = reading(pool, step).ok_or_else(no_copy)?.pieces;
    let copy = pool.copies.get_mut(&directory(&step.copy)).ok_or_else(no_copy)?;
    let next_piece = step.first_piece + count;
    let has_damage = (step.first_piece..next_piece).any(|piece| copy.pieces & (1 << piece) == 0);
    if has_damage && !pool.is_byzantine {
        return Ok(VerifyResult::Damaged(copy.damage(now_ms)));
    }
    if count > 0 {
        copy.read_ms = Some(now_ms);
    }
    let bytes = u64::from(count) * copy.piece_bytes();
    Ok(VerifyResult::Intact(Verified { token: 0, next_piece, is_complete: next_piece == PIECES, bytes }))
}

/// One piece from each of `count` equal ranges, as the real dataplane chooses them.
fn sample(world: &mut World, count: u32) -> u32 {
    let bound = |range: u32| range * PIECES / count;
    (0..count).map(|range| 1 << world.random.random_range(bound(range)..bound(range + 1))).sum()
}

/// Returns `None` if no data arrives.
fn read_back(
    storage: &Storage,
    world: &mut World,
    index: usize,
    key: OrderKey,
    peer: usize,
    sample: u32,
) -> Option<Result<(), SwarmError>> {
    let offer = offer(world, index, peer, key)?;
    // A Byzantine holder gains time if it stalls instead of admitting that it lacks a piece.
    if storage.pools[peer].is_byzantine && world.random.random_bool(0.5) {
        return None;
    }
    let delivered = read(storage, world, peer, &offer, sample);
    let is_accusation = storage.pools[index].is_byzantine && world.random.random_bool(0.2);
    let corrupt = || SwarmError::new(ErrorCode::Integrity, "a piece is missing or damaged there");
    Some(if delivered == sample && !is_accusation { Ok(()) } else { Err(corrupt()) })
}

fn time_out(world: &mut World, index: usize, reply: Reply<Result<(), SwarmError>>) {
    let completion = reply.with(Err(SwarmError::new(ErrorCode::Timeout, "no data arrives")));
    world.after(index, READ_BACK_TIMEOUT_MS, move |world| world.give(index, Input::Completed(completion)));
}

fn remove_manifest(storage: &mut Storage, member: usize, directory: &str) {
    let pool = &mut storage.pools[member];
    let was_intact = pool.is_intact(directory);
    if let Some(copy) = pool.copies.get_mut(directory)
        && copy.verified_ms.take().is_some()
    {
        storage.events.push(PoolEvent::Removed { member, rule: copy.rule.clone(), was_intact });
    }
}

/// The largest data sets need two steps at this rate.
const DISK_BYTES_PER_S: u64 = 8_000_000_000;
/// A failed dial takes some seconds, and a stalled link a minute.
const READ_BACK_TIMEOUT_MS: std::ops::Range<u64> = 5000..60_000;
