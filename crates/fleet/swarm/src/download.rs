//! A receiver's requests for manifest segments and pieces. Each piece is requested on one link at a time.
use std::collections::BTreeSet;

use crate::bitmap::{Bitmap, mask_below, words_of};
use crate::link::UpstreamLink;
use crate::picker::{latest_request, rarest};
use crate::random::Random;
use crate::{Config, Input, Item, Local, Member, Notice, Output, PARTNERS_MAX, PIPELINE_MAX, Request, Time};

#[derive(Debug)]
pub(crate) struct Download {
    source: Option<Member>,
    pub(crate) links: Vec<UpstreamLink>,
    /// Pieces of the manifest that are not held, requested or being verified.
    wanted: Bitmap,
    /// The number of pieces that have been considered for `wanted`.
    known: u32,
    verifying: BTreeSet<u32>,
    segments: Option<SegmentFetch>,
    window: u32,
    /// With few participants a link has several lanes, and each needs a request.
    depth_min: u32,
    /// No other member could serve a request sooner, so a longer queue does no harm.
    has_one_partner: bool,
    /// The link that is offered a request first. It rotates, so that links share a small window.
    next_link: usize,
    random: Random,
}

/// Segments are verified in order, so they are requested from one member at a time.
#[derive(Debug)]
struct SegmentFetch {
    from: Member,
    /// When a segment was last requested or received.
    since: Time,
    /// The next segment to arrive.
    next: u32,
    /// The first segment that is not requested.
    end: u32,
}

impl Download {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            source: config.source,
            links: Vec::new(),
            wanted: Bitmap::default(),
            known: 0,
            verifying: BTreeSet::new(),
            segments: None,
            window: PIPELINE_MAX,
            depth_min: 1,
            has_one_partner: false,
            next_link: 0,
            random: Random::new(config.seed),
        }
    }

    pub(crate) fn handle(&mut self, local: &mut Local, input: &Input) {
        match *input {
            Input::Tick => {
                self.links.iter_mut().for_each(|link| link.retry_declined(local.now));
                self.suspend_stalled_links(local);
            }
            Input::Manifest { .. } => self.handle_manifest(local),
            Input::Stored { first, count } => self.handle_stored(local, first, count),
            Input::Discarded { from, item } => self.request_again(local, from, item),
            Input::Invalid { item, .. } => match item.piece() {
                Some(piece) if self.verifying.remove(&piece) => self.want(local, piece),
                Some(_) => {}
                // Later segments cannot be verified without this one, so the fetch starts again from it.
                None => self.segments = None,
            },
            Input::Participants(ref others) => {
                self.depth_min = ((PARTNERS_MAX + 1) / others.len().max(1)) as u32;
                self.has_one_partner = others.len() == 1;
            }
            Input::Window(window) => self.window = window,
            Input::Notice { from, notice } => self.handle_notice(local, from, notice),
            Input::Arriving { from, pieces } => {
                if let Some(link) = self.link_mut(from) {
                    link.arriving = pieces;
                }
            }
            Input::Progress { from } => {
                self.link_mut(from).into_iter().for_each(|link| link.progress_at = local.now);
            }
            Input::Received { from, item } if self.expects(from, item) => self.handle_item(local, from, item),
            _ => {}
        }
    }

    pub(crate) fn add_link(&mut self, local: &mut Local, member: Member, rtt: Time) {
        self.remove_link(local, member);
        let link = UpstreamLink::new(member, self.source, rtt);
        // The source may have restarted, and must not hand out pieces that this node already has.
        if link.is_source {
            for word in 0..local.held.word_count() {
                if let bits @ 1.. = local.held.word(word) {
                    local.request(member, Request::Have { word, bits });
                }
            }
        }
        local.request(member, ready(local));
        self.links.push(link);
    }

    pub(crate) fn remove_link(&mut self, local: &Local, member: Member) {
        let Some(index) = self.links.iter().position(|link| link.member == member) else { return };
        for piece in self.links.remove(index).pending {
            self.want(local, piece);
        }
        self.segments.take_if(|fetch| fetch.from == member);
    }

    pub(crate) fn link(&self, member: Member) -> Option<&UpstreamLink> {
        self.links.iter().find(|link| link.member == member)
    }

    pub(crate) fn expects(&self, from: Member, item: Item) -> bool {
        self.link(from).is_some_and(|link| match item {
            Item::Segment(index) => self
                .segments
                .as_ref()
                .is_some_and(|fetch| fetch.from == from && fetch.next == index && index < fetch.end),
            Item::Piece(piece) => link.pending.contains(&piece),
            Item::Fresh(_) => link.fresh_pending > 0,
        })
    }

    pub(crate) fn in_flight(&self) -> u32 {
        self.links.iter().map(UpstreamLink::outstanding).sum::<u32>() + self.verifying.len() as u32
    }

    /// Whether this node's storage or rate limit holds the download up, and not its partners.
    pub(crate) fn is_self_limited(&self) -> bool {
        self.window == 0 || !self.verifying.is_empty()
    }

    pub(crate) fn pieces_available(&self, local: &Local) -> u32 {
        // The source has every piece, although it announces none at first.
        if self.links.iter().any(|link| link.is_source) {
            return local.pieces;
        }
        let union =
            |word| self.links.iter().fold(local.held.word(word), |bits, link| bits | link.has.word(word));
        words_of(0, local.pieces).map(|(word, mask)| (union(word) & mask).count_ones()).sum()
    }

    /// Fills the pipelines, with one request per link and round.
    pub(crate) fn fill(&mut self, local: &mut Local) {
        self.request_segments(local);
        let (mut free, mut idle) = (self.window.saturating_sub(self.in_flight()), 0);
        while free > 0 && idle < self.links.len() && !local.is_complete() {
            self.next_link = (self.next_link + 1) % self.links.len();
            if self.request_piece(local, self.next_link) {
                (free, idle) = (free - 1, 0);
            } else {
                idle += 1;
            }
        }
    }

    fn request_piece(&mut self, local: &mut Local, index: usize) -> bool {
        // The source may hold requests for fresh pieces back, so they must not take the whole window.
        let fresh_max = if self.links.len() > 1 { self.window.div_ceil(2) } else { self.window };
        let link = &mut self.links[index];
        let depth = if self.has_one_partner { link.eager_depth(local.now) } else { link.depth() };
        if !link.is_usable(local.now) || link.outstanding() >= depth.clamp(self.depth_min, PIPELINE_MAX) {
            return false;
        }
        // The source chooses the piece, because only it knows which ones no forwarder has yet.
        if link.has_fresh && link.fresh_pending < fresh_max && self.known > 0 {
            link.request_fresh(local);
            return true;
        }
        // This node does not know which fresh pieces are on their way, so it could request one of them a second time.
        if link.fresh_pending > 0 {
            return false;
        }
        let picked = rarest(&mut self.links, index, &self.wanted, &mut self.random);
        let Some(piece) = picked.or_else(|| self.reassign(local, index)) else { return false };
        self.wanted.remove(piece);
        self.links[index].request(local, piece);
        true
    }

    /// Asks the same member, because no other may have a piece that came fresh from the source.
    fn request_again(&mut self, local: &mut Local, from: Member, item: Item) {
        let Some(piece) = item.piece().filter(|piece| self.verifying.remove(piece)) else { return };
        match self.link_mut(from) {
            Some(link) => link.request(local, piece),
            None => self.want(local, piece),
        }
    }

    /// In the end game, withdraws a request that `links[index]` would serve much sooner, and returns its piece.
    fn reassign(&mut self, local: &mut Local, index: usize) -> Option<u32> {
        // A late piece delays the order only near its end. Earlier, a reassignment would only waste bandwidth.
        if !local.is_manifest_complete || self.wanted.count() > END_GAME_PIECES {
            return None;
        }
        let late = latest_request(&self.links, index, local.now)?;
        Some(self.cancel(local, late.link, late.position))
    }

    fn cancel(&mut self, local: &mut Local, index: usize, position: usize) -> u32 {
        let link = &mut self.links[index];
        let piece = link.pending[position];
        link.withdraw(position, local.now);
        local.request(link.member, Request::Cancel(piece));
        piece
    }

    fn request_segments(&mut self, local: &mut Local) {
        self.segments.take_if(|fetch| fetch.end <= local.segments);
        if local.is_manifest_complete || self.window == 0 {
            return;
        }
        let from = self.segments.as_ref().map(|fetch| fetch.from);
        let offering = self.links.iter().filter(|link| {
            link.segments > local.segments
                && from.map_or(link.is_usable(local.now), |from| from == link.member)
        });
        // All later pieces wait for a segment, so a member that was late comes last. A forwarder is preferred to the
        // source, whose uplink is needed for fresh pieces.
        let Some(link) = offering.min_by_key(|link| (link.late_segments, link.is_source, link.rtt)) else {
            return;
        };
        let (since, next) = (local.now, local.segments);
        let fetch = self.segments.get_or_insert(SegmentFetch { from: link.member, since, next, end: next });
        while fetch.end < link.segments.min(local.segments + SEGMENT_PIPELINE) {
            local.request(link.member, Request::Segment(fetch.end));
            (fetch.end, fetch.since) = (fetch.end + 1, local.now);
        }
    }

    fn handle_manifest(&mut self, local: &mut Local) {
        for (word, mask) in words_of(self.known, local.pieces) {
            self.wanted.insert_bits(word, mask & !local.held.word(word));
        }
        self.known = local.pieces;
        for link in &self.links {
            local.request(link.member, ready(local));
            // The last piece may have been stored before the manifest was complete.
            if link.is_source && local.is_complete() {
                local.request(link.member, Request::Complete);
            }
        }
    }

    fn handle_stored(&mut self, local: &mut Local, first: u32, count: u32) {
        let end = first.saturating_add(count);
        self.verifying.retain(|piece| !(first..end).contains(piece));
        let source = self.links.iter().find(|link| link.is_source).map(|link| link.member);
        for (word, bits) in words_of(first, end) {
            self.wanted.remove_bits(word, bits);
            source.into_iter().for_each(|source| local.request(source, Request::Have { word, bits }));
        }
        if let Some(source) = source
            && local.is_complete()
        {
            local.request(source, Request::Complete);
        }
    }

    fn handle_notice(&mut self, local: &Local, from: Member, notice: Notice) {
        let known = self.known;
        let Some(link) = self.link_mut(from) else { return };
        match notice {
            Notice::Segments(count) => link.segments = link.segments.max(count),
            Notice::Have { word, bits } => {
                // The notice is untrusted, and a piece beyond the verified manifest must not enlarge the bitmap.
                link.has.insert_bits(word, bits & mask_below(word, known));
                link.first_word = link.first_word.min(word);
            }
            Notice::NoFresh => {
                (link.has_fresh, link.fresh_pending) = (false, link.fresh_pending.saturating_sub(1));
            }
            Notice::Unavailable(piece) => {
                link.has.remove(piece);
                if let Some(position) = link.pending.iter().position(|&pending| pending == piece) {
                    link.pending.remove(position);
                    // Even a forwarder may be the only member that still has the piece.
                    link.declined.push_back((local.now, piece));
                    self.want(local, piece);
                }
            }
        }
    }

    fn handle_item(&mut self, local: &mut Local, from: Member, item: Item) {
        let Some(link) = self.links.iter_mut().find(|link| link.member == from) else { return };
        link.progress_at = local.now;
        match item {
            Item::Segment(_) => self
                .segments
                .iter_mut()
                .for_each(|fetch| (fetch.next, fetch.since) = (fetch.next + 1, local.now)),
            Item::Piece(piece) => {
                link.pending.retain(|&pending| pending != piece);
                link.handle_piece(local.now);
            }
            Item::Fresh(piece) => {
                link.fresh_pending -= 1;
                link.handle_piece(local.now);
                // After a restart, the source may choose a piece that is on its way from a forwarder.
                for index in 0..self.links.len() {
                    if let Some(position) = self.links[index].pending.iter().position(|&other| other == piece)
                    {
                        self.cancel(local, index, position);
                    }
                }
            }
        }
        if let Some(piece) = item.piece() {
            // The source chooses fresh pieces, so one may be a duplicate, or outside the verified manifest.
            if piece >= self.known || local.held.contains(piece) || !self.verifying.insert(piece) {
                return;
            }
            self.wanted.remove(piece);
        }
        local.outputs.push_back(Output::Verify { from, item });
    }

    /// Takes the requests away from members that do not answer them, if there is another member to ask.
    fn suspend_stalled_links(&mut self, local: &mut Local) {
        if self.links.len() < 2 {
            return;
        }
        for index in 0..self.links.len() {
            let link = &mut self.links[index];
            let is_late = |fetch: &mut SegmentFetch| {
                fetch.from == link.member
                    && fetch.next < fetch.end
                    && link.is_segment_late(fetch.since, local.now)
            };
            link.late_segments += u32::from(self.segments.take_if(is_late).is_some());
            if !link.is_stalled(local.now) {
                continue;
            }
            link.suspend(local.now);
            while !self.links[index].pending.is_empty() {
                let piece = self.cancel(local, index, 0);
                self.want(local, piece);
            }
        }
    }

    /// Makes a piece eligible for a request again.
    fn want(&mut self, local: &Local, piece: u32) {
        if !local.held.contains(piece) {
            self.wanted.insert(piece);
            self.links.iter_mut().for_each(|link| link.first_word = link.first_word.min(piece / 64));
        }
    }

    fn link_mut(&mut self, member: Member) -> Option<&mut UpstreamLink> {
        self.links.iter_mut().find(|link| link.member == member)
    }
}

fn ready(local: &Local) -> Request {
    Request::Ready { pieces: local.pieces, is_complete: local.is_manifest_complete }
}

/// The end game starts when at most this many pieces are neither held nor requested.
const END_GAME_PIECES: u32 = 64;
const SEGMENT_PIPELINE: u32 = 4;
