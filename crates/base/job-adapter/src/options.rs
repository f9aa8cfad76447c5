//! The options of a job, and the adapters between them and their released shapes in JSON and on the wire.
use dwcp_abi::options::Opt;
use dwcp_abi::wire::TreeOptions;
use dwcp_api::{Filter, Priority, SafeguardedRequest, Safeguards, TransferOptions};

use crate::SyncRecord;
use crate::encode::{join_filters, join_safeguards};

/// All options of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobOptions {
    /// The number of lanes, or 0 for the configured number.
    pub streams: u16,
    /// The priority among the jobs that share a link.
    pub priority: Priority,
    /// A rate or a schedule; empty if there is no limit.
    pub bandwidth_limit: String,
    /// The flags that are tree options.
    pub tree: TreeOptions,
    /// The plain filter rules.
    pub filters: Vec<Filter>,
    /// The limits on what the job may destroy.
    pub safeguards: Safeguards,
    /// All other options. Only the dataplane reads them, so they stay encoded.
    pub sync: SyncRecord,
    /// The job must not touch the node's own files. The caller's role decides this, and not the request.
    pub is_restricted: bool,
}

impl JobOptions {
    /// Converts a request's options. Also returns its lists if they are too long to be part of a command.
    ///
    /// # Errors
    /// A message that names the exceeded limit.
    pub fn new(request: &SafeguardedRequest) -> Result<(Self, Option<Vec<u8>>), String> {
        let (sync, lists) = SyncRecord::encode(&request.sync, &request.sources, &[])?;
        let flags = tree_flags(&request.options);
        let tree = flags.fold(TreeOptions::NONE, |tree, option| tree.with(option.row().tree, true));
        let TransferOptions { streams, priority, bandwidth_limit, filters, .. } = request.options.clone();
        let safeguards = request.safeguards.clone();
        Ok((
            Self {
                streams,
                priority,
                bandwidth_limit,
                tree,
                filters,
                safeguards,
                sync,
                is_restricted: false,
            },
            lists,
        ))
    }

    /// Whether the job only reports what it would change.
    #[must_use]
    pub fn is_dry_run(&self) -> bool {
        self.tree.has(TreeOptions::DRY_RUN)
    }

    /// The option bits and the field `filters` of a command. `lists` are those that travel inside the command.
    #[must_use]
    pub fn to_wire(&self, lists: &[u8]) -> (TreeOptions, Vec<u8>) {
        let tree = self.tree.with(TreeOptions::SAFEGUARDS, !self.safeguards.is_empty());
        let tree = tree.with(TreeOptions::SYNC, !self.sync.0.is_empty());
        (
            tree,
            [&join_safeguards(&self.safeguards), &self.sync.0, lists, &join_filters(&self.filters)].concat(),
        )
    }

    pub(crate) fn to_json(&self) -> TransferOptions {
        let Self { streams, priority, bandwidth_limit, filters, .. } = self.clone();
        let mut options =
            TransferOptions { streams, priority, bandwidth_limit, filters, ..Default::default() };
        for (option, field) in tree_fields(&mut options) {
            *field = self.tree.has(option.row().tree);
        }
        options
    }
}

/// The tree options that are set.
pub fn tree_flags(options: &TransferOptions) -> impl Iterator<Item = Opt> + use<> {
    let flags = tree_fields(&mut options.clone()).map(|(option, is_set)| is_set.then_some(option));
    flags.into_iter().flatten()
}

/// The JSON field of each tree option. The list cannot grow, because released clients reject unknown fields.
pub fn tree_fields(options: &mut TransferOptions) -> [(Opt, &mut bool); 13] {
    [
        (Opt::SkipUnchanged, &mut options.skip_unchanged),
        (Opt::Checksum, &mut options.checksum),
        (Opt::Delete, &mut options.delete),
        (Opt::DryRun, &mut options.dry_run),
        (Opt::HardLinks, &mut options.hard_links),
        (Opt::Xattrs, &mut options.xattrs),
        (Opt::Acls, &mut options.acls),
        (Opt::Owner, &mut options.owner),
        (Opt::Group, &mut options.group),
        (Opt::NumericIds, &mut options.numeric_ids),
        (Opt::Devices, &mut options.devices),
        (Opt::Specials, &mut options.specials),
        (Opt::OneFileSystem, &mut options.one_file_system),
    ]
}

/// The option behind a JSON field or flag.
#[must_use]
pub fn from_json_name(name: &str) -> Option<Opt> {
    match name {
        "filters" | "rules" => Some(Opt::Filter),
        "paths" => Some(Opt::FilesFrom),
        "user" => Some(Opt::Chown),
        // The JSON types check the exact spelling when they are parsed.
        _ => {
            let letters = name.replace('_', "");
            Opt::ALL.iter().copied().find(|option| option.name().eq_ignore_ascii_case(&letters))
        }
    }
}
