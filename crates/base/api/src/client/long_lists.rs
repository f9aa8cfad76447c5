//! Uploads the file of a long list, without reading it into memory.
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::StatusCode;
use hyper::body::{Body, Bytes, Frame, SizeHint};

use super::connection::{self, Reply};
use super::{Client, ClientError};
use crate::{LongList, paths};

impl Client {
    /// `POST /api/v1/dwcp/transfers/lists`. Only the node limits the time that this takes.
    pub(super) async fn upload_long_list(
        &self,
        file: Arc<File>,
        bytes: u64,
    ) -> Result<LongList, ClientError> {
        let body = FileBody { file, unread: 0..bytes };
        let response = connection::upload(&self.endpoint, paths::TRANSFER_LISTS, body).await?;
        Reply::read(response).await?.parse_with(&[StatusCode::CREATED])
    }
}

struct FileBody {
    file: Arc<File>,
    unread: Range<u64>,
}

impl Body for FileBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.unread.is_empty() {
            return Poll::Ready(None);
        }
        let mut part = vec![0; (self.unread.end - self.unread.start).min(PART_BYTES) as usize];
        let read = self.file.read_exact_at(&mut part, self.unread.start);
        self.unread.start += part.len() as u64;
        Poll::Ready(Some(read.map(|()| Frame::data(part.into()))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.unread.end - self.unread.start)
    }
}

const PART_BYTES: u64 = 128 << 10;
