//! Runs the hooks for the transfers that have arrived, one after the other. An order's part runs its own hook.
use std::sync::Arc;

use crate::app::App;
use crate::fleet::rights;
use crate::hooks::Hook;

pub(crate) async fn run(app: Arc<App>) {
    loop {
        let transfer = app.arrivals.next().await;
        let mesh = app.mesh();
        let found = transfer.paths.first().and_then(|path| rights::covering(&mesh, path.as_bytes()));
        let hook = found.and_then(|(export, below)| Hook::of(export, below, &mesh.config.exports));
        let Some(hook) = hook else { continue };
        let hook =
            hook.with("EVENT", "transfer").with("ID", transfer.id.to_string()).with("PEER", &transfer.peer);
        // The sender has its result already, and the hook has logged a failure.
        drop(hook.run().await);
    }
}
