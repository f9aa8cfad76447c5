//! Pending requests for the dataplane's list of baselines.
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use dwcp_abi::codec::{CodecError, Encoded as _, Reader};
use dwcp_abi::ipc::{self, BaselinesQuery};
use dwcp_api::{BaselineList, BaselineObject, PathText, Timestamp};
use tokio::sync::oneshot;

use super::Node;
use crate::util::lock;

/// The baseline lists that the dataplane has not sent in full yet.
#[derive(Debug, Default)]
pub(crate) struct PendingBaselineLists(Mutex<Table>);

/// Incomplete responses, by request token.
#[derive(Debug, Default)]
struct Table {
    lists: HashMap<u64, (oneshot::Sender<BaselineList>, Vec<BaselineObject>)>,
    last_token: u64,
}

/// Maximum number of concurrent requests.
const REQUESTS_MAX: usize = 16;
/// Maximum number of files in one response. Even a 1 TB baseline store has fewer files, because small ones are not
/// stored.
const OBJECTS_MAX: usize = 1 << 20;

impl Node {
    /// Asks the dataplane to prune as `query` specifies and to list what remains. Returns `None` if no dataplane is
    /// attached or too many requests are pending.
    pub(crate) fn request_baselines(
        self: &Arc<Self>,
        query: BaselinesQuery<'_>,
    ) -> Option<oneshot::Receiver<BaselineList>> {
        let (sender, response) = oneshot::channel();
        let token = self.baseline_lists.register(sender)?;
        self.change(|state, _| state.jobs.command_baselines(BaselinesQuery { token, ..query }))
            .then_some(response)
    }
}

impl PendingBaselineLists {
    /// Registers a request and returns its token; `None` if too many are pending.
    fn register(&self, sender: oneshot::Sender<BaselineList>) -> Option<u64> {
        let table = &mut *lock(&self.0);
        // Drop requests that have timed out.
        table.lists.retain(|_, (sender, _)| !sender.is_closed());
        if table.lists.len() >= REQUESTS_MAX {
            return None;
        }
        table.last_token += 1;
        table.lists.insert(table.last_token, (sender, Vec::new()));
        Some(table.last_token)
    }

    /// Adds one part of a list, and delivers the list after its last part.
    pub(crate) fn handle_part(&self, part: &ipc::Baselines<'_>) {
        let mut table = lock(&self.0);
        let Some((_, objects)) = table.lists.get_mut(&part.token) else { return };
        let is_invalid = add(part.objects, objects).is_err() || objects.len() > OBJECTS_MAX;
        if !is_invalid && part.parts_left > 0 {
            return;
        }
        let Some((sender, objects)) = table.lists.remove(&part.token) else { return };
        drop(table);
        if is_invalid {
            // Dropping the sender notifies the requester that the response was lost.
            return tracing::warn!(component = "hde", "dataplane sent an invalid baseline list");
        }
        let list = BaselineList {
            schema: BaselineList::SCHEMA,
            versions: objects.iter().map(|object| u64::from(object.versions)).sum(),
            bytes: objects.iter().fold(0, |sum, object| object.bytes.saturating_add(sum)),
            objects,
            deleted_versions: part.deleted.into(),
            deleted_bytes: part.deleted_bytes,
        };
        // The request may have timed out.
        drop(sender.send(list));
    }
}

fn add(records: &[u8], objects: &mut Vec<BaselineObject>) -> Result<(), CodecError> {
    let mut reader = Reader::new(records);
    while reader.remaining() > 0 {
        let object = ipc::BaselineObject::read(&mut reader)?;
        let time = |seconds: u64| Timestamp::from_unix_ms(seconds.saturating_mul(1000));
        objects.push(BaselineObject {
            path: PathText::new(object.path).ok(),
            versions: object.versions,
            packed: object.packed,
            bytes: object.bytes,
            kept: time(object.stored_at_s),
            used: time(object.used_at_s),
        });
    }
    Ok(())
}
