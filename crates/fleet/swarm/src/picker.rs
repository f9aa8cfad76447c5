//! Chooses the piece to request on a link: the rarest one, or in the end game one that a slow link would deliver late.
use crate::bitmap::{Bitmap, pieces_of};
use crate::link::UpstreamLink;
use crate::random::Random;
use crate::{MILLISECOND, Time};

/// Picks a wanted piece of `links[index]` that the fewest other forwarders have, breaking ties at random. Only the
/// lowest candidates are compared, which bounds the work and the number of files that are written at once.
pub(crate) fn rarest(
    links: &mut [UpstreamLink],
    index: usize,
    wanted: &Bitmap,
    random: &mut Random,
) -> Option<u32> {
    let link = &mut links[index];
    let end = link.has.word_count().min(wanted.word_count());
    // The cursor keeps each pick from scanning the finished start of a large order again.
    while link.first_word < end && link.has.word(link.first_word) & wanted.word(link.first_word) == 0 {
        link.first_word += 1;
    }
    let link = &links[index];
    let (mut best_copies, mut ties, mut chosen, mut compared) = (usize::MAX, 0, None, 0);
    for word in link.first_word..end {
        let candidates = link.has.word(word) & wanted.word(word);
        if candidates == 0 {
            continue;
        }
        // The source has every piece, so only the copies of forwarders show how far a piece has spread.
        let others = links.iter().filter(|other| !other.is_source && other.member != link.member);
        let (copies, rarest) = fewest_copies(candidates, others.map(|other| other.has.word(word)));
        if copies < best_copies {
            (best_copies, ties) = (copies, 0);
        }
        if copies == best_copies {
            // Reservoir sampling gives every tied piece the same chance.
            ties += rarest.count_ones() as usize;
            chosen = pieces_of(word, rarest).nth(random.below(ties)).or(chosen);
        }
        compared += candidates.count_ones();
        if compared >= CANDIDATES_MAX {
            break;
        }
    }
    chosen
}

/// The lowest number of copies among `candidates`, and the candidates that have it.
fn fewest_copies(candidates: u64, holdings: impl Iterator<Item = u64>) -> (usize, u64) {
    // `more_than[n]` holds the pieces with more than n copies, so that 64 pieces are counted at once.
    let mut more_than = [0; COPIES_MAX];
    for held in holdings {
        let mut carried = held;
        for level in &mut more_than {
            (*level, carried) = (*level | carried, *level & held);
        }
    }
    let levels = more_than.iter().map(|level| candidates & !level).enumerate();
    levels.into_iter().find(|(_, rarest)| *rarest != 0).unwrap_or((COPIES_MAX, candidates))
}

/// A request that another link would serve much sooner.
pub(crate) struct LateRequest {
    pub(crate) link: usize,
    pub(crate) position: usize,
}

/// Finds the latest request of another link that `links[index]` would serve in less than half the time.
pub(crate) fn latest_request(links: &[UpstreamLink], index: usize, now: Time) -> Option<LateRequest> {
    // A reassignment discards what has arrived of the piece, and the waits are estimates, so the gain must be large.
    let (mut latest, mut found) = (2 * links[index].next_wait(now) + REASSIGN_MARGIN, None);
    for (link, other) in links.iter().enumerate().filter(|(link, _)| *link != index) {
        // A link serves its requests in order, so the last one that this link could serve waits longest.
        let Some(position) = other.pending.iter().rposition(|&piece| links[index].has.contains(piece)) else {
            continue;
        };
        let remaining = other.remaining(position, now);
        if remaining > latest {
            (latest, found) = (remaining, Some(LateRequest { link, position }));
        }
    }
    found
}

const CANDIDATES_MAX: u32 = 512;
/// Pieces with this many copies count as equally common.
const COPIES_MAX: usize = 6;
const REASSIGN_MARGIN: Time = 100 * MILLISECOND;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overdue_link_takes_no_piece_from_another_overdue_link() {
        let link = |member, pending: &[u32]| {
            let mut link = UpstreamLink::new(member, Some(0), 0);
            link.has.insert_range(0, 3);
            link.pending.extend(pending);
            link
        };
        let now = 3000 * MILLISECOND;
        assert!(latest_request(&[link(1, &[0]), link(2, &[1, 2])], 0, now).is_none());
        assert!(latest_request(&[link(1, &[]), link(2, &[1, 2])], 0, now).is_some());
    }

    #[test]
    fn the_piece_with_the_fewest_copies_is_picked() {
        let link = |member, pieces: &[u32]| {
            let mut link = UpstreamLink::new(member, Some(0), 0);
            pieces.iter().for_each(|&piece| _ = link.has.insert(piece));
            link
        };
        let mut links =
            [link(0, &[200]), link(1, &[1, 70, 200, 300]), link(2, &[1, 70, 200]), link(3, &[1, 70])];
        let mut wanted = Bitmap::default();
        wanted.insert_range(0, 300);
        assert_eq!(rarest(&mut links, 1, &wanted, &mut Random::new(1)), Some(200), "300 is not wanted");
        wanted.remove(200);
        let picks: Vec<_> =
            (0..20).map(|seed| rarest(&mut links, 1, &wanted, &mut Random::new(seed))).collect();
        assert!(picks.contains(&Some(1)) && picks.contains(&Some(70)), "ties are broken at random");
        assert_eq!(rarest(&mut links, 0, &wanted, &mut Random::new(1)), None);
    }
}
