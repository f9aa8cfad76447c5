//! Decides when a receiver may write an order's files. Orders whose destinations overlap are applied one after the
//! other, in the order of their IDs.
//!
//! A part waits only for lower IDs, and every member sees the same IDs, so parts cannot wait for each other in a cycle.
use super::record::{Order, OrderId};

/// An order that writes, or has written, to paths of this node.
#[derive(Debug, Clone)]
pub struct Claim {
    /// The order's ID.
    pub id: OrderId,
    /// The state of this node's part.
    pub stage: Stage,
    /// The paths that are known so far.
    pub footprint: Footprint,
    /// Whether `footprint` is final, and includes the paths without symbolic links.
    pub is_resolved: bool,
}

/// The state of a receiver's part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// It has not written anything yet.
    Pending,
    /// It has started and not ended.
    Started,
    /// It has finished.
    Done,
}

/// Whether a part may write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Clearance {
    /// No other order is in its way.
    #[default]
    Granted,
    /// The destinations of earlier orders are not known yet.
    Undecided,
    /// This earlier order must end here first.
    After(OrderId),
    /// This later order has finished here, so the part would replace newer files.
    Superseded(OrderId),
}

/// The clearance of the order `id`. An order without a claim writes to no path, and needs none.
pub fn clearance(claims: &[Claim], id: OrderId) -> Clearance {
    let Some(own) = claims.iter().find(|claim| claim.id == id) else { return Clearance::Granted };
    let overlaps = |claim: &&Claim| claim.footprint.overlaps(&own.footprint);
    // A later order gets ahead only if it ran under release 0.2.0, or if an export was moved since.
    let mut later = claims.iter().filter(|claim| claim.id > id && claim.stage == Stage::Done);
    if let Some(newer) = later.find(overlaps) {
        return Clearance::Superseded(newer.id);
    }
    let earlier = || claims.iter().filter(|claim| claim.id < id && claim.stage != Stage::Done);
    if let Some(oldest) = earlier().filter(overlaps).map(|claim| claim.id).min() {
        return Clearance::After(oldest);
    }
    // A started part had its clearance before control restarted. Stopping it would delete its partial files.
    let is_unknown = earlier().any(|claim| !claim.is_resolved || !own.is_resolved);
    if is_unknown && own.stage == Stage::Pending { Clearance::Undecided } else { Clearance::Granted }
}

/// The subtrees that an order may change at a receiver. It errs on the large side, which only delays an order.
#[derive(Debug, Clone, Default)]
pub struct Footprint {
    /// The components of absolute paths, in lower case because the file system may fold case.
    subtrees: Vec<Vec<String>>,
}

impl Footprint {
    /// Adds what an order changes if `destination` is its absolute path at this node. A trailing slash means that the
    /// destination is a directory.
    pub fn add(&mut self, order: &Order, author: &str, destination: &str) {
        // Without the slash, a single file takes the destination's own name unless that is a directory.
        let is_directory = names_directory(destination);
        let name = if is_directory { arriving_name(order, author).unwrap_or_default() } else { "" };
        self.push(&format!("{destination}/{name}"));
        let Some(backup_dir) = &order.merge().safeguards.backup_dir else { return };
        if backup_dir.starts_with('/') {
            return self.push(backup_dir);
        }
        self.push(&format!("{destination}/{backup_dir}"));
        // If the destination is a file, a relative path starts at its parent.
        if !is_directory {
            self.push(&format!("{destination}/../{backup_dir}"));
        }
    }

    /// Whether a subtree of one footprint contains a subtree of the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        let is_nested = |one: &[String], two: &[String]| one.starts_with(two) || two.starts_with(one);
        self.subtrees.iter().any(|one| other.subtrees.iter().any(|two| is_nested(one, two)))
    }

    fn push(&mut self, path: &str) {
        let mut components = Vec::new();
        for component in path.split('/') {
            match component {
                "" | "." => {}
                ".." => drop(components.pop()),
                name => components.push(name.to_lowercase()),
            }
        }
        self.subtrees.push(components);
    }
}

/// The only name that an order creates in its destination, if the order itself tells it.
pub(super) fn arriving_name<'a>(order: &'a Order, author: &str) -> Option<&'a str> {
    // An export arrives as its contents. Any absolute path may be an export, except at the author's own node.
    let is_absolute = order.from.path().is_some_and(|path| path.starts_with('/'));
    if is_absolute && order.sources != [author] { None } else { order.source_name() }
}

pub(super) fn names_directory(path: &str) -> bool {
    path.ends_with('/') || path.ends_with("/.")
}

#[cfg(test)]
mod tests {
    use super::super::tests::{merging, order};
    use super::super::{Location, Safeguards};
    use super::*;

    /// The footprint of `SOURCE DESTINATION`, submitted at `author`. The source is at paris.
    fn footprint(words: &str, author: &str) -> Footprint {
        let (from, destination) = words.split_once(' ').unwrap();
        let mut footprint = Footprint::default();
        footprint.add(&Order { from: Location::Export(from.into()), ..order() }, author, destination);
        footprint
    }

    fn claim(id: OrderId, stage: Stage, destination: &str) -> Claim {
        Claim { id, stage, footprint: footprint(&format!("e/v/ {destination}"), "rome"), is_resolved: true }
    }

    #[test]
    fn orders_overlap_if_one_can_change_an_entry_of_the_other() {
        for (one, two, overlaps) in [
            ("e/old/ /d/live/", "e/new/ /d/live", true),
            ("e/file /d/zz/sub/", "e/tree/ /d/zz/", true),
            ("e/file /d/zz/sub/", "e/zz /d/", true),
            ("e/a /d/current", "e/b /d//./current", true),
            ("e/a/. /d/Live/", "e/b /d/live/", true),
            ("e /d/", "e/b /d/", true),
            ("/srv/a /d/", "e/b /d/", true),
            ("e/a /d/", "e/b /d/", false),
            ("e/a/ /d/live/", "e/a/ /d/live2/", false),
        ] {
            assert_eq!(footprint(one, "rome").overlaps(&footprint(two, "rome")), overlaps, "{one}, {two}");
            assert_eq!(footprint(two, "rome").overlaps(&footprint(one, "rome")), overlaps, "{two}, {one}");
        }
        assert!(!footprint("/srv/a /d/", "paris").overlaps(&footprint("/srv/b /d/", "paris")));
    }

    #[test]
    fn the_backup_directory_is_part_of_the_footprint() {
        let safeguards = Safeguards { max_delete: None, backup_dir: Some("../old".into()) };
        let mut backing_up = Footprint::default();
        backing_up.add(&merging(false, safeguards), "rome", "/d/live/");
        assert!(backing_up.overlaps(&footprint("e/a/ /d/old/", "rome")));
        assert!(!backing_up.overlaps(&footprint("e/a/ /d/other/", "rome")));
    }

    #[test]
    fn a_part_waits_for_every_earlier_overlapping_part_even_if_that_one_waits() {
        let claims = [
            claim(1, Stage::Done, "/d/"),
            claim(2, Stage::Started, "/d/a/"),
            claim(3, Stage::Pending, "/d/"),
            claim(4, Stage::Pending, "/d/b/"),
            claim(5, Stage::Pending, "/other/"),
            claim(6, Stage::Started, "/d/a/"),
        ];
        let expected = [
            Clearance::Granted,
            Clearance::After(2),
            Clearance::After(3),
            Clearance::Granted,
            Clearance::After(2),
        ];
        assert_eq!([2, 3, 4, 5, 6].map(|id| clearance(&claims, id)), expected);
    }

    #[test]
    fn an_order_never_follows_a_later_one() {
        let claims = [claim(1, Stage::Started, "/d/a/"), claim(2, Stage::Done, "/d/")];
        assert_eq!(clearance(&claims, 1), Clearance::Superseded(2));
    }

    #[test]
    fn only_a_pending_part_waits_for_links_to_be_resolved() {
        let first = Claim { is_resolved: false, ..claim(1, Stage::Pending, "/a/") };
        let claims = [first, claim(2, Stage::Pending, "/b/"), claim(3, Stage::Started, "/c/")];
        let expected = [Clearance::Granted, Clearance::Undecided, Clearance::Granted];
        assert_eq!([1, 2, 3].map(|id| clearance(&claims, id)), expected);
    }
}
