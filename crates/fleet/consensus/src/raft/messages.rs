//! Raft messages and on-disk records, with their size limits.
use alloc::vec::Vec;

use crate::pbft::messages::Block;
use crate::types::ReplicaId;
use crate::wire::{wire_enum, wire_struct};

wire_enum! {
    /// A Raft message.
    #[derive(Debug, Clone)]
    pub(crate) enum Message {
        0 => AppendEntries(AppendEntries),
        1 => AppendResponse(AppendResponse),
        2 => RequestVote(RequestVote),
        3 => VoteResponse(VoteResponse),
    }
}

impl Message {
    pub(crate) fn term(&self) -> u64 {
        match self {
            Self::AppendEntries(append) => append.term,
            Self::AppendResponse(response) => response.term,
            Self::RequestVote(request) => request.term,
            Self::VoteResponse(voted) => voted.term,
        }
    }
}

wire_struct! {
    /// A log entry: a block, and the term in which it was appended.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Entry list 64 {
        pub(crate) term: u64,
        pub(crate) block: Block,
    }
}

wire_struct! {
    /// Entries that follow the entry at `previous`. Without entries, this is a heartbeat.
    #[derive(Debug, Clone)]
    pub(crate) struct AppendEntries {
        pub(crate) term: u64,
        pub(crate) previous: u64,
        pub(crate) previous_term: u64,
        pub(crate) entries: Vec<Entry>,
        /// The highest slot that is committed.
        pub(crate) commit: u64,
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct AppendResponse {
        pub(crate) term: u64,
        pub(crate) matches: bool,
        /// Whether the sender counts towards a majority. False if it has lost its records.
        pub(crate) counts: bool,
        /// If `matches`, the last matching slot. Otherwise, the slot from which the leader should retry.
        pub(crate) slot: u64,
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct RequestVote {
        pub(crate) term: u64,
        /// A pre-vote does not change any replica's term.
        pub(crate) pre_vote: bool,
        pub(crate) last: u64,
        pub(crate) last_term: u64,
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct VoteResponse {
        /// The requested term if the vote is granted, otherwise the voter's term.
        pub(crate) term: u64,
        pub(crate) pre_vote: bool,
        pub(crate) granted: bool,
    }
}

wire_struct! {
    /// On-disk record of the term and the vote cast in it. It is persisted before the vote is sent.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct TermRecord {
        pub(crate) term: u64,
        pub(crate) voted: Option<ReplicaId>,
    }
}
