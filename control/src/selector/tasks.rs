//! Writes the compression selector's trials to the training log.
use std::sync::Arc;
use std::time::Duration;

use dwcp_outcome::CauseKind;

use crate::selector::SelectorHandle;
use crate::selector::training_log::TrainingLog;
use crate::work::Work;

/// Trials that arrive within this time are written together.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(handle: Arc<SelectorHandle>) {
    let (log, mut is_failing) = (TrainingLog::new(&handle.node.files.state_dir), false);
    loop {
        let (trials, writer) = (handle.selector.take_unwritten().await, log.clone());
        let written = tokio::task::spawn_blocking(move || writer.append(&trials)).await;
        let error = written.unwrap_or_else(|error| Err(error.into())).err();
        if let (Some(error), false) = (&error, is_failing) {
            let directory = log.directory().display();
            tracing::warn!(component = "hde", %directory, %error, "cannot write the selector's training log; transfers are not affected");
        }
        is_failing = error.is_some();
        if let Some(error) = error {
            let message = format!("cannot write the selector's training log: {error}");
            handle.node.work.fail(Work::State.trouble(CauseKind::Io, message));
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}
