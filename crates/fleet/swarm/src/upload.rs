//! Serves downstream members: announces segments and pieces, and turns requests into uploads.
use std::collections::BTreeMap;

use dwcp_abi::wire::swarm::PIECES_MAX;

use crate::bitmap::{Bitmap, mask_below, words_of};
use crate::{Config, Input, Item, Local, Member, Notice, Output, Request, Role};

#[derive(Debug)]
pub(crate) struct Upload {
    role: Role,
    serves: bool,
    /// The number of pieces that each downstream member can verify. Others are not announced to it yet.
    ready: BTreeMap<Member, u32>,
    announced: Bitmap,
    segments: u32,
}

impl Upload {
    pub(crate) fn new(config: &Config) -> Self {
        let serves = config.forwards || config.role == Role::Source;
        Self { role: config.role, serves, ready: BTreeMap::new(), announced: Bitmap::default(), segments: 0 }
    }

    pub(crate) fn handle(&mut self, local: &mut Local, input: &Input) {
        if !self.serves {
            return;
        }
        match *input {
            Input::Manifest { .. } if local.segments > self.segments => {
                self.segments = local.segments;
                self.ready.keys().for_each(|&to| local.notify(to, Notice::Segments(self.segments)));
            }
            // The seeder decides when the source announces pieces.
            Input::Stored { first, count } if self.role == Role::Receiver => {
                for (word, bits) in words_of(first, first.saturating_add(count)) {
                    self.announce(local, word, bits);
                }
            }
            Input::Joined { from, .. } => {
                self.ready.insert(from, 0);
                local.notify(from, Notice::Segments(self.segments));
            }
            Input::Left { from } => drop(self.ready.remove(&from)),
            Input::Request { from, request } => self.handle_request(local, from, request),
            _ => {}
        }
    }

    pub(crate) fn announce(&mut self, local: &mut Local, word: u32, bits: u64) {
        self.announced.insert_bits(word, bits);
        for (&to, &ready) in &self.ready {
            notify_have(local, to, word, bits & mask_below(word, ready));
        }
    }

    pub(crate) fn ready(&self, member: Member) -> u32 {
        self.ready.get(&member).copied().unwrap_or(0)
    }

    fn handle_request(&mut self, local: &mut Local, to: Member, request: Request) {
        let Some(ready) = self.ready.get_mut(&to) else { return };
        match request {
            Request::Ready { pieces, .. } => {
                let pieces = pieces.clamp(*ready, PIECES_MAX);
                let end = pieces.min(self.announced.word_count() * 64);
                for (word, mask) in words_of(std::mem::replace(ready, pieces), end) {
                    notify_have(local, to, word, self.announced.word(word) & mask);
                }
            }
            Request::Segment(index) if index < local.segments => {
                local.outputs.push_back(Output::Upload { to, item: Item::Segment(index) });
            }
            // This segment was never announced, so the member violates the protocol.
            Request::Segment(_) => local.outputs.push_back(Output::Evict { from: to }),
            Request::Piece(piece) if local.held.contains(piece) => {
                local.outputs.push_back(Output::Upload { to, item: Item::Piece(piece) });
            }
            Request::Piece(piece) => local.notify(to, Notice::Unavailable(piece)),
            Request::Cancel(piece) => local.outputs.push_back(Output::Abort { to, item: Item::Piece(piece) }),
            Request::Fresh if self.role == Role::Receiver => local.notify(to, Notice::NoFresh),
            Request::Fresh | Request::Have { .. } | Request::Complete => {}
        }
    }
}

pub(crate) fn notify_have(local: &mut Local, to: Member, word: u32, bits: u64) {
    if bits != 0 {
        local.notify(to, Notice::Have { word, bits });
    }
}
