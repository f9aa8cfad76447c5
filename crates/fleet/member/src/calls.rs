//! What the services between members share: requests and results in JSON, and the causes of the cluster's own errors.
use dwcp_cluster::{CallError, WriteError};
use dwcp_outcome::call::{self, Reply};
use dwcp_outcome::{Cause, CauseKind};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Encodes a request in JSON, and asks for the cause of a refusal.
pub fn encode_request(request: &impl Serialize) -> Vec<u8> {
    call::encode_request(&serde_json::to_vec(request).unwrap_or_default())
}

/// Encodes the reply of a service whose answer is `{"Ok": VALUE}` or `{"Err": MESSAGE}`.
pub fn encode_result(result: &Result<impl Serialize, Cause>) -> Vec<u8> {
    let body = serde_json::to_vec(&result.as_ref().map_err(Cause::to_string)).unwrap_or_default();
    call::encode_reply(body, result.as_ref().err())
}

/// Decodes the reply of such a service. Returns `None` if this version does not understand it.
pub fn decode_result<T: DeserializeOwned>(bytes: &[u8]) -> Option<Result<T, Cause>> {
    let reply = Reply::decode(bytes);
    let result: Result<T, String> = serde_json::from_slice(reply.body).ok()?;
    Some(result.map_err(|message| reply.refusal(&message)))
}

/// The cause of a call without an answer. Its kind is never `NeedsUpgrade`, because that means that the member has read
/// the request, and has not understood it.
pub fn unanswered(error: CallError) -> Cause {
    let kind = match error {
        CallError::UnknownMember => CauseKind::NotFound,
        CallError::Unreachable | CallError::NoService => CauseKind::Unreachable,
        CallError::Busy => CauseKind::Busy,
        CallError::TooLarge => CauseKind::Protocol,
        CallError::Dropped => CauseKind::Interrupted,
        CallError::Timeout => CauseKind::Timeout,
    };
    Cause::new(kind, error.to_string())
}

/// The cause of a failed write to the records.
pub fn write_failure(error: WriteError) -> Cause {
    let kind = match error {
        WriteError::Conflict => CauseKind::Interrupted,
        WriteError::Rejected(_) => CauseKind::Forbidden,
        WriteError::NoQuorum(_) => CauseKind::Unreachable,
        WriteError::InDoubt(_) => CauseKind::Timeout,
    };
    Cause::new(kind, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_has_its_documented_form() {
        assert_eq!(serde_json::from_slice::<[u8; 1]>(&encode_request(&[7])).unwrap(), [7]);
        assert_eq!(encode_result(&Ok(7)), br#"{"Ok":7}"#);
        assert_eq!(decode_result(br#"{"Ok":7}"#), Some(Ok(7)));
        let refusal = encode_result(&Err::<u64, _>(Cause::new(CauseKind::Busy, "no")));
        assert_eq!(Reply::decode(&refusal).body, br#"{"Err":"no"}"#);
        assert_eq!(decode_result::<u64>(br#"{"Later":7}"#), None);
    }

    #[test]
    fn a_refusal_keeps_its_kind_errno_and_message() {
        let refusal = Cause::new(CauseKind::NoSpace, "full").with_errno(28).prefixed("oslo: ");
        let reply = encode_result(&Err::<u64, _>(refusal));
        let expected = Cause::new(CauseKind::NoSpace, "oslo: full").with_errno(28);
        assert_eq!(decode_result::<u64>(&reply), Some(Err(expected)));
    }
}
