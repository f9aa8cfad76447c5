//! Directory trees: [`Scanner`] reads a tree into packs of entries, and [`Receiver`] recreates it from the packs.
//!
//! Both run on job threads. Any call may block on the file system, but none on the network. The content of objects
//! (files too large for a pack) is read and written elsewhere, through [`Content`] and [`Target`]. Every
//! path is opened one component at a time relative to an open directory, so no name from a peer can leave its root,
//! whatever a pack or another process creates there. Symlinks inside a transferred tree are never followed; those in
//! the path to the tree are followed if they stay inside the export.
mod changes;
mod destination;
mod error;
mod filters;
mod folded_names;
mod hints;
mod journal;
mod listed_entry;
mod long_list;
mod metadata;
mod own_files;
mod paths;
mod plan;
mod policies;
mod receive;
mod report;
mod run_cache;
mod same_file;
pub mod snapshots;
mod source;
mod spill;
mod storage;
mod sync_spec;
mod timestamps;
mod tree_reader;
mod volume_index;

mod window;

pub use changes::Changes;
pub use destination::removal::{remove_contents, remove_entry};
pub use destination::target::Root;
pub use error::refusal;
pub use error::{Failure, TreeError};
pub use filters::{Filters, Side};
pub use folded_names::fold;
pub use hints::{hint, mention_service};
pub use long_list::LongList;
pub use own_files::{OwnFiles, OwnPaths, close_to_other_users};
pub use paths::beneath::open_inside;
pub use paths::export::ExportDirectory;
pub use paths::inode_search::{find_moved, open_placed};
pub use paths::selection::Selection;
pub use paths::temp_name::{Escaped, is_temporary};
pub use plan::fetch_scope::{FetchScope, FetchSources};
pub use plan::{Capabilities, Job, Plan, Request, Rights, ScanPlan, Transfer};
pub use policies::{Freeing, OnChange, ScanPolicies};
pub use receive::compare::offer_reply::Offered;
pub use receive::deletion::backups::BackupDir;
pub use receive::deletion::limit::DELETIONS_EXTENSION;
pub use receive::history::HISTORY_EXTENSION;
pub use receive::proving::Prover;
pub use receive::receiver::{Published, Receiver, Totals, Unpacked};
pub use receive::resources::{ReceiverLimits, Resources};
pub use receive::reuse::index::{is_similar_size, name_pattern};
pub use receive::reuse::lookup::OtherFiles;
pub use receive::write::entry_bytes::SharedPack;
pub use receive::write::large_files::{IncomingFile, OpenPartial, OpenedObject, Opening};
pub use receive::write::source_space::SourceRemover;
pub use receive::write::staged::BYTES_PER_FLUSH_MAX;
pub use receive::write::stream_file::{StreamFile, StreamOptions};
pub use run_cache::RunCache;
pub use source::reread::{READS_MAX, Reread};
pub use source::roots::{Base, Source};
pub use source::scanner::{Filled, Limits, PACK_BYTES_MIN, Scanner};
pub use source::scattered_pack::ScatteredPack;
pub use source::sent_files::SentFiles;
pub use source::sent_files::proof::ProvableFiles;
pub use source::similar::{LIKE_MAX, SimilarFiles, SimilarityIndex};
pub use source::source_file::{FoundObject, SmallRead, read_if_small};
pub use spill::{LongListBuilder, Spool};
pub use storage::appender::Appender;
pub use storage::bulk::reader::ReadMethod;
pub use storage::bulk::writer::Filling;
pub use storage::caches::{drop_cached_range, is_on_smb};
pub use storage::cold_pages::without_caching;
pub use storage::consistency::has_writer;
pub use storage::content::Content;
pub use storage::digest::DigestKind;
pub use storage::drop_behind::DropBehind;
pub use storage::extents::{Extent, Extents, Zeros, holes, may_report_false_holes};
pub use storage::file_system::FileSystem;
pub use storage::flusher::Flusher;
pub use storage::free_space::lacks_space;
pub use storage::medium::Medium;
pub use storage::memory::MemoryProvider;
pub use storage::mount_point::status as status_beside_mounts;
pub use storage::provider::Provider;
pub use storage::read_at::ReadAt;
pub use storage::resume_map::Partial;
pub use storage::stamp::FileStamp;
pub use storage::streamed_version::StreamedVersion;
pub use storage::target::{ChunkPosition, Target, WriteError};
pub use storage::zero_pages::next_data;
pub use sync_spec::SyncSpec;
pub use tree_reader::TreeReader;

pub use window::{Operation, Task, Window};
