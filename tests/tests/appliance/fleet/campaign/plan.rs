//! Derives the actions of a round from its seed alone, so that a round can be replayed without the earlier ones.
use super::sites::SITES;
use super::tree::Tree;

/// A site, counted from the *victim*: site 0 is the one that the round's faults hit. The victim holds a copy of the
/// round's data set, so its name is known only after the cluster has placed that copy.
pub(super) type Offset = usize;

#[derive(Debug)]
pub(super) struct RoundPlan {
    pub(super) seed: u64,
    /// The data set that is stored before the faults, and the index of its author.
    pub(super) store: Store,
    pub(super) store_author: usize,
    /// Selects the victim among the holders of that data set.
    pub(super) victim_choice: usize,
    pub(super) outage: Outage,
    pub(super) duration: OutageDuration,
    pub(super) damage: Option<Damage>,
    pub(super) orders: Vec<Order>,
    /// How many of the orders are submitted before the outage, which then interrupts them.
    pub(super) orders_before_outage: usize,
    /// A data set whose first copies are in transfer when the outage starts.
    pub(super) interrupted_store: Option<Store>,
    /// Whether a rebalance starts just before the outage.
    pub(super) rebalances: bool,
    pub(super) reader: Offset,
    pub(super) release: Release,
}

/// An atomic order to the sites with a label, which is submitted just before the outage.
#[derive(Debug)]
pub(super) struct Release {
    /// The order's idempotency key, and the name of its source directory.
    pub(super) name: String,
    pub(super) kind: ReleaseKind,
    /// The source, which is also the author.
    pub(super) source: Offset,
    /// A site that gets the label only after the outage. It is never the source.
    pub(super) latecomer: Offset,
    pub(super) waits_for_all: bool,
    pub(super) large_file_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseKind {
    /// The latecomer must keep its previous release.
    Once,
    /// The latecomer must get the release, although the source's files are removed before.
    Keep,
    /// One file of the source is replaced during the outage, and every receiver must get that version.
    Watch,
}

#[derive(Debug)]
pub(super) struct Store {
    pub(super) name: String,
    pub(super) copies: usize,
    pub(super) files: usize,
    /// Whether it expires after a day, which no campaign reaches by a correct clock.
    pub(super) has_lifetime: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    /// SIGKILL for the whole node, which stays down.
    Crash,
    /// SIGKILL for this daemon, which the supervisor restarts.
    Kill(&'static str),
    /// The victim loses its network. The others keep their quorum.
    Isolation,
    /// The victim and one other site are cut off from the other three, and only one side has a quorum.
    Split,
    /// The victim's wall clock is off by this much, in the syntax of libfaketime, until the outage ends.
    ClockStep(&'static str),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum OutageDuration {
    Milliseconds(u64),
    /// Until the other holders have replaced the victim's copy, which leaves a surplus copy when the victim returns.
    UntilReplaced,
}

/// Damage to one file of the victim's copy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Damage {
    pub(super) file: usize,
    pub(super) kind: DamageKind,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum DamageKind {
    Delete,
    Truncate,
    /// One byte changes, while the size and the modification time stay.
    FlipByte,
}

#[derive(Debug)]
pub(super) struct Order {
    /// The order's idempotency key, and the name of its source directory.
    pub(super) name: String,
    pub(super) author: Offset,
    pub(super) source: Offset,
    pub(super) receivers: Vec<Offset>,
    pub(super) destination: &'static str,
    pub(super) deletes: bool,
    pub(super) large_file_bytes: usize,
    /// Bit `n` says whether the tree has `SMALL_FILES[n]`.
    pub(super) small_files: usize,
}

impl RoundPlan {
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let store = Store::draw(format!("set-{seed}"), &mut random);
        let outage = match random.below(8) {
            0..=2 => Outage::Crash,
            3 => Outage::Kill(random.choose(&["dwcp-control", "dwcp-dataplane"])),
            4 => Outage::Isolation,
            5 => Outage::Split,
            _ => Outage::ClockStep(random.choose(&["+2d", "+2d", "+10m", "-2d"])),
        };
        // Only a second holder can replace or repair a copy, and only with a quorum.
        let has_second_holder = store.copies > 1;
        let can_be_replaced = has_second_holder && matches!(outage, Outage::Crash | Outage::Isolation);
        let duration = if can_be_replaced && random.percent(40) {
            OutageDuration::UntilReplaced
        } else {
            OutageDuration::Milliseconds(1000 + random.below(2000) as u64)
        };
        let kind = random.choose(&[DamageKind::Delete, DamageKind::Truncate, DamageKind::FlipByte]);
        let damage = Damage { file: random.below(store.files), kind };
        let damage = (has_second_holder && random.percent(50)).then_some(damage);
        let order_count = 2 + random.below(2);
        let orders_before_outage = random.below(order_count);
        let mut orders = Vec::new();
        for index in 0..order_count {
            // During the outage, the victim could neither accept an order nor scan its source.
            let first_usable = usize::from(index >= orders_before_outage);
            orders.push(Order::draw(format!("order-{seed}-{index}"), first_usable, &mut random));
        }
        Self {
            seed,
            store,
            store_author: random.below(SITES),
            victim_choice: random.below(SITES),
            outage,
            duration,
            damage,
            orders,
            orders_before_outage,
            interrupted_store: random.percent(25).then(|| Store::draw(format!("late-{seed}"), &mut random)),
            rebalances: random.percent(40),
            reader: random.below(SITES),
            release: Release::draw(format!("release-{seed}"), &mut random),
        }
    }
}

impl Store {
    fn draw(name: String, random: &mut Random) -> Self {
        let copies = random.choose(&[1, 2, 2, 2, 3]);
        Self { name, copies, files: 20 + random.below(60), has_lifetime: random.percent(70) }
    }

    /// Each file is too large to be packed and so has its own piece. A spot check then usually misses a damaged one.
    pub(super) fn tree(&self) -> Tree {
        let mut tree = Tree::default();
        for file in 0..self.files {
            tree.add_random(&Self::file_name(file), 17_000, &self.name);
        }
        tree
    }

    pub(super) fn file_name(file: usize) -> String {
        format!("{}/{file}", file % 3)
    }
}

impl Order {
    fn draw(name: String, first_usable: Offset, random: &mut Random) -> Self {
        let author = first_usable + random.below(SITES - first_usable);
        let source = first_usable + random.below(SITES - first_usable);
        // The victim and one other site always receive, unless they are the source.
        let mut receivers: Vec<Offset> = (0..SITES).filter(|&site| site < 2 || random.percent(40)).collect();
        receivers.retain(|&site| site != source);
        Self {
            name,
            author,
            source,
            receivers,
            // Most orders overlap: their destinations are equal, or one contains the other.
            destination: random.choose(&["live", "live", "live", "live/nested", "other"]),
            deletes: random.percent(70),
            // Very unequal sizes let a later order overtake an earlier one.
            large_file_bytes: random.choose(&[1_000, 100_000, 1_000_000]),
            small_files: random.below(1 << SMALL_FILES.len()),
        }
    }

    /// All orders draw from the same names, so that they overwrite and delete each other's files.
    pub(super) fn tree(&self) -> Tree {
        let mut tree = Tree::default();
        tree.add_random("large", self.large_file_bytes, &self.name);
        for (index, name) in SMALL_FILES.iter().enumerate() {
            if self.small_files >> index & 1 == 1 {
                tree.add_random(name, 500, &self.name);
            }
        }
        tree
    }
}

impl Release {
    fn draw(name: String, random: &mut Random) -> Self {
        let source = random.below(SITES);
        Self {
            name,
            kind: random.choose(&[ReleaseKind::Once, ReleaseKind::Keep, ReleaseKind::Watch]),
            source,
            latecomer: (source + 1 + random.below(SITES - 1)) % SITES,
            waits_for_all: random.percent(40),
            large_file_bytes: random.choose(&[1_000, 1_000_000]),
        }
    }

    /// The tree of a version. The versions of one release differ only in [`CHANGING_FILE`].
    pub(super) fn tree(&self, version: usize) -> Tree {
        let mut tree = Tree::default();
        tree.add_random(CHANGING_FILE, 500, &format!("{}-{version}", self.name));
        tree.add_random("large", self.large_file_bytes, &self.name);
        tree.add_random(&format!("lib/{}", self.name), 500, &self.name);
        tree
    }
}

/// The file that every version of every release has, each with another content.
pub(super) const CHANGING_FILE: &str = "version";

pub(super) struct Random(blake3::OutputReader);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof())
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % end
    }

    fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    pub(super) fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

const SMALL_FILES: [&str; 6] = ["a", "b", "lib/c", "lib/deep/d", "nested/a", "nested/large"];
