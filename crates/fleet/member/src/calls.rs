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

/// Encodes the reply to `request`, for a service whose answer is `{"Ok": VALUE}` or `{"Err": MESSAGE}`.
pub fn encode_result(request: &[u8], result: &Result<impl Serialize, Cause>) -> Vec<u8> {
    let body = serde_json::to_vec(&result.as_ref().map_err(Cause::to_string)).unwrap_or_default();
    call::encode_reply(request, body, result.as_ref().err())
}

/// Decodes the reply of such a service. Returns `None` if this version does not understand it.
pub fn decode_result<T: DeserializeOwned>(bytes: &[u8]) -> Option<Result<T, Cause>> {
    let reply = Reply::decode(bytes);
    let result: Result<T, String> = serde_json::from_slice(reply.body).ok()?;
    Some(result.map_err(|message| reply.refusal(&message)))
}

/// The cause of a call without an answer. Its kind is never `NeedsUpgrade` or `Postponed`, because callers conclude from
/// those that the member has read the request.
pub fn unanswered(error: CallError) -> Cause {
    let kind = match error {
        CallError::UnknownMember => CauseKind::NotFound,
        CallError::Unreachable | CallError::Unsupported | CallError::NoService => CauseKind::Unreachable,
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
        WriteError::Unsupported(_) => CauseKind::NeedsUpgrade,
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
    fn results_cross_with_released_members() {
        assert_eq!(serde_json::from_slice::<[u8; 1]>(&encode_request(&[7])).unwrap(), [7]);
        let results =
            [(Ok(7), r#"{"Ok":7}"#), (Err(Cause::new(CauseKind::Unknown, "no")), r#"{"Err":"no"}"#)];
        for (result, released) in results {
            assert_eq!(encode_result(b"{}", &result), released.as_bytes());
            assert_eq!(decode_result(released.as_bytes()), Some(result));
        }
        assert_eq!(decode_result::<u64>(br#"{"Later":7}"#), None);
    }

    #[test]
    fn a_refusal_keeps_its_kind_errno_and_message() {
        let refusal = Cause::new(CauseKind::NoSpace, "full").with_errno(28).prefixed("oslo: ");
        let reply = encode_result(&encode_request(&()), &Err::<u64, _>(refusal));
        let expected = Cause::new(CauseKind::NoSpace, "oslo: full").with_errno(28);
        assert_eq!(decode_result::<u64>(&reply), Some(Err(expected)));
    }

    /// Such a member must not abstain from the expiry of a data set, or count as one that understands an order.
    #[test]
    fn a_member_without_the_service_is_unreachable() {
        for error in [CallError::Unsupported, CallError::NoService] {
            assert_eq!(unanswered(error).kind, CauseKind::Unreachable);
        }
    }
}
