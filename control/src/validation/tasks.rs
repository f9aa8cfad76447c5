//! Answers the other members' requests to validate this node.
use std::sync::Arc;

use dwcp_cluster::Call;
use dwcp_member::calls::encode_result;
use dwcp_outcome::{Cause, CauseKind};

use crate::validation::{SERVICE, ValidationHandle};

/// Serves each cluster that this node joins, until the process exits.
pub(crate) async fn run(handle: Arc<ValidationHandle>) {
    let mut members = handle.cluster.watch_member();
    loop {
        let calls = members.borrow_and_update().as_ref().map(|member| member.serve(SERVICE));
        if let Some(mut calls) = calls {
            while let Some(call) = calls.recv().await {
                // The validator refuses a call immediately while another one runs, so tasks do not accumulate.
                tokio::spawn(answer(Arc::clone(&handle), call));
            }
        }
        if members.changed().await.is_err() {
            return;
        }
    }
}

async fn answer(handle: Arc<ValidationHandle>, call: Call) {
    let reply = match serde_json::from_slice(&call.request) {
        Ok(expected) => handle.validator.run(&handle.listeners.socket(), expected).await.map_err(Cause::from),
        Err(_) => {
            Err(Cause::new(CauseKind::NeedsUpgrade, "the member does not understand the request; upgrade it"))
        }
    };
    if reply.is_ok() {
        tracing::info!(component = "control", replica = call.from.0, "validated this node for a member");
    }
    // The caller may have timed out.
    drop(call.reply.send(encode_result(&reply)));
}
