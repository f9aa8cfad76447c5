//! The outcome of a check, and the escaping that makes its text safe to print.
use dwcp_api::client::ClientError;
use dwcp_api::{ValidationCheck, ValidationStatus};

/// The evidence of a pass, or the reason why the check did not pass.
pub(crate) type Outcome = Result<String, Finding>;
/// A fact, or the outcome of every check that needs it.
pub(crate) type Known<T> = Result<T, Finding>;

/// Why a check failed or was skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) status: ValidationStatus,
    pub(crate) evidence: String,
    pub(crate) fix: String,
}

/// The subject is not in order.
pub(crate) fn fail(evidence: impl Into<String>, fix: impl Into<String>) -> Finding {
    Finding { status: ValidationStatus::Fail, evidence: evidence.into(), fix: fix.into() }
}

/// The subject could not be inspected.
pub(crate) fn skip(reason: impl Into<String>, fix: impl Into<String>) -> Finding {
    Finding { status: ValidationStatus::Skip, evidence: reason.into(), fix: fix.into() }
}

/// Lets `?` pass on the finding of a borrowed fact.
impl From<&Finding> for Finding {
    fn from(finding: &Finding) -> Self {
        finding.clone()
    }
}

/// A request that this user may not make is a skip. Any other error is the node's failure.
impl From<ClientError> for Finding {
    fn from(error: ClientError) -> Self {
        match &error {
            ClientError::Refused(problem) if [401, 403].contains(&problem.status) => {
                skip(error.to_string(), SUDO)
            }
            _ => fail(error.to_string(), "dwcp doctor"),
        }
    }
}

/// Combines the outcomes of a check's parts. A failure takes precedence over a skip.
pub(crate) fn all(outcomes: impl IntoIterator<Item = Outcome>) -> Outcome {
    let outcomes: Vec<Outcome> = outcomes.into_iter().collect();
    for status in [ValidationStatus::Fail, ValidationStatus::Skip] {
        let findings = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        let findings: Vec<&Finding> = findings.filter(|finding| finding.status == status).collect();
        if !findings.is_empty() {
            let evidence = join(findings.iter().map(|finding| finding.evidence.as_str()));
            return Err(Finding {
                status,
                evidence,
                fix: join(findings.iter().map(|found| found.fix.as_str())),
            });
        }
    }
    Ok(join(outcomes.iter().flatten().map(String::as_str)))
}

fn join<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    let mut texts: Vec<&str> = texts.collect();
    texts.dedup();
    texts.join("; ")
}

/// The result as the API and the reports show it.
pub(crate) fn result(id: &str, outcome: Outcome) -> ValidationCheck {
    let (status, evidence, fix) = match outcome {
        Ok(evidence) => (ValidationStatus::Pass, evidence, None),
        Err(Finding { status, evidence, fix }) => (status, evidence, Some(fix)),
    };
    ValidationCheck {
        id: id.to_owned(),
        status,
        evidence: printable(&evidence),
        fix: fix.as_deref().map(printable),
    }
}

/// One bounded line without passwords, and without characters that a terminal interprets or XML 1.0 forbids.
pub(crate) fn printable(text: &str) -> String {
    let mut line = String::new();
    for character in dwcp_config::mask_passwords(text).chars() {
        if line.len() >= TEXT_BYTES_MAX {
            line.push('…');
            break;
        }
        // The ranges are the line separators, the bidirectional controls, and two noncharacters.
        if character.is_control()
            || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}')
        {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

/// The fix for a check that lacks permission.
pub(crate) const SUDO: &str = "run `sudo dwcp validate` on the node";
const TEXT_BYTES_MAX: usize = 600;
