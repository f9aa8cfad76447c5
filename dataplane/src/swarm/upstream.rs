//! The end of a link that pulls. It passes on the items that are still requested, and reports their progress.
use std::time::Instant;

use dwcp_abi::wire::swarm::{Frame, Item, LINK_LANES_MAX, Notice};

use super::lane::Traffic;
use super::link::{LinkError, LinkReader, PeerLink};
use crate::shared::{PieceBuffer, PieceEvent};

pub(super) struct Upstream {
    pub(super) link: PeerLink,
    /// The item that is arriving on each lane.
    incoming: [Option<Item>; LINK_LANES_MAX],
}

/// The receiver of a link's events.
pub(super) trait Puller {
    /// Whether an item is still requested. Other items are dropped.
    fn expects(&self, item: Item) -> bool;
    /// The peer has accepted the link.
    fn handle_established(&mut self);
    fn handle_notice(&mut self, notice: Notice);
    fn handle_data(&mut self, bytes: usize, is_expected: bool);
    fn handle_item(&mut self, item: Item, bytes: PieceBuffer);
}

struct Reader<'a, P> {
    incoming: &'a mut [Option<Item>; LINK_LANES_MAX],
    is_established: bool,
    puller: &'a mut P,
}

impl Upstream {
    pub(super) fn new(link: PeerLink) -> Self {
        Self { link, incoming: Default::default() }
    }

    /// The number of items that are partly received.
    pub(super) fn arriving(&self) -> u32 {
        self.incoming.iter().flatten().count() as u32
    }

    /// Returns whether more events may be waiting.
    pub(super) fn receive(&mut self, now: Instant, puller: &mut impl Puller) -> bool {
        let is_established = self.link.is_established();
        self.link.receive(now, &mut Reader { incoming: &mut self.incoming, is_established, puller })
    }
}

impl<P: Puller> LinkReader for Reader<'_, P> {
    fn handle_event(&mut self, lane: usize, event: PieceEvent) -> Result<(), LinkError> {
        if !std::mem::replace(&mut self.is_established, true) {
            self.puller.handle_established();
        }
        match event {
            PieceEvent::Frame(Frame::Keepalive(_)) => {}
            PieceEvent::Frame(Frame::Notice(notice)) => self.puller.handle_notice(notice),
            PieceEvent::Frame(Frame::Begin(begin)) => self.incoming[lane] = Some(begin.item),
            PieceEvent::Item(item, bytes) => {
                self.incoming[lane] = None;
                if self.puller.expects(item) {
                    self.puller.handle_data(0, true);
                    self.puller.handle_item(item, bytes);
                }
            }
            PieceEvent::Frame(_) | PieceEvent::Filler | PieceEvent::Recalled(_) | PieceEvent::Closed(_) => {
                return Err(LinkError::Violation(
                    "the serving side sent something other than notices and items",
                ));
            }
        }
        Ok(())
    }

    fn handle_traffic(&mut self, lane: usize, traffic: Traffic) {
        if traffic.data_received_bytes > 0 {
            let is_expected = self.incoming[lane].is_some_and(|item| self.puller.expects(item));
            self.puller.handle_data(traffic.data_received_bytes as usize, is_expected);
        }
    }
}
