//! `dwcp datasets verify`. The holders do the reading, and continue if the command is interrupted.
use std::time::{Duration, Instant};

use dwcp_api::client::Client;
use dwcp_api::{CopyVerificationState, DatasetVerification, DatasetVerifyRequest};

use super::{CHANGE_TIMEOUT, POLL_INTERVAL, text, unprefixed};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::units;

pub(super) async fn verify(context: &Context, names: &[String]) -> Result<Code, CliError> {
    let client = context.client_with_timeout(CHANGE_TIMEOUT)?;
    let mut names: Vec<String> = names.iter().map(|name| unprefixed(name).to_owned()).collect();
    let mut omitted = 0;
    if names.is_empty() {
        let list = client.datasets().await?;
        omitted = list.omitted;
        names.extend(list.datasets.into_iter().map(|dataset| dataset.id));
    }
    if names.is_empty() {
        context.note("no data sets: create one with `dwcp store PATH --name NAME`");
    }
    let mut failed = 0;
    for name in &names {
        let verification = follow(context, &context.polling(&client), name).await?;
        if context.json {
            output::json_line(&verification)?;
        } else {
            output::result(&text::verification(&verification))?;
        }
        let is_intact = verification.copies.iter().all(|copy| copy.state == CopyVerificationState::Intact);
        failed += u64::from(verification.copies.is_empty() || !is_intact);
    }
    if failed > 0 {
        let datasets = units::count(failed, "data set has", "data sets have");
        return Err(CliError::new(
            Code::Partial,
            format!("{datasets} damaged, missing or unverified copies"),
        )
        .with_hint("the holders repair a damaged copy if another copy has its data; see `dwcp datasets`"));
    }
    if omitted > 0 {
        return Err(CliError::new(Code::Partial, format!("{omitted} more data sets were not verified"))
            .with_hint("the list of data sets is limited, so name the others"));
    }
    Ok(Code::Ok)
}

/// Starts a verification, and waits until no holder is reading any more.
async fn follow(context: &Context, client: &Client, name: &str) -> Result<DatasetVerification, CliError> {
    let mut request = DatasetVerifyRequest::default();
    let mut noted_at = Instant::now();
    let mut verification = client.verify_dataset(name, &request).await?;
    loop {
        let running = verification.copies.iter().filter(|copy| copy.state == CopyVerificationState::Running);
        let Some(slowest) = running.min_by_key(|copy| copy.bytes_done) else { return Ok(verification) };
        if noted_at.elapsed() >= NOTE_INTERVAL {
            let [done, total] = [slowest.bytes_done, verification.bytes].map(units::bytes);
            context.note(&plain(&format!(
                "{}: {} has read {done} of {total}",
                verification.name, slowest.member
            )));
            noted_at = Instant::now();
        }
        request.id = Some(verification.id);
        tokio::time::sleep(POLL_INTERVAL).await;
        let polled = client.verify_dataset(name, &request).await;
        verification = polled.map_err(CliError::unobserved("the holders continue to verify their copies"))?;
    }
}

const NOTE_INTERVAL: Duration = Duration::from_secs(15);
