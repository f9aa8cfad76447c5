//! Names releases, trees, sites and commands in messages.
use dwcp_orchestration::order::OrderId;
use dwcp_orchestration::release::{Catalog, Group, Origin, Release, Tree};
use dwcp_outcome::text::clean;

/// A command that an operator can paste, such as `dwcp releases abort till/live --to country=fr`.
pub(super) fn command(catalog: &Catalog, group: &Group, verb: &str) -> String {
    format!("dwcp releases {verb} {}{}", shell_word(&group.record.path), selector_option(catalog, group))
}

/// Such a command that names a release, so that it is refused once another has replaced that.
pub(super) fn command_for(catalog: &Catalog, group: &Group, verb: &str, release: &Release) -> String {
    let is_unique = |name: &&str| group.record.releases().filter(|it| it.is_called(name)).count() == 1;
    let name = release.name().filter(|name| is_unique(name) && !name.starts_with('-'));
    let name = name.map_or_else(|| release.id.to_string(), str::to_owned);
    format!(
        "dwcp releases {verb} {} {name}{}",
        shell_word(&group.record.path),
        selector_option(catalog, group)
    )
}

fn selector_option(catalog: &Catalog, group: &Group) -> String {
    let path = &group.record.path;
    let is_other = |it: &Group| {
        it.record.path == *path
            && !it.is(group)
            && (it.record.desired().is_some() || it.origin == Origin::Stored)
    };
    let is_needed = group.origin != Origin::Once && catalog.groups().iter().any(is_other);
    if is_needed { format!(" --to {}", shell_word(&group.record.selector)) } else { String::new() }
}

/// Quotes a word for a command that an operator may paste into a shell.
pub(super) fn shell_word(text: &str) -> String {
    // The quoting library would also quote the `=` and the `,` of a selector.
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"=,._-/".contains(&byte))
    {
        return text.to_owned();
    }
    // Only a null byte cannot be quoted, and neither a path nor a selector has one.
    shlex::try_quote(text).unwrap_or_default().into_owned()
}

/// `v42`, or else the start of the digest, or else `order 17`.
pub(super) fn label(release: &Release) -> String {
    release.name().map_or_else(|| unnamed(release.id, release.digest()), str::to_owned)
}

pub(super) fn unnamed(id: OrderId, digest: Option<&str>) -> String {
    digest.and_then(|digest| digest.get(..LABEL_DIGITS)).map_or_else(|| format!("order {id}"), str::to_owned)
}

/// Names the trees at one path.
pub(super) struct TreeNames<'a> {
    catalog: &'a Catalog,
    /// The releases whose names apply, the preferred ones first.
    releases: Vec<&'a Release>,
}

impl<'a> TreeNames<'a> {
    pub(super) fn at(catalog: &'a Catalog, path: &str) -> Self {
        let groups = catalog.groups().iter().rev().filter(|it| it.record.path == path);
        Self { catalog, releases: groups.flat_map(|it| it.record.releases()).collect() }
    }

    /// Prefers the names of one group.
    pub(super) fn new(catalog: &'a Catalog, group: &'a Group) -> Self {
        let mut names = Self::at(catalog, &group.record.path);
        names.releases.splice(..0, group.record.releases());
        names
    }

    /// A tree has the name of its order unless its content differs, or else that of any release with its content.
    pub(super) fn of(&self, tree: &Tree) -> Option<String> {
        let digest = tree.digest.as_deref();
        let fits = |other: Option<&str>| digest.zip(other).is_none_or(|(own, other)| own == other);
        let own = self.releases.iter().find(|it| it.id == tree.order && fits(it.digest()));
        let equal = self.releases.iter().filter(|it| digest.is_some() && it.digest() == digest);
        let archived = || self.catalog.order(tree.order).filter(|it| fits(it.digest()))?.order.release_name();
        let name = own.into_iter().chain(equal).find_map(|release| release.name()).or_else(archived);
        name.map(str::to_owned)
            .or_else(|| (tree.order > 0 || digest.is_some()).then(|| unnamed(tree.order, digest)))
    }
}

/// `lima, lyon, oslo and 4 more`
pub(super) fn listed(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| clean(name.as_ref().as_bytes())).collect();
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

const LABEL_DIGITS: usize = 12;
const NAMES_MAX: usize = 3;
