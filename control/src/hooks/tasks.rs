//! Runs the hooks for the transfers that have arrived, one after the other. An order's part runs its own hook.
use std::sync::Arc;

use crate::hooks::Hook;
use crate::node::Node;

pub(crate) async fn run(node: Arc<Node>, arrivals: Arc<super::Arrivals>) {
    loop {
        let transfer = arrivals.next().await;
        let _inhibitor = node.stop_inhibitors.take(format!("the hook of transfer {}", transfer.id));
        let mesh = node.mesh();
        let found = transfer.paths.first().and_then(|path| crate::mesh::covering(&mesh, path.as_bytes()));
        let hook = found.and_then(|(export, below)| Hook::of(export, below, &mesh.config.exports));
        let Some(hook) = hook else { continue };
        let hook =
            hook.with("EVENT", "transfer").with("ID", transfer.id.to_string()).with("PEER", &transfer.peer);
        // The sender has its result already.
        hook.run_counted(&node.work).await;
    }
}
