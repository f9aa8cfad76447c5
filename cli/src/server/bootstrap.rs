//! Passes the seeds and the owner key of `dwcp server --bootstrap` to control, which forms the cluster.
//!
//! They go through control's standard input, because a command line is public, and because the key's file may be a pipe
//! that a restarted control could not read again.
use std::process::Stdio;

use dwcp_api::ClusterBootstrapRequest;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

/// The request for control, as JSON.
pub(crate) struct Bootstrap(String);

impl Bootstrap {
    pub(crate) fn new(request: &ClusterBootstrapRequest) -> Self {
        Self(serde_json::json!(request).to_string())
    }

    /// Starts control with `command`, and sends it the request.
    pub(super) fn spawn_control(&self, command: &mut Command) -> std::io::Result<Child> {
        let mut control = super::spawn(command.arg("--bootstrap").stdin(Stdio::piped()))?;
        if let Some(mut input) = control.stdin.take() {
            let request = self.0.clone();
            // The write fails only if control has exited, which the supervisor reports.
            tokio::spawn(async move { drop(input.write_all(request.as_bytes()).await) });
        }
        Ok(control)
    }
}
