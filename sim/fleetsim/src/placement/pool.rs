//! The true content of a simulated pool. `crates/fleet/order-storage/src/pool.rs` has the real layout.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_member::swarm::{FoundDamage, LocalPath, ManifestRoot, OrderKey, StoredCopy};
use dwcp_orchestration::placement::{Damage, Rule};

/// The disk of one member.
#[derive(Default)]
pub(super) struct Pool {
    pub(super) size_bytes: u64,
    /// By the name of their directory.
    pub(super) copies: BTreeMap<String, Copy>,
    /// The orders whose receivers have stored their result. Such a receiver does not fill its copy again.
    pub(super) finished: BTreeSet<OrderKey>,
    /// Whether its dataplane reports every copy as intact, and some of the other members' copies as damaged.
    pub(super) is_byzantine: bool,
}

/// One directory in a pool.
pub(super) struct Copy {
    pub(super) rule: Rule,
    /// One bit for each piece whose content is right.
    pub(super) pieces: u32,
    /// The mtime of the manifest, which only a complete copy has.
    pub(super) verified_ms: Option<u64>,
    /// The virtual time at which a verification last read pieces without finding damage.
    pub(super) read_ms: Option<u64>,
}

impl Pool {
    /// The copy in a directory, if it has its manifest.
    pub(super) fn complete(&self, directory: &str) -> Option<&Copy> {
        self.copies.get(directory).filter(|copy| copy.verified_ms.is_some())
    }

    pub(super) fn is_intact(&self, directory: &str) -> bool {
        self.complete(directory).is_some_and(|copy| copy.pieces == ALL_PIECES)
    }

    /// The size of the complete copies.
    pub(super) fn used_bytes(&self) -> u64 {
        self.copies.values().filter(|copy| copy.verified_ms.is_some()).map(|copy| copy.rule.bytes).sum()
    }

    pub(super) fn fill(&self) -> f64 {
        self.used_bytes() as f64 / self.size_bytes as f64
    }

    pub(super) fn list(&self) -> Vec<StoredCopy> {
        let describe = |(name, copy): (&String, &Copy)| StoredCopy {
            name: name.clone(),
            rule: copy.rule.to_bytes(),
            root: copy.verified_ms.map(|_| root(&copy.rule.name)),
            verified_ms: copy.verified_ms.unwrap_or(0),
            bytes: copy.verified_ms.map_or(0, |_| copy.rule.bytes),
            files: copy.verified_ms.map_or(0, |_| copy.rule.files),
        };
        self.copies.iter().map(describe).collect()
    }
}

impl Copy {
    /// A directory that has only its rule.
    pub(super) fn empty(rule: Rule) -> Self {
        Self { rule, pieces: 0, verified_ms: None, read_ms: None }
    }

    pub(super) fn piece_bytes(&self) -> u64 {
        self.rule.bytes.div_ceil(PIECES.into())
    }

    /// The dataplane's report on a wrong piece that it has read at the virtual time `now_ms`.
    pub(super) fn damage(&self, now_ms: u64) -> FoundDamage {
        let text = "a file has other content".to_owned();
        let damage = Damage { text, verified_ms: self.verified_ms.unwrap_or(0) };
        FoundDamage { damage, found_ns: now_ms * 1_000_000 }
    }
}

/// The digest of a data set's manifest.
pub(super) fn root(name: &str) -> ManifestRoot {
    blake3::hash(name.as_bytes()).into()
}

/// The name of the directory that a path below a pool refers to.
pub(super) fn directory(path: &LocalPath) -> String {
    String::from_utf8_lossy(&path.path).into_owned()
}

/// The source of a new data set. Its path states its size and its name.
pub(super) struct Source {
    pub(super) name: String,
    pub(super) bytes: u64,
}

impl Source {
    pub(super) fn path(&self) -> String {
        format!("/sources/{}/{}", self.bytes, self.name)
    }

    pub(super) fn at(path: &LocalPath) -> Self {
        let path = String::from_utf8_lossy(&path.path);
        let fields = path.strip_prefix("/sources/").and_then(|rest| rest.split_once('/'));
        let (bytes, name) = fields.expect("the path is that of a source");
        Self { name: name.to_owned(), bytes: bytes.parse().expect("the size is a number") }
    }
}

/// Every copy has this many pieces, so the read-back before a deletion finds one damaged piece in half of the cases.
pub(super) const PIECES: u32 = u32::BITS;
pub(super) const ALL_PIECES: u32 = u32::MAX;
