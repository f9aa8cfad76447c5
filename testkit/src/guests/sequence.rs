//! Drawn commands of `dwcp vm`, with other programs acting meanwhile. The simulator and the tests with libvirt play the same
//! sequence for a seed.
use crate::data::Random;

/// A guest's beginning, and what happens to it.
#[derive(Debug, Clone)]
pub struct Sequence {
    /// The guest runs at first.
    pub is_running: bool,
    /// Its second disk has a backing file.
    pub has_chain: bool,
    /// An undisturbed sync comes first.
    pub has_standby: bool,
    /// The commands.
    pub rounds: Vec<Round>,
}

/// One command on the host that has the guest.
#[derive(Debug, Clone)]
pub struct Round {
    /// It is a move, and not a sync.
    pub is_move: bool,
    /// What other programs do meanwhile, in order.
    pub events: Vec<Event>,
}

/// One act of another program.
#[derive(Debug, Clone, Copy)]
pub struct Event {
    /// How far an undisturbed command would have come, in percent.
    pub percent: u64,
    /// It acts on the destination.
    pub is_far: bool,
    /// What it does, if libvirt lets it.
    pub actor: Actor,
}

/// What backup tools and administrators do to guests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Actor {
    /// An external snapshot of all disks.
    Snapshot,
    /// `blockcommit --active --pivot` of each disk, into its base.
    Commit,
    /// The same, only into the next file.
    ShallowCommit,
    /// A new disk.
    Attach,
    /// The removal of the last disk, unless it is the only one.
    Detach,
    /// `virsh start`.
    Start,
    /// `virsh destroy`.
    Stop,
    /// A start, a write and a stop.
    RunBriefly,
    /// `virsh managedsave`.
    ManagedSave,
    /// A change of the definition.
    Edit,
}

impl Actor {
    /// Every actor.
    pub const ALL: [Self; 10] = [
        Self::Snapshot,
        Self::Commit,
        Self::ShallowCommit,
        Self::Attach,
        Self::Detach,
        Self::Start,
        Self::Stop,
        Self::RunBriefly,
        Self::ManagedSave,
        Self::Edit,
    ];
}

impl Sequence {
    /// The sequence of a seed.
    pub fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut round = || {
            let count = 1 + random.below(4);
            let mut event = || Event {
                percent: random.below(110),
                is_far: random.below(4) == 0,
                actor: Actor::ALL[random.below(Actor::ALL.len() as u64) as usize],
            };
            let mut events = Vec::from_iter((0..count).map(|_| event()));
            events.sort_by_key(|event| event.percent);
            Round { is_move: random.below(3) > 0, events }
        };
        let rounds = vec![round(), round()];
        let [is_running, has_chain, has_standby] = [4, 2, 2].map(|choices| random.below(choices) > 0);
        Self { is_running, has_chain, has_standby, rounds }
    }
}
