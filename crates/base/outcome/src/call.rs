//! Carries the cause of a refusal in a call between members.
//!
//! The answers of releases up to 0.5.0 have a message, and most of them cannot take another field. The cause therefore
//! precedes the answer, and only if the request has asked for it. A feature bit in the handshake would not do, because a
//! call may pass through a voter of another version.
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{CALL_READS_CAUSES, CALL_REFUSAL_MARK, CauseRecord};

use crate::cause::Cause;
use crate::text::clean;
use crate::{list, released};

/// Encodes a request that asks for the cause of a refusal. `body` must start with JSON.
#[must_use]
pub fn encode_request(body: &[u8]) -> Vec<u8> {
    [&[CALL_READS_CAUSES], body].concat()
}

/// Encodes the reply to `request`. `body` is the service's answer, which has the message of the `refusal`, if any.
#[must_use]
pub fn encode_reply(request: &[u8], body: Vec<u8>, refusal: Option<&Cause>) -> Vec<u8> {
    let Some(refusal) = refusal else { return body };
    if request.first() != Some(&CALL_READS_CAUSES) {
        return body;
    }
    let without_text = Cause { errno: refusal.errno, ..Cause::new(refusal.kind, String::new()) };
    let mut record = [0; CauseRecord::FIXED_BYTES];
    list::record(&without_text).encode(&mut record).expect("a record without text has a fixed size");
    [&[CALL_REFUSAL_MARK], &record[..], &body[..]].concat()
}

/// The reply of a member of any version.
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
            None => Cause::new(released::refusal_kind(&message), message),
        }
    }
}

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::CauseKind;

    use super::*;

    /// The kind `no_export`, its general kind `forbidden`, no flags, EACCES, a count of 1, no text, and the body.
    const REFUSAL: &[u8] = b"\xff\x20\x01\0\x0d\0\x01\0\0\0\0\0\0\0\0\0body";

    fn no_export() -> Cause {
        Cause::new(CauseKind::NoExport, "no").with_errno(13)
    }

    #[test]
    fn the_encoding_matches_its_golden_bytes() {
        assert_eq!(encode_request(b"{}"), b" {}");
        assert_eq!(encode_reply(b" {}", b"body".into(), Some(&no_export())), REFUSAL);
        let reply = Reply::decode(REFUSAL);
        assert_eq!(reply.body, b"body");
        assert_eq!(reply.refusal("no"), no_export());
    }

    #[test]
    fn a_success_and_a_reply_to_a_released_caller_are_only_the_body() {
        assert_eq!(encode_reply(b" {}", b"body".into(), None), b"body");
        assert_eq!(encode_reply(b"{}", b"body".into(), Some(&no_export())), b"body");
    }

    #[test]
    fn the_message_decides_only_if_the_reply_has_no_cause() {
        let message = "oslo is draining or disabled";
        assert_eq!(Reply::decode(REFUSAL).refusal(message).kind, CauseKind::NoExport);
        assert_eq!(Reply::decode(b"body").refusal(message).kind, CauseKind::Postponed);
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
