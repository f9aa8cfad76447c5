//! Converts the cluster's errors to those of the API.
use axum::http::StatusCode;
use dwcp_api::Problem;
use dwcp_cluster::{ClusterError, SubmitError, WriteError};

use crate::http::ApiError;

pub(crate) fn failure(error: ClusterError) -> ApiError {
    let detail = error.to_string();
    match error {
        ClusterError::NotMember => {
            ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_ENDPOINT, "No cluster", detail)
        }
        ClusterError::Member => {
            ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Already a member", detail)
        }
        ClusterError::Write(WriteError::Conflict) => {
            ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Conflict", detail)
        }
        ClusterError::Impossible(_)
        | ClusterError::Refused(_)
        | ClusterError::NotReachable(_)
        | ClusterError::Write(WriteError::Rejected(_)) => ApiError::unprocessable(detail),
        ClusterError::Submit(SubmitError::TooLarge) => {
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, Problem::INVALID_REQUEST, "Too large", detail)
        }
        ClusterError::StartFailed(..)
        | ClusterError::Identity(_)
        | ClusterError::Store(_)
        | ClusterError::Listen { .. }
        | ClusterError::Peer { .. }
        | ClusterError::Foreign(_)
        | ClusterError::NoContact(_)
        | ClusterError::OwnerKeyFile { .. }
        | ClusterError::Write(WriteError::NoQuorum(_) | WriteError::InDoubt(_))
        | ClusterError::Submit(_)
        | ClusterError::LeaveFailed(_)
        | ClusterError::Random(_)
        | ClusterError::Tls(_) => ApiError::refused(detail),
    }
}
