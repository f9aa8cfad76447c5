//! The file format of a recorded connection: one message per line in hex, after `>` if the side that opened the
//! connection sent it, and after `<` otherwise.
use std::fs;

use crate::compat::releases::Release;

#[derive(Default)]
pub(crate) struct Recording {
    pub(crate) messages: Vec<Message>,
}

pub(crate) struct Message {
    pub(crate) from: Side,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Dialler,
    Acceptor,
}

impl Recording {
    pub(crate) fn load(release: &Release, fixture: &str) -> Self {
        let parse = |line: &str| {
            let from = if line.starts_with('>') { Side::Dialler } else { Side::Acceptor };
            Message { from, bytes: hex::decode(&line[2..]).unwrap() }
        };
        Self { messages: release.read(fixture).lines().map(parse).collect() }
    }

    pub(crate) fn save(&self, release: &Release, fixture: &str) {
        let line = |message: &Message| {
            let arrow = if message.from == Side::Dialler { '>' } else { '<' };
            let hex = hex::encode(&message.bytes);
            format!("{arrow} {hex}\n")
        };
        fs::write(release.fixture(fixture), self.messages.iter().map(line).collect::<String>()).unwrap();
    }

    pub(crate) fn push(&mut self, from: Side, bytes: Vec<u8>) {
        self.messages.push(Message { from, bytes });
    }

    /// The messages of one side, in order.
    pub(crate) fn sent_by(&self, side: Side) -> Vec<Vec<u8>> {
        let sent = self.messages.iter().filter(|message| message.from == side);
        sent.map(|message| message.bytes.clone()).collect()
    }
}
