//! Tells a refused submission from one that is in doubt, and may still take effect.
use dwcp_api::client::ClientError;

use crate::exit::{CliError, Code};
use crate::output::plain;

/// The error for a submission that has not succeeded. `recovery` says how to resolve a doubt.
pub(crate) fn submission_error(error: ClientError, recovery: &str) -> CliError {
    if !error.is_in_doubt() {
        return refusal(error);
    }
    let error = CliError::from(error).with_hint(recovery);
    // Scripts rely on the codes of a timeout and of a lost connection, and neither code claims a refusal.
    if error.code == Code::Refused { CliError { code: Code::InDoubt, ..error } } else { error }
}

/// The message has the first member's refusal, and the hint gets those of the others.
pub(super) fn refusal(error: ClientError) -> CliError {
    let others: Vec<String> = match &error {
        ClientError::Refused(problem) => problem.errors.iter().skip(1).map(|other| plain(other)).collect(),
        _ => Vec::new(),
    };
    let error = CliError::from(error);
    if others.is_empty() { error } else { error.with_hint(others.join("\n      ")) }
}

#[cfg(test)]
mod tests {
    use dwcp_api::Problem;

    use super::*;

    #[test]
    fn only_a_submission_that_cannot_take_effect_is_refused() {
        let problem = |kind| ClientError::Refused(Box::new(Problem::new(kind, "", 503, "why")));
        for (error, code) in [
            (problem(Problem::IN_DOUBT), Code::InDoubt),
            (problem("about:blank"), Code::InDoubt),
            (ClientError::Timeout { seconds: 1.0 }, Code::Timeout),
        ] {
            let error = submission_error(error, "repeat it");
            assert_eq!((error.code, error.hint.as_deref()), (code, Some("repeat it")));
        }
        assert_eq!(submission_error(problem(Problem::REFUSED), "repeat it").code, Code::Refused);
    }
}
