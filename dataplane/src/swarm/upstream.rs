//! The end of a link that pulls. It reassembles one item per lane.
use std::time::Instant;

use dwcp_abi::wire::swarm::{Frame, Item, LINK_LANES_MAX, Notice};
use dwcp_pieces::{BLOCK_BYTES_MAX, SEGMENT_BYTES_MAX};

use super::link::Link;
use super::stream::LinkError;

pub(super) struct Upstream {
    pub(super) link: Link,
    incoming: [Option<Incoming>; LINK_LANES_MAX],
}

struct Incoming {
    item: Item,
    remaining: usize,
    /// `None` if the item is discarded.
    bytes: Option<Vec<u8>>,
}

/// The receiver of a link's events.
pub(super) trait Puller {
    /// Whether an item is still requested. Other items are not buffered.
    fn expects(&self, item: Item) -> bool;
    /// The peer has accepted the link.
    fn handle_established(&mut self);
    fn handle_notice(&mut self, notice: Notice);
    fn handle_data(&mut self, bytes: usize, is_expected: bool);
    fn handle_item(&mut self, item: Item, bytes: Vec<u8>);
}

impl Upstream {
    pub(super) fn new(link: Link) -> Self {
        Self { link, incoming: Default::default() }
    }

    /// Returns whether more frames may be waiting.
    pub(super) fn receive(&mut self, now: Instant, puller: &mut impl Puller) -> bool {
        let mut is_established = self.link.is_established();
        self.link.receive(now, |lane, frame| {
            if !std::mem::replace(&mut is_established, true) {
                puller.handle_established();
            }
            take_frame(&mut self.incoming[lane], frame, puller)
        })
    }
}

fn take_frame(
    slot: &mut Option<Incoming>,
    frame: Frame<'_>,
    puller: &mut impl Puller,
) -> Result<(), LinkError> {
    match frame {
        Frame::Keepalive(_) => {}
        Frame::Notice(notice) => puller.handle_notice(notice),
        Frame::Begin(begin) => {
            let length = begin.length as usize;
            if length > if begin.item.piece().is_some() { BLOCK_BYTES_MAX } else { SEGMENT_BYTES_MAX } {
                return Err(LinkError::Violation("an item is too long"));
            }
            let bytes = puller.expects(begin.item).then(|| Vec::with_capacity(length));
            *slot = Some(Incoming { item: begin.item, remaining: length, bytes });
        }
        Frame::Data(data) => {
            let fitting = slot.as_mut().filter(|incoming| data.len() <= incoming.remaining);
            let incoming = fitting.ok_or(LinkError::Violation("data belongs to no item"))?;
            incoming.remaining -= data.len();
            incoming.bytes.take_if(|_| !puller.expects(incoming.item));
            incoming.bytes.iter_mut().for_each(|bytes| bytes.extend_from_slice(data));
            puller.handle_data(data.len(), incoming.bytes.is_some() && !data.is_empty());
        }
        Frame::Join(_) | Frame::Request(_) | Frame::Probed(_) => {
            return Err(LinkError::Violation("the serving side sent a frame of the pulling side"));
        }
    }
    if let Some(Incoming { item, bytes: Some(bytes), .. }) = slot.take_if(|incoming| incoming.remaining == 0)
    {
        puller.handle_item(item, bytes);
    }
    Ok(())
}
