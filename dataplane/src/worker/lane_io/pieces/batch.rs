//! The bytes of one send on a swarm lane, as they go on the wire.
use crate::tls_record::{OVERHEAD, PLAIN_MAX, RecordError, Sealer};
use crate::worker::lane_io::transmit::seal_or_copy;

/// Fills a lane's outbound buffer. With TLS, each pushed slice becomes one record.
pub(super) struct Batch<'a> {
    out: &'a mut [u8],
    length: usize,
    sealer: Option<&'a mut Sealer>,
}

impl<'a> Batch<'a> {
    pub(super) const fn new(out: &'a mut [u8], sealer: Option<&'a mut Sealer>) -> Self {
        Self { out, length: 0, sealer }
    }

    pub(super) const fn length(&self) -> usize {
        self.length
    }

    /// The most plaintext that the next [`Self::push`] accepts.
    pub(super) fn capacity(&self) -> usize {
        (self.out.len() - self.length).saturating_sub(OVERHEAD).min(PLAIN_MAX)
    }

    pub(super) fn push(&mut self, plain: &[u8]) -> Result<(), RecordError> {
        self.length += seal_or_copy(self.sealer.as_deref_mut(), plain, &mut self.out[self.length..])?;
        Ok(())
    }
}
