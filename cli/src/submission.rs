//! Creates a transfer exactly once. A busy node may close the connection or answer too late, so the request carries an
//! idempotency key, and is repeated until its result is known.
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{Problem, SafeguardedRequest, Transfer};

use crate::exit::CliError;

/// Gives up `return_timeout` after the first failure. Without a `key`, it uses a random one.
pub(crate) async fn create_transfer(
    client: &Client,
    request: &SafeguardedRequest,
    key: Option<&str>,
    return_timeout: Duration,
) -> Result<Transfer, CliError> {
    let key = key.map_or_else(random_key, str::to_owned);
    let (mut may_exist, mut failed_at, mut pause) = (false, None, PAUSE_MIN);
    loop {
        let error = match client.create_safeguarded_transfer(request, Some(&key)).await {
            Ok(transfer) => return Ok(transfer),
            Err(error) => error,
        };
        may_exist |= error.is_in_doubt();
        // After an unanswered request, the node may be restarting, or may still be storing the transfer.
        let is_unsettled = match &error {
            ClientError::Unreachable { .. } => may_exist,
            ClientError::Refused(problem) => may_exist && problem.kind == Problem::CONFLICT,
            _ => false,
        };
        let has_time = failed_at.get_or_insert_with(Instant::now).elapsed() + pause < return_timeout;
        if !(has_time && (error.is_overload() || is_unsettled)) {
            let failure = CliError::from(error);
            return Err(if may_exist { failure.with_hint(MAY_EXIST) } else { failure });
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// An idempotency key for a submission without one. The standard library seeds each hasher randomly.
pub(crate) fn random_key() -> String {
    format!("{:016x}", RandomState::new().hash_one(std::process::id()))
}

const MAY_EXIST: &str = "the transfer may have been created anyway: check with `dwcp transfers`";
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
