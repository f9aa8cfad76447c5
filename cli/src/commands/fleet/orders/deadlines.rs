//! Quotes, promises and ETAs as text, and the commands `--dry-run` and `orders explain`.
use std::time::SystemTime;

use dwcp_api::{
    LinkCapacity, Order, OrderEta, OrderExplanation, OrderOutlook, OrderQuote, PromiseState, QuoteVerdict,
    Timestamp,
};

use crate::context::Context;
use crate::deadline::local_time;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

/// Prints a quote. The exit code is that which a submission would have.
pub(super) fn report_quote(
    context: &Context,
    quote: &OrderQuote,
    is_best_effort: bool,
) -> Result<Code, CliError> {
    if context.json {
        output::json(quote)?;
    } else {
        output::result(&quote_text(quote))?;
    }
    let is_refused =
        quote.verdict.is_some_and(|verdict| verdict != QuoteVerdict::Promised) && !is_best_effort;
    Ok(if is_refused { Code::Refused } else { Code::Ok })
}

pub(super) async fn explain(context: &Context, id: u64) -> Result<Code, CliError> {
    let explanation = context.client()?.explain_order(id).await?;
    if context.json {
        output::json(&explanation)?;
    } else {
        output::result(&explanation_text(&explanation))?;
    }
    Ok(Code::Ok)
}

/// `, promised for 06:00. Expected 03:10 (95 %: 02:40 to 04:55); limit: downlink of lima`
pub(super) fn accepted(order: &Order) -> String {
    let (outlook, mut text) = (&order.outlook, String::new());
    if let Some(deadline) = order.deadline {
        let promise = if outlook.promise.is_some() { "promised" } else { "not promised" };
        text.push_str(&format!(", {promise} for {}", short_time(deadline)));
    }
    if let Some(eta) = outlook.first_eta {
        text.push_str(&format!(". Expected {}", interval(eta)));
        text.extend(outlook.bottleneck.as_deref().map(|link| format!("; limit: {}", plain(link))));
    }
    text
}

/// `, ETA 03:10, promise at risk`
pub(super) fn progress(outlook: &OrderOutlook) -> String {
    let eta = outlook.eta.map(|eta| format!(", ETA {}", short_time(eta.expected_at)));
    let warning =
        outlook.promise.filter(|state| matches!(state, PromiseState::AtRisk | PromiseState::Broken));
    eta.into_iter().chain(warning.map(|state| format!(", promise {}", state_name(state)))).collect()
}

/// `, promise kept`
pub(super) fn outcome(outlook: &OrderOutlook) -> String {
    outlook.promise.map(|state| format!(", promise {}", state_name(state))).unwrap_or_default()
}

/// The labelled lines of `orders show` and `orders explain`.
pub(super) fn lines(outlook: &OrderOutlook) -> [(&'static str, Option<String>); 4] {
    let risk = outlook.risk.as_deref().map(|risk| format!(": {}", plain(risk))).unwrap_or_default();
    [
        ("Promise", outlook.promise.map(|state| format!("{}{risk}", state_name(state)))),
        ("Expected", outlook.eta.map(interval)),
        ("First ETA", outlook.first_eta.map(interval)),
        ("Limit", outlook.bottleneck.as_deref().map(plain)),
    ]
}

/// The local time of day, preceded by the date unless it is within 20 hours from now.
pub(super) fn short_time(at: Timestamp) -> String {
    let is_near = at.unix_ms().abs_diff(Timestamp::from(SystemTime::now()).unix_ms()) < 20 * 3_600_000;
    let text = local_time(at);
    match text.split(' ').collect::<Vec<_>>()[..] {
        [_, time, _] if is_near => time.to_owned(),
        [date, time, _] => format!("{date} {time}"),
        _ => text,
    }
}

fn interval(eta: OrderEta) -> String {
    format!(
        "{} (95 %: {} to {})",
        short_time(eta.expected_at),
        short_time(eta.low_at),
        short_time(eta.high_at)
    )
}

fn state_name(state: PromiseState) -> &'static str {
    match state {
        PromiseState::Promised => "on course",
        PromiseState::AtRisk => "at risk",
        PromiseState::Kept | PromiseState::Broken => state.name(),
    }
}

fn quote_text(quote: &OrderQuote) -> String {
    let reason = quote.reason.as_deref().map(|reason| format!(": {}", plain(reason))).unwrap_or_default();
    let verdict = quote.verdict.map(|verdict| match verdict {
        QuoteVerdict::Promised => "can be promised",
        QuoteVerdict::AtRisk => "at risk",
        QuoteVerdict::Infeasible => "infeasible",
        QuoteVerdict::Unknown => "unknown",
    });
    let files = units::count(quote.entries_total, "file", "files");
    labelled([
        ("Size", Some(format!("{} in {files}", units::bytes(quote.bytes_total)))),
        ("Receivers", Some(plain(&quote.receivers.join(", ")))),
        ("Deadline", quote.deadline.map(local_time)),
        ("Verdict", verdict.map(|verdict| format!("{verdict}{reason}"))),
        ("Expected", Some(quote.eta.map_or_else(|| "unknown".to_owned(), interval))),
        ("Limit", quote.bottleneck.as_deref().map(plain)),
        ("Earliest", quote.earliest_at.map(|at| format!("--by '{}' can be promised", local_time(at)))),
    ])
}

fn explanation_text(explanation: &OrderExplanation) -> String {
    let mut table = Table::new(
        &["MEMBER", "SITE", "UPLINK", "DOWNLINK", "RECEIVES FROM"].map(|name| (name, Align::Left)),
    )
    .dropping(&["SITE"]);
    for part in &explanation.participants {
        let upstream =
            if part.upstream.is_empty() { "-".to_owned() } else { plain(&part.upstream.join(", ")) };
        table.row([
            plain(&part.name),
            plain(&part.site),
            capacity(part.uplink),
            capacity(part.downlink),
            upstream,
        ]);
    }
    let head = [("Order", Some(explanation.id.to_string()))].into_iter().chain(lines(&explanation.outlook));
    let choices: String = explanation.choices.iter().map(|choice| format!("{}\n", plain(choice))).collect();
    format!("{}\n{choices}\n{}", labelled(head), table.render())
}

fn capacity(link: LinkCapacity) -> String {
    let forecast = match link.bytes_per_s.zip(link.low_bytes_per_s) {
        Some((median, _)) if link.lower_bound => format!("at least {}", units::rate(median)),
        Some((median, low)) => format!("{} (low {})", units::rate(median), units::rate(low)),
        None => "not measured".to_owned(),
    };
    link.limit_bytes_per_s
        .map_or(forecast.clone(), |limit| format!("{forecast}, limit {}", units::rate(limit)))
}

/// One line for each label that has a value.
pub(super) fn labelled(lines: impl IntoIterator<Item = (&'static str, Option<String>)>) -> String {
    lines
        .into_iter()
        .filter_map(|(label, value)| Some(format!("{:<11}{}\n", format!("{label}:"), value?)))
        .collect()
}
