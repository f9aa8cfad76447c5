//! Builds the stages of a receiver from its plan.
use super::Receiver;
use crate::destination::target::Root;
use crate::error::TreeError;
use crate::filters::MergeFiles;
use crate::plan::Plan;
use crate::receive::admission::Gate;
use crate::receive::context::Context;
use crate::receive::deletion::deleting::Deletion;
use crate::receive::deletion::protection::Protection;
use crate::receive::file_list::ReceivedList;
use crate::receive::ledger::Ledger;
use crate::receive::placer::Placer;
use crate::receive::resources::Resources;
use crate::receive::sync::Decider;
use crate::receive::tree::Tree;
use crate::receive::write::writer::Writer;

impl Receiver {
    /// Creates a receiver for `root`.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the destination, another directory or a name of a user cannot be used.
    pub fn open(root: Root, plan: Plan, mut resources: Resources) -> Result<Self, TreeError> {
        let Plan {
            mut policies,
            notes,
            scope,
            filters,
            search,
            paths,
            boundary,
            backups,
            owners,
            chmod,
            long_list,
        } = plan;
        policies.quick_check.placed_since = resources.placed_since;
        let root_files = if paths.has_list { MergeFiles::All } else { MergeFiles::OfParents };
        let tree = Tree::open(root, policies, paths, &resources)?;
        let ledger = Ledger::new(policies, notes, &mut resources);
        let mut cx = Context::open(policies, tree, ledger, &mut resources)?;
        cx.attributes.filter = filters.attributes();
        let gate = Gate::new(&cx, scope, &mut resources);
        let decider = Decider::open(&cx, &owners, chmod, &resources)?;
        let rules_journal = resources.rules_journal.take().filter(|_| !policies.is_dry_run());
        let protection = Protection::new(filters, root_files, &cx.tree.destination, rules_journal);
        let placer = Placer::open(&mut cx, protection, backups, &mut resources)?;
        let mut writer = Writer::open(&mut cx, placer, search, &mut resources)?;
        // This consumes the previous attempt's file, so nothing may fail after it.
        writer.placer.resume_counts(&mut cx, resources.counts);
        let file_list = ReceivedList::new(resources.file_lists);
        Ok(Self {
            cx,
            gate,
            decider,
            writer,
            deletion: Deletion::new(boundary),
            long_list,
            file_list,
            commit: Default::default(),
        })
    }
}

#[cfg(test)]
impl Receiver {
    /// The receiver of the operator's transfer to a local path.
    pub(crate) fn at(path: &std::path::Path, tree: dwcp_abi::wire::TreeOptions) -> Self {
        use crate::plan::{Capabilities, Job, Request, Rights, Transfer};
        let request = Request { tree, ..Request::default() };
        let job = Job::Transfer(Transfer::default());
        let plan = Plan::resolve(&request, &job, Rights::Operator, Capabilities::of_process()).unwrap();
        let destination = path.as_os_str().as_encoded_bytes().to_vec();
        Self::open(Root::Local { destination }, plan, Resources::default()).unwrap()
    }
}
