//! Carries the cause of a refusal in a call between members.
//!
//! A service's answer has only the message of a refusal, so the cause precedes the answer.
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{CALL_READS_CAUSES, CALL_REFUSAL_MARK, CauseKind, CauseRecord};

use crate::cause::Cause;
use crate::list;
use crate::text::clean;

/// Encodes a request. Without its first byte, a member of 0.6.0 would omit the cause of a refusal. `body` must start with JSON.
#[must_use]
pub fn encode_request(body: &[u8]) -> Vec<u8> {
    [&[CALL_READS_CAUSES], body].concat()
}

/// Encodes a reply. `body` is the service's answer, which has the message of the `refusal`, if any.
#[must_use]
pub fn encode_reply(body: Vec<u8>, refusal: Option<&Cause>) -> Vec<u8> {
    let Some(refusal) = refusal else { return body };
    let without_text = Cause { errno: refusal.errno, ..Cause::new(refusal.kind, String::new()) };
    let mut record = [0; CauseRecord::FIXED_BYTES];
    list::record(&without_text).encode(&mut record).expect("a record without text has a fixed size");
    [&[CALL_REFUSAL_MARK], &record[..], &body[..]].concat()
}

/// The reply of a member.
#[derive(Debug)]
pub struct Reply<'a> {
    /// The service's answer.
    pub body: &'a [u8],
    cause: Option<Cause>,
}

impl<'a> Reply<'a> {
    /// Splits untrusted bytes. A malformed cause stays in the body, which no service then accepts as a success.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Self {
        if let [CALL_REFUSAL_MARK, rest @ ..] = bytes {
            let mut reader = Reader::new(rest);
            if let Ok(record) = CauseRecord::read(&mut reader) {
                return Self { body: reader.rest(), cause: Some(list::cause(&record)) };
            }
        }
        Self { body: bytes, cause: None }
    }

    /// The refusal, given the untrusted message that the caller has found in the body.
    #[must_use]
    pub fn refusal(&self, message: &str) -> Cause {
        let message = clean(message.as_bytes());
        match &self.cause {
            Some(cause) => Cause { errno: cause.errno, ..Cause::new(cause.kind, message) },
            None => Cause::new(CauseKind::Unknown, message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kind `no_export`, its general kind `forbidden`, no flags, EACCES, a count of 1, no text, and the body.
    const REFUSAL: &[u8] = b"\xff\x20\x01\0\x0d\0\x01\0\0\0\0\0\0\0\0\0body";

    fn no_export() -> Cause {
        Cause::new(CauseKind::NoExport, "no").with_errno(13)
    }

    #[test]
    fn the_encoding_matches_its_golden_bytes() {
        assert_eq!(encode_request(b"{}"), b" {}");
        assert_eq!(encode_reply(b"body".into(), Some(&no_export())), REFUSAL);
        let reply = Reply::decode(REFUSAL);
        assert_eq!(reply.body, b"body");
        assert_eq!(reply.refusal("no"), no_export());
    }

    #[test]
    fn a_success_is_only_the_body() {
        assert_eq!(encode_reply(b"body".into(), None), b"body");
    }

    #[test]
    fn a_later_kind_is_read_as_its_general_kind() {
        let mut bytes = REFUSAL.to_vec();
        bytes[1] = 250;
        assert_eq!(Reply::decode(&bytes).refusal("no").kind, CauseKind::Forbidden);
    }

    #[test]
    fn a_truncated_cause_is_ignored_and_the_message_is_sanitised() {
        for length in 0..=CauseRecord::FIXED_BYTES {
            let reply = Reply::decode(&REFUSAL[..length]);
            assert_eq!(reply.body, &REFUSAL[..length]);
            assert_eq!(reply.refusal("a\x1bb"), Cause::new(CauseKind::Unknown, "a b"));
        }
    }
}
