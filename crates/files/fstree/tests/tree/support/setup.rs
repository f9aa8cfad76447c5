//! Builds scanners and receivers from a job's options, through the same plans as in the product.
use std::path::Path;

use dwcp_abi::wire::TreeOptions;
use dwcp_fstree::{
    BackupDir, Capabilities, Job, Limits, Plan, Receiver, Request, Resources, Rights, Root, ScanPlan,
    Scanner, Source, SyncSpec, Transfer, TreeError,
};

use super::TAG;

/// The first attempt of a transfer. The default is a plain copy with the operator's rights.
pub(crate) struct Setup {
    pub(crate) request: Request,
    pub(crate) transfer: Transfer,
    rights: Rights,
    resources: Resources,
}

impl Default for Setup {
    fn default() -> Self {
        Self::of(TreeOptions::NONE)
    }
}

impl Setup {
    pub(crate) fn of(tree: TreeOptions) -> Self {
        Self {
            request: Request { tree, ..Request::default() },
            transfer: Transfer { attempt: 1, ..Transfer::default() },
            rights: Rights::Operator,
            resources: Resources { tag: TAG, ..Resources::default() },
        }
    }

    pub(crate) fn sync(mut self, spec: &SyncSpec) -> Self {
        self.request.tree = self.request.tree.with(TreeOptions::SYNC, true);
        self.request.sync = spec.clone();
        self
    }

    pub(crate) fn rules(mut self, rules: &[u8]) -> Self {
        self.request.rules = rules.to_vec();
        self
    }

    pub(crate) fn max_delete(mut self, limit: u64) -> Self {
        self.request.max_delete = Some(limit);
        self
    }

    pub(crate) fn backing_up(mut self, backups: BackupDir) -> Self {
        self.request.backup_dir = backups.canonical.as_os_str().as_encoded_bytes().to_vec();
        self.resources.backup_dir = Some(backups);
        self
    }

    /// Allows deltas for files of all sizes.
    pub(crate) fn deltas(mut self) -> Self {
        self.transfer.uses_deltas = true;
        self.transfer.takes_patches = true;
        self
    }

    pub(crate) fn write_only(self) -> Self {
        Self { rights: Rights::Export { may_read: false, is_privileged: true }, ..self }
    }

    pub(crate) fn privileged(self) -> Self {
        Self { rights: Rights::Export { may_read: true, is_privileged: true }, ..self }
    }

    pub(crate) fn unprivileged(self) -> Self {
        Self { rights: Rights::Export { may_read: true, is_privileged: false }, ..self }
    }

    pub(crate) fn placed_since(self, since: Option<(i64, i64)>) -> Self {
        self.with(|resources| resources.placed_since = since)
    }

    pub(crate) fn spilling_to(self, state: &Path) -> Self {
        self.with(|resources| resources.state = Some(state.to_owned()))
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut Resources)) -> Self {
        change(&mut self.resources);
        self
    }

    pub(crate) fn scanner(&self, sources: Vec<Source>) -> Scanner {
        self.limited_scanner(sources, Limits::default())
    }

    pub(crate) fn limited_scanner(&self, sources: Vec<Source>, limits: Limits) -> Scanner {
        let plan = ScanPlan::resolve(&self.request, sources.len(), self.transfer.attempt).unwrap();
        let plan = if self.transfer.fetched.is_some() { plan.for_fetch(&self.request) } else { plan };
        Scanner::new(sources, plan, limits)
    }

    pub(crate) fn open(self, root: Root) -> Result<Receiver, TreeError> {
        let job = Job::Transfer(self.transfer);
        let plan = Plan::resolve(&self.request, &job, self.rights, Capabilities::of_process()).unwrap();
        Receiver::open(root, plan, self.resources)
    }
}
