//! Decides which entries in a release belong to the site: those that the release's rules exclude, and those that an
//! earlier release has excluded and a switch has carried over.
use dwcp_abi::disk::ReleaseRules;
use dwcp_abi::wire::TreeOptions;
use dwcp_fstree::{Filters, Request, Side};

use super::Release;
use super::layout::Tag;
use super::records::{Paths, read_paths};
use super::walk::{Visited, ancestors};
use crate::error::Error;

/// The exclusions of one release.
#[derive(Default)]
pub(super) struct Exclusions {
    filters: Filters,
    /// The paths that the rules see start with this: the release's name and a slash, or nothing.
    prefix: Vec<u8>,
    carried: Paths,
}

impl Release {
    /// Records the order's rules, because later switches need them after the order has ended.
    pub(super) fn store_rules(&self, options: TreeOptions, filters: &[u8]) -> Result<(), Error> {
        self.records.write_rules(self.tag, ReleaseRules { options, is_named: self.is_named }, filters)
    }

    /// The rules of the order `tag`, and the paths that were carried into its release.
    pub(super) fn exclusions(&self, tag: Tag) -> Result<Exclusions, Error> {
        let carried = read_paths(&self.records.carried(tag))?;
        Ok(Exclusions { carried, ..self.rules(tag, Side::Receiver)? })
    }

    /// The rules of the order `tag` for one side.
    pub(super) fn rules(&self, tag: Tag, side: Side) -> Result<Exclusions, Error> {
        let Some((header, field)) = self.records.read_rules(tag)? else { return Ok(Exclusions::default()) };
        let filters = Request::of_order(header.options, &field)?.filters(side)?;
        let prefix = if header.is_named { [&self.layout.name[..], b"/"].concat() } else { Vec::new() };
        Ok(Exclusions { filters, prefix, carried: Paths::new() })
    }
}

impl Exclusions {
    pub(super) fn is_empty(&self) -> bool {
        self.filters.is_empty() && !self.has_carried_paths()
    }

    pub(super) fn has_carried_paths(&self) -> bool {
        !self.carried.is_empty()
    }

    /// Whether an entry or one of its ancestors is excluded.
    pub(super) fn covers(&self, entry: &Visited<'_>) -> bool {
        let matches = |path: &[u8], is_directory| {
            self.carried.contains(path)
                || self.filters.exclude(&[&self.prefix, &path[1..]].concat(), || is_directory)
        };
        if self.is_empty() || entry.path.is_empty() {
            return false;
        }
        matches(entry.path, entry.is_directory()) || ancestors(entry.path).any(|path| matches(path, true))
    }
}
