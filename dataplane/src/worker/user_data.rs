//! Identifies the operation of a completion, packed into the kernel's 64-bit user data.
use dwcp_engine::{LaneId, TaskId};

/// An operation of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Token {
    /// A receive on a lane.
    Receive(LaneId),
    /// A send on a lane.
    Send(LaneId),
    /// A read of a chunk from a source file.
    Read(TaskId),
    /// Control's doorbell.
    Command,
}

impl Token {
    pub(super) const fn pack(self) -> u64 {
        match self {
            Self::Receive(lane) => 1 << 32 | lane.0 as u64,
            Self::Send(lane) => 2 << 32 | lane.0 as u64,
            Self::Read(task) => 3 << 32 | task.0 as u64,
            Self::Command => 4 << 32,
        }
    }

    pub(super) const fn unpack(token: u64) -> Option<Self> {
        let low = token as u32;
        match token >> 32 {
            1 => Some(Self::Receive(LaneId(low))),
            2 => Some(Self::Send(LaneId(low))),
            3 => Some(Self::Read(TaskId(low))),
            4 => Some(Self::Command),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_token_round_trips() {
        for token in
            [Token::Receive(LaneId(0)), Token::Send(LaneId(u32::MAX)), Token::Read(TaskId(7)), Token::Command]
        {
            assert_eq!(Token::unpack(token.pack()), Some(token));
        }
        assert_eq!(Token::unpack(0), None);
    }
}
