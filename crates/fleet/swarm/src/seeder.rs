//! The source's policy. It hands out each piece once before it announces any, and prefers the receivers that pass
//! pieces on quickly. This is BitTorrent's super-seeding (BEP 16), except that the source never leaves its uplink idle.
mod throttle;

use std::collections::{BTreeMap, VecDeque};

use crate::bitmap::{Bitmap, bit, pieces_of, words_of};
use crate::upload::{Upload, notify_have};
use crate::{Input, Item, Local, MILLISECOND, Member, Notice, Output, PIPELINE_MAX, Request, Time};
use throttle::Throttle;

#[derive(Debug, Default)]
pub(crate) struct Seeder {
    receivers: BTreeMap<Member, Downstream>,
    /// Pieces that no forwarding receiver has or is being sent.
    fresh: Bitmap,
    /// No fresh piece is below this one.
    first_fresh: u32,
    /// Pieces that a forwarding receiver has.
    confirmed: Bitmap,
    has_manifest_left: bool,
    /// Whether a receiver has reported that it has every piece.
    pub(crate) has_delivered: bool,
    /// Pieces that only the receiver to which they were sent is known to have.
    unspread: BTreeMap<u32, Handout>,
    /// The pieces that were handed out within [`GRACE_PERIOD`], oldest first.
    recent: VecDeque<(Time, u32)>,
    /// Every piece has been handed out, and receivers now choose their pieces.
    is_exhausted: bool,
    throttle: Throttle,
}

#[derive(Debug)]
struct Handout {
    to: Member,
    at: Time,
}

/// A receiver that pulls from the source.
#[derive(Debug, Default)]
struct Downstream {
    forwards: bool,
    /// Unanswered requests for a fresh piece.
    requests: u32,
    /// The EWMA of the time until another receiver has a piece that was handed to this one.
    spread_time: Time,
    /// Much slower than others to pass pieces on.
    is_lagging: bool,
    is_complete: bool,
    /// For a receiver that does not forward: the pieces that it has, and the first one that it has not been offered.
    has: Bitmap,
    next_piece: u32,
    /// Whether such a receiver has been told of all pieces.
    is_announced: bool,
}

impl Seeder {
    pub(crate) fn handle(&mut self, local: &mut Local, upload: &mut Upload, input: &Input) {
        match *input {
            Input::Tick => self.handle_tick(local, upload),
            Input::Stored { first, count } => {
                for (word, bits) in words_of(first, first.saturating_add(count)) {
                    self.fresh.insert_bits(word, bits & !self.confirmed.word(word));
                }
                self.first_fresh = self.first_fresh.min(first);
            }
            Input::Joined { from, forwards } => {
                // The member may have restarted, so its old state is dropped. It reports its pieces again.
                self.remove_receiver(from);
                self.receivers.insert(from, Downstream { forwards, ..Downstream::default() });
            }
            Input::Left { from } => self.remove_receiver(from),
            Input::Request { from, request } => self.handle_request(local, from, request),
            _ => {}
        }
        self.hand_out(local, upload);
    }

    pub(crate) fn pieces_confirmed(&self) -> u32 {
        self.confirmed.count()
    }

    pub(crate) fn has_waiting_receiver(&self) -> bool {
        let is_throttled = |receiver: &Downstream| receiver.is_lagging && self.throttle.is_active();
        self.receivers.values().any(|receiver| receiver.requests > 0 && !is_throttled(receiver))
    }

    pub(crate) fn can_leave(&self, local: &Local) -> bool {
        let is_confirmed = |(word, mask)| self.confirmed.word(word) & mask == mask;
        local.is_complete() && self.has_manifest_left && words_of(0, local.pieces).all(is_confirmed)
    }

    fn handle_request(&mut self, local: &mut Local, from: Member, request: Request) {
        let Some(receiver) = self.receivers.get_mut(&from) else { return };
        match request {
            Request::Fresh if receiver.requests < PIPELINE_MAX => receiver.requests += 1,
            // No correct receiver has more requests outstanding.
            Request::Fresh => local.outputs.push_back(Output::Evict { from }),
            Request::Ready { is_complete, .. } => self.has_manifest_left |= is_complete && receiver.forwards,
            Request::Complete => (receiver.is_complete, self.has_delivered) = (true, true),
            // A restarted source may know fewer pieces than its receivers, so it accepts any piece number.
            Request::Have { word, bits } => self.handle_have(local.now, from, word, bits),
            Request::Segment(_) | Request::Piece(_) | Request::Cancel(_) => {}
        }
    }

    fn handle_have(&mut self, now: Time, from: Member, word: u32, bits: u64) {
        let Some(receiver) = self.receivers.get_mut(&from) else { return };
        if !receiver.forwards {
            // This receiver spreads nothing, so its pieces stay fresh. Those that are still fresh can only have come
            // from the source, and count towards its delivery rate.
            self.throttle.count_delivered((bits & self.fresh.word(word)).count_ones());
            return receiver.has.insert_bits(word, bits);
        }
        self.fresh.remove_bits(word, bits);
        self.confirmed.insert_bits(word, bits);
        for piece in pieces_of(word, bits) {
            match self.unspread.get(&piece) {
                None => {}
                Some(handout) if handout.to == from => self.throttle.count_delivered(1),
                Some(handout) => {
                    // A second receiver has the piece, which shows how fast the first one passes pieces on.
                    if let Some(first) = self.receivers.get_mut(&handout.to) {
                        first.spread_time = (3 * first.spread_time + (now - handout.at)) / 4;
                    }
                    self.unspread.remove(&piece);
                }
            }
        }
    }

    /// Removes a receiver. If no other receiver has a piece that it was handed, that piece becomes fresh again. This
    /// does not apply to a complete receiver, which closes its link to the source but keeps serving.
    fn remove_receiver(&mut self, member: Member) {
        let Some(receiver) = self.receivers.remove(&member) else { return };
        self.unspread.retain(|&piece, handout| {
            if handout.to == member && !receiver.is_complete {
                self.confirmed.remove(piece);
                self.fresh.insert(piece);
                self.first_fresh = self.first_fresh.min(piece);
            }
            handout.to != member
        });
    }

    fn hand_out(&mut self, local: &mut Local, upload: &mut Upload) {
        let waiting = self.receivers.iter().filter(|(_, receiver)| receiver.requests > 0);
        for to in waiting.map(|(&to, _)| to).collect::<Vec<_>>() {
            while self.hand_out_one(local, to, upload.ready(to)) {}
        }
        if !self.is_exhausted && local.is_complete() && self.fresh.count() == 0 {
            self.is_exhausted = true;
            // Recent pieces are announced after their grace period, or all receivers would request them from the
            // source.
            let mut ripe = local.held.clone();
            self.recent.iter().for_each(|&(_, piece)| ripe.remove(piece));
            (0..ripe.word_count()).for_each(|word| upload.announce(local, word, ripe.word(word)));
            // The waiting receivers must learn that no fresh piece will come, so that they choose their own.
            self.hand_out(local, upload);
        }
    }

    /// Answers one of a receiver's requests for a fresh piece. Returns false if it has none, or if it must wait.
    fn hand_out_one(&mut self, local: &mut Local, to: Member, ready: u32) -> bool {
        let Some(receiver) = self.receivers.get_mut(&to).filter(|receiver| receiver.requests > 0) else {
            return false;
        };
        if self.is_exhausted {
            receiver.requests -= 1;
            local.notify(to, Notice::NoFresh);
            return true;
        }
        // A piece that only a slow forwarder has would delay all other receivers.
        if receiver.is_lagging && self.throttle.is_active() {
            return false;
        }
        let start = self.first_fresh.max(receiver.next_piece);
        let Some(piece) = self.fresh.first_from(start, &receiver.has) else {
            // The request waits, because more pieces may become fresh or the receiver still lacks segments.
            if receiver.forwards || !local.is_complete() || ready < local.pieces {
                return false;
            }
            // This receiver has been sent every fresh piece. It may now choose among the others.
            (0..std::mem::take(&mut receiver.requests)).for_each(|_| local.notify(to, Notice::NoFresh));
            if !std::mem::replace(&mut receiver.is_announced, true) {
                words_of(0, local.pieces)
                    .for_each(|(word, mask)| notify_have(local, to, word, local.held.word(word) & mask));
            }
            return false;
        };
        // The receiver could not verify the piece yet, because it lacks its manifest segment.
        if piece >= ready {
            return false;
        }
        receiver.requests -= 1;
        local.outputs.push_back(Output::Upload { to, item: Item::Fresh(piece) });
        if !receiver.forwards {
            // The piece stays fresh, because a forwarder still has to get it.
            receiver.next_piece = piece + 1;
            return true;
        }
        self.fresh.remove(piece);
        self.first_fresh = piece;
        self.recent.push_back((local.now, piece));
        self.unspread.insert(piece, Handout { to, at: local.now });
        if self.unspread.len() > UNSPREAD_MAX {
            self.unspread.pop_first();
        }
        true
    }

    fn handle_tick(&mut self, local: &mut Local, upload: &mut Upload) {
        while let Some(&(_, piece)) = self.recent.front().filter(|(at, _)| local.now >= at + GRACE_PERIOD) {
            self.recent.pop_front();
            if self.is_exhausted {
                upload.announce(local, piece / 64, bit(piece));
            }
        }
        if !self.is_exhausted {
            self.classify(local.now);
            self.throttle.handle_tick(local.now, self.receivers.values().any(|receiver| receiver.is_lagging));
        }
    }

    /// Marks the receivers that take much longer to pass a piece on than the lower quartile does.
    fn classify(&mut self, now: Time) {
        let mut lags: BTreeMap<Member, Time> = BTreeMap::new();
        for (&member, receiver) in self.receivers.iter_mut().filter(|(_, receiver)| receiver.forwards) {
            // The decay gives a throttled receiver another chance.
            receiver.spread_time -= receiver.spread_time / 128;
            lags.insert(member, receiver.spread_time);
        }
        // A receiver that passes nothing on never updates its average, so the age of its pieces counts too.
        for handout in self.unspread.values() {
            lags.entry(handout.to).and_modify(|lag| *lag = (*lag).max(now - handout.at));
        }
        let mut sorted: Vec<Time> = lags.values().copied().collect();
        sorted.sort_unstable();
        let limit = sorted.get(sorted.len() / 4).map(|typical| 2 * typical + LAG_MARGIN);
        // A receiver that does not forward has no entry, and lags whenever there is a forwarder to prefer.
        for (member, receiver) in &mut self.receivers {
            receiver.is_lagging = limit.is_some_and(|limit| lags.get(member).is_none_or(|&lag| lag > limit));
        }
    }
}

/// A piece is announced only this long after it was handed out, so that forwarders get the first chance to spread it.
const GRACE_PERIOD: Time = 1500 * MILLISECOND;
const LAG_MARGIN: Time = 500 * MILLISECOND;
const UNSPREAD_MAX: usize = 4096;
