//! Per-job threads for file system work, which may block. The sender scans and packs (`tree_sender`); the receiver
//! unpacks and commits (`tree_receiver`). Streams have similar threads. Workers send
//! commands that refer to files by descriptor or number, and get replies in their inbox. The payload of large objects
//! does not pass through these threads.
mod attached_lists;
mod backup_dir;
pub(crate) mod backup_rules;
mod baseline_access;
pub(crate) mod due_hook;
pub(crate) mod earlier_runs;
mod early_report;
mod expected_schedule;
mod failure_log;
mod job_files;
mod mailbox;
mod mount_changes;
mod path_server;
pub(crate) mod pins;
mod proofs;
mod receipts;
mod source_sample;
mod sources;
mod stream_checkpoint;
mod stream_fsync;
mod stream_receiver;
mod stream_reorder;
mod stream_sender;
mod stream_sink;
mod sync_job;
mod tree_receiver;
mod tree_sender;
mod watch_pin;
pub(crate) mod watched_sources;

pub use crate::runtime_config::Refusal;
pub use crate::shared::{ArrivedPack, PackAdmission, PackBytes, ReceiveCommand, ScanCommand, TreeReply};
pub use early_report::{receive_early_report, send_early_report};
pub use mailbox::Mailbox;
pub use path_server::serve_paths;
pub use sources::SourcePaths;
pub use stream_receiver::start_stream_receiver;
pub use stream_sender::start_stream_sender;
pub use sync_job::{SyncJob, store_short_report};
pub use tree_receiver::{Destination, ReceiveTree, nothing_unpacked, start_receiver};
pub(crate) use tree_sender::OBJECTS_MAX;
pub use tree_sender::{ScanTree, SendTree, start_scanner};

/// The number of failures that a reply lists. It also lists the first failure of each further kind.
const FAILURES_LISTED: usize = 20;
