//! The checks that a member applies before it takes a copy into its pool, or sends one out of it. They use only the
//! records and the member's own configuration and disk.
use std::collections::BTreeMap;

use super::catalog::{DataSet, Names};
use super::view::{Transfer, View};

/// A member's own pool.
#[derive(Debug, Clone, Default)]
pub struct LocalPool {
    /// The size of the pool.
    pub bytes: u64,
    /// The members that may store in it.
    pub admits: Names,
    /// The size of each complete copy on disk, by the ID of its data set. The catalog may not list all of them.
    pub stored: BTreeMap<String, u64>,
}

/// Why a member refuses to take part in the transfer of a data set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// The data set was removed or has expired.
    #[error("the data set was removed or has expired")]
    Ended,
    /// The rule does not allow a copy on this member.
    #[error("the data set's rule does not allow a copy on {0}")]
    NotEligible(String),
    /// The pool does not admit this member.
    #[error(
        "{0} may not store in the pool; add it to `--members` with `dwcp exports add NAME DIRECTORY --pool SIZE`"
    )]
    NotAdmitted(String),
    /// The order's author may not create this copy.
    #[error("only the data set's author creates the first copies, and only a holder passes its copy on")]
    NotHolder,
    /// The order's content is not that of the data set.
    #[error("the order's manifest is not that of the data set")]
    Manifest,
    /// The member already has or receives a copy.
    #[error("the pool already has or receives a copy")]
    Duplicate,
    /// The pool is too full.
    #[error(
        "the pool has room for {room} bytes, but the data set has {needed}; raise `--pool` with `dwcp exports add`"
    )]
    Full {
        /// The unused part of the pool.
        room: u64,
        /// The size of the data set.
        needed: u64,
    },
    /// The member is not a reader.
    #[error("{0} may not read the data set; add it with `dwcp datasets change NAME --readers SELECTOR`")]
    NotReader(String),
}

impl View {
    /// Checks that `member` may receive a copy. `transfer.order` is `u64::MAX` for an order that does not exist yet,
    /// so that earlier orders keep their reservations. `manifest` is the order's.
    ///
    /// # Errors
    /// The first rule that the transfer violates.
    pub fn check_receive(
        &self,
        set: &DataSet,
        transfer: &Transfer,
        manifest: Option<&str>,
        pool: &LocalPool,
    ) -> Result<(), Denial> {
        let member = transfer.target.as_deref().unwrap_or_default();
        let requester = set.requester(&transfer.author);
        require(!set.has_ended(self.agreed_ms), || Denial::Ended)?;
        require(set.eligible.contains(member), || Denial::NotEligible(member.to_owned()))?;
        require(pool.admits.contains(requester), || Denial::NotAdmitted(requester.to_owned()))?;
        if transfer.sources.is_empty() {
            require(set.author.as_ref() == Some(&transfer.author), || Denial::NotHolder)?;
        } else {
            require(transfer.sources == [transfer.author.as_str()], || Denial::NotHolder)?;
            require(manifest.is_some() && manifest == set.manifest.as_deref(), || Denial::Manifest)?;
        }
        let is_stored = pool.stored.contains_key(&set.id);
        if is_stored && !set.is_damaged_at(member) {
            // A running order may have just completed this copy.
            return require(transfer.order != u64::MAX, || Denial::Duplicate);
        }
        let mut used = pool.stored.values().fold(0_u64, |sum, &bytes| sum.saturating_add(bytes));
        // Reservations are not stored. Of the running orders, the one with the lower ID gets the space.
        for earlier in self
            .transfers
            .iter()
            .filter(|other| other.order < transfer.order && other.target == transfer.target)
        {
            require(earlier.set != set.id, || Denial::Duplicate)?;
            let other =
                self.catalog.sets.get(&earlier.set).filter(|other| !pool.stored.contains_key(&other.id));
            // An order that this pool will refuse reserves nothing.
            let other = other.filter(|other| pool.admits.contains(other.requester(&earlier.author)));
            used = used.saturating_add(other.map_or(0, |other| other.rule.bytes));
        }
        let room = pool.bytes.saturating_sub(used);
        // A damaged copy is repaired in the space that it already has.
        let needed = if is_stored { 0 } else { set.rule.bytes };
        require(room >= needed, || Denial::Full { room, needed })
    }

    /// Checks that `member` may send its copy to the pools of `targets` for an order of `author`.
    ///
    /// # Errors
    /// The first rule that the order violates.
    pub fn check_pass_on(
        &self,
        set: &DataSet,
        member: &str,
        author: &str,
        targets: &[String],
    ) -> Result<(), Denial> {
        require(!set.has_ended(self.agreed_ms), || Denial::Ended)?;
        require(author == member, || Denial::NotHolder)?;
        let outsider = targets.iter().find(|target| !set.eligible.contains(*target));
        outsider.map_or(Ok(()), |target| Err(Denial::NotEligible(target.clone())))
    }

    /// Checks that all these members may read the data set.
    ///
    /// # Errors
    /// The first member that may not.
    pub fn check_fetch<'a>(
        &self,
        set: &DataSet,
        members: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), Denial> {
        require(!set.has_ended(self.agreed_ms), || Denial::Ended)?;
        let outsider = members.into_iter().find(|member| !set.is_reader(member));
        outsider.map_or(Ok(()), |member| Err(Denial::NotReader(member.to_owned())))
    }
}

fn require(holds: bool, denial: impl FnOnce() -> Denial) -> Result<(), Denial> {
    if holds { Ok(()) } else { Err(denial()) }
}
