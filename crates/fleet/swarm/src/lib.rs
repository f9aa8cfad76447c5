//! Decides which piece of an order a node requests from which partner, and which piece the source sends next. Sans-io:
//! the dataplane's swarm thread and the simulators drive one [`Swarm`] per node and order.
//!
//! Receivers pull the rarest pieces first, as in BitTorrent (Cohen, "Incentives Build Robustness in BitTorrent", 2003).
//! A *link* is one-way: its downstream end dials and sends [`Request`]s, and its upstream end sends [`Notice`]s and
//! data. `docs/design/orders.md` describes the protocol.
mod bitmap;
mod download;
mod link;
mod partners;
mod picker;
mod random;
mod seeder;
mod upload;

use std::collections::VecDeque;

pub use bitmap::Bitmap;
use download::Download;
pub use dwcp_abi::wire::swarm::{Item, Notice, PIPELINE_MAX, Request};
use partners::Partners;
use seeder::Seeder;
use upload::Upload;

/// Nanoseconds on a monotonic clock.
pub type Time = u64;

/// The driver's number for another participant.
pub type Member = u16;

/// One node's part in one order.
#[derive(Debug)]
pub struct Swarm {
    local: Local,
    side: Side,
    upload: Upload,
}

/// The settings that are fixed for the lifetime of a [`Swarm`].
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// Whether this node is the source.
    pub role: Role,
    /// The source, for a receiver. A stored data set has none.
    pub source: Option<Member>,
    /// This node's index among the receivers. Without a plan, the first [`PARTNERS_MAX`] pull from the source.
    pub rank: u16,
    /// Whether a receiver serves pieces to others.
    pub forwards: bool,
    /// The seed of all random choices.
    pub seed: u64,
}

/// A node's role. The holder of a stored copy is a receiver that has stored every piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Hands out each piece once before any piece twice.
    Source,
    /// Pulls pieces and forwards them.
    Receiver,
}

/// An event for [`Swarm::handle`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
pub enum Input {
    /// Runs the timers. It is due every 100 to 250 ms.
    Tick,
    /// All other participants.
    Participants(Vec<Member>),
    /// The members to pull from. If there are none, the core chooses.
    Partners(Vec<Member>),
    /// The verified start of the manifest. Pieces that are already present must be reported before it.
    Manifest { segments: u32, pieces: u32, is_complete: bool },
    /// Pieces are verified and can be served.
    Stored { first: u32, count: u32 },
    /// An item failed verification.
    Invalid { from: Member, item: Item },
    /// A piece was a delta that this node cannot decode. The driver asks for another encoding this time.
    Discarded { from: Member, item: Item },
    /// The limit on pieces that are requested or await verification. 0 stops new requests.
    Window(u32),
    /// The link to an upstream member is established.
    Connected { to: Member, rtt: Time },
    /// The link to an upstream member is lost, or could not be established.
    Disconnected { to: Member },
    /// A downstream member has established a link.
    Joined { from: Member, forwards: bool },
    /// The link of a downstream member is closed.
    Left { from: Member },
    /// A message from a downstream member.
    Request { from: Member, request: Request },
    /// A message from an upstream member.
    Notice { from: Member, notice: Notice },
    /// Some bytes of an item have arrived.
    Progress { from: Member },
    /// This many pieces are partly received on the lanes of a link.
    Arriving { from: Member, pieces: u32 },
    /// An item has arrived in full.
    Received { from: Member, item: Item },
}

/// An action for the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
pub enum Output {
    /// Dial an upstream member, and answer with [`Input::Connected`] or [`Input::Disconnected`].
    Connect { to: Member },
    /// Close the link to an upstream member.
    Disconnect { to: Member },
    /// Send a message to an upstream member.
    Request { to: Member, request: Request },
    /// Send a message to a downstream member.
    Notice { to: Member, notice: Notice },
    /// Queue an item for a downstream member.
    Upload { to: Member, item: Item },
    /// Remove an item from that queue.
    Abort { to: Member, item: Item },
    /// Verify and store the item that has just arrived.
    Verify { from: Member, item: Item },
    /// Close the link of a downstream member that has violated the protocol.
    Evict { from: Member },
}

/// The state that both directions use.
#[derive(Debug, Default)]
struct Local {
    now: Time,
    /// The verified pieces.
    held: Bitmap,
    segments: u32,
    /// The number of pieces that the verified segments describe.
    pieces: u32,
    is_manifest_complete: bool,
    outputs: VecDeque<Output>,
}

impl Local {
    fn is_complete(&self) -> bool {
        self.is_manifest_complete && self.held.count() >= self.pieces
    }

    fn request(&mut self, to: Member, request: Request) {
        self.outputs.push_back(Output::Request { to, request });
    }

    fn notify(&mut self, to: Member, notice: Notice) {
        self.outputs.push_back(Output::Notice { to, notice });
    }
}

#[derive(Debug)]
enum Side {
    Source(Box<Seeder>),
    Receiver(Box<Receiver>),
}

#[derive(Debug)]
struct Receiver {
    download: Download,
    partners: Partners,
}

impl Swarm {
    /// Creates a part that knows no piece and no participant.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let side = match config.role {
            Role::Source => Side::Source(Box::default()),
            Role::Receiver => Side::Receiver(Box::new(Receiver {
                download: Download::new(&config),
                partners: Partners::new(&config),
            })),
        };
        Self { local: Local::default(), side, upload: Upload::new(&config) }
    }

    /// Applies one event. The driver then drains [`Self::poll_output`].
    pub fn handle(&mut self, now: Time, input: Input) {
        let local = &mut self.local;
        local.now = local.now.max(now);
        match input {
            Input::Manifest { segments, pieces, is_complete } => {
                local.segments = local.segments.max(segments);
                local.pieces = local.pieces.max(pieces);
                local.is_manifest_complete |= is_complete;
            }
            Input::Stored { first, count } => local.held.insert_range(first, count),
            _ => {}
        }
        self.upload.handle(local, &input);
        match &mut self.side {
            Side::Source(seeder) => seeder.handle(local, &mut self.upload, &input),
            Side::Receiver(receiver) => {
                let Receiver { download, partners } = &mut **receiver;
                download.handle(local, &input);
                partners.handle(local, download, input);
                download.fill(local);
            }
        }
    }

    /// Returns the next action.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.local.outputs.pop_front()
    }

    /// Whether an item that starts to arrive was requested. If not, the driver need not buffer it.
    #[must_use]
    pub fn expects(&self, from: Member, item: Item) -> bool {
        match &self.side {
            Side::Source(_) => false,
            Side::Receiver(receiver) => receiver.download.expects(from, item),
        }
    }

    /// Whether this node has the whole manifest and every piece.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.local.is_complete()
    }

    /// The number of verified pieces.
    #[must_use]
    pub fn pieces_held(&self) -> u32 {
        self.local.held.count()
    }

    /// The number of pieces that are requested or await verification.
    #[must_use]
    pub fn pieces_in_flight(&self) -> u32 {
        match &self.side {
            Side::Source(_) => 0,
            Side::Receiver(receiver) => receiver.download.in_flight(),
        }
    }

    /// For a receiver, the number of pieces that it or a connected partner has. For the source, the number that a
    /// forwarding receiver has confirmed.
    #[must_use]
    pub fn pieces_available(&self) -> u32 {
        match &self.side {
            Side::Source(seeder) => seeder.pieces_confirmed().min(self.local.pieces),
            Side::Receiver(receiver) => receiver.download.pieces_available(&self.local),
        }
    }

    /// Whether this node is the source, and a receiver has reported that it has every piece.
    #[must_use]
    pub fn has_delivered(&self) -> bool {
        matches!(&self.side, Side::Source(seeder) if seeder.has_delivered)
    }

    /// Whether this node is the source, and a receiver waits because the manifest has no further piece for it yet.
    #[must_use]
    pub fn has_waiting_receiver(&self) -> bool {
        matches!(&self.side, Side::Source(seeder) if seeder.has_waiting_receiver())
    }

    /// Whether this node is the source, and forwarding receivers have confirmed the manifest and every piece.
    #[must_use]
    pub fn source_can_leave(&self) -> bool {
        matches!(&self.side, Side::Source(seeder) if seeder.can_leave(&self.local))
    }
}

/// The number of members that a receiver pulls from, apart from temporary fallbacks.
pub const PARTNERS_MAX: usize = 8;

const MILLISECOND: Time = 1_000_000;
const SECOND: Time = 1000 * MILLISECOND;
