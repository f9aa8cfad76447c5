//! Answers the baseline queries of [`super::asking`], and holds the file that the lane's delta frames reference. Each
//! query releases the previous file. That is safe because a lane is ordered, so all deltas against it have arrived.
//! However often a peer asks, one query is processed at a time, followed by the latest.
use std::sync::Arc;

use dwcp_abi::wire::{BaselineRef, TunnelKind, tunnel_frame};
use dwcp_hde::MemoryBaseline;

use super::baseline_loader::{Content, LoadRequest};

/// The state of the peer's queries on one lane.
#[derive(Default)]
pub(super) struct BaselineReplies {
    /// The number of the latest query.
    number: u64,
    /// The queried file, until loading starts.
    query: Option<BaselineRef>,
    is_reading: bool,
    reply: Option<BaselineRef>,
    content: Option<Arc<Content>>,
}

impl BaselineReplies {
    pub(super) fn handle_query(&mut self, number: u64, baseline: BaselineRef) {
        if number > self.number {
            let query = Some(baseline).filter(|baseline| baseline.length > 0);
            *self = Self { number, query, is_reading: self.is_reading, reply: None, content: None };
        }
    }

    pub(super) fn handle_found(&mut self, number: u64, content: Option<Arc<Content>>) {
        self.is_reading = false;
        if number == self.number {
            self.reply = Some(content.as_ref().map_or(BaselineRef::NOTHING, |content| content.baseline));
            self.content = content;
        }
    }

    /// Returns the next file to load.
    pub(super) fn poll_request(&mut self) -> Option<LoadRequest> {
        if self.is_reading {
            return None;
        }
        let baseline = self.query.take()?;
        self.is_reading = true;
        Some(LoadRequest::Queried(self.number, baseline))
    }

    /// Writes the reply frame, once it is ready.
    pub(super) fn poll_frame(&mut self, bytes: &mut [u8]) -> Option<usize> {
        let baseline = self.reply.take()?;
        tunnel_frame(TunnelKind::Found, 0, 0, self.number, &baseline, bytes).ok()
    }

    /// The baseline that delta frames may reference.
    pub(super) fn baseline(&self) -> Option<MemoryBaseline<'_>> {
        let Content { baseline, bytes } = &**self.content.as_ref()?;
        Some(MemoryBaseline::with_id(baseline.content, bytes))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.content.as_ref().map_or(0, |content| content.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_and_last_of_many_queries_are_loaded() {
        let baseline = |length| BaselineRef { length, ..BaselineRef::NOTHING };
        let content =
            |length| Some(Arc::new(Content { baseline: baseline(length), bytes: vec![0; length as usize] }));
        let (mut replies, mut bytes) = (BaselineReplies::default(), [0; 100]);
        replies.handle_query(1, baseline(1));
        assert!(matches!(replies.poll_request(), Some(LoadRequest::Queried(1, _))));
        for number in 2..=1000 {
            replies.handle_query(number, baseline(number));
            assert!(replies.poll_request().is_none(), "{number}");
        }
        replies.handle_query(7, baseline(7));
        replies.handle_found(1, content(1));
        assert_eq!((replies.poll_frame(&mut bytes), replies.memory_bytes()), (None, 0));
        let Some(LoadRequest::Queried(1000, asked)) = replies.poll_request() else {
            panic!("the last query is loaded")
        };
        assert_eq!(asked, baseline(1000));
        replies.handle_found(1000, content(1000));
        assert!(replies.poll_frame(&mut bytes).is_some() && replies.poll_frame(&mut bytes).is_none());
        assert_eq!(replies.memory_bytes(), 1000);
        replies.handle_query(1001, BaselineRef::NOTHING);
        assert!(replies.poll_request().is_none() && replies.baseline().is_none());
    }
}
