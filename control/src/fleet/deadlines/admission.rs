//! Quotes a new order or a new deadline, and makes a promise conditional on the calendar that the quote saw.
//!
//! A promise is a part of the order's terms. Every write that makes one also changes the table `reservations`, on the
//! condition that no other write has changed it since the quote, so two members cannot promise the same capacity.
use std::sync::Arc;

use dwcp_api::{OrderQuote, QuoteVerdict, Timestamp};
use dwcp_cluster::{Condition, LocalMember, RecordId, RecordPut, RecordWrite};
use dwcp_config::LocalClock;
use dwcp_fleet::calendar::Demand;
use dwcp_fleet::order::{Ledger, Order, Quoted, Terms};
use dwcp_fleet::quote::{Quote, Verdict, quote};

use super::describe;
use super::probe::probe_links;
use super::snapshot::{Snapshot, demand, remaining};
use crate::app::App;
use crate::fleet::orders::{self, OrderError};

/// An accepted quote, and the write that must be committed together with the terms.
pub(crate) struct Admission {
    pub(crate) quoted: Quoted,
    pub(crate) write: RecordWrite,
}

struct Offer {
    quote: Quote,
    /// A participant that does not respond, so that nothing can be promised.
    unreachable: Option<String>,
    reservations_version: u64,
}

/// Quotes a prepared order. It is refused if its deadline cannot be promised, unless it is best effort.
pub(crate) async fn admit(app: &Arc<App>, order: &Order) -> Result<Admission, OrderError> {
    accept(app, demand(0, order, &order.terms), &order.terms).await
}

/// Quotes the rest of a running order under new terms.
pub(crate) async fn requote(app: &Arc<App>, ledger: &Ledger, terms: Terms) -> Result<Admission, OrderError> {
    let changed = Ledger { terms, ..orders::with_unrecorded_ends(app, ledger) };
    match remaining(app, &changed) {
        Some(demand) => accept(app, demand, &terms).await,
        None => Ok(Admission { quoted: Quoted::default(), write: RecordWrite::default() }),
    }
}

/// Quotes a prepared order without submitting it. Its links are probed even if it has no deadline.
pub(crate) async fn dry_run(app: &Arc<App>, order: &Order) -> Result<OrderQuote, OrderError> {
    let (local, demand) = (app.cluster.member()?, demand(0, order, &order.terms));
    probe_links(app, &local, &demand).await;
    let offer = offer(app, &local, demand).await?;
    let quote = &offer.quote;
    Ok(OrderQuote {
        schema: OrderQuote::SCHEMA,
        bytes_total: order.bytes,
        entries_total: order.entries,
        receivers: order.receivers.clone(),
        deletions: orders::deletions(app, order).await?,
        deadline: order.terms.deadline_ms.map(Timestamp::from_unix_ms),
        verdict: quote.verdict.map(|verdict| match verdict {
            Verdict::Promised => QuoteVerdict::Promised,
            Verdict::AtRisk => QuoteVerdict::AtRisk,
            Verdict::Infeasible => QuoteVerdict::Infeasible,
            Verdict::Unknown => QuoteVerdict::Unknown,
        }),
        reason: offer.refusal().map(str::to_owned).or_else(|| offer.unknown()),
        earliest_at: quote.earliest_ms.map(Timestamp::from_unix_ms),
        eta: quote.eta.map(describe::eta),
        bottleneck: quote
            .eta
            .and(quote.bottleneck.as_ref())
            .map(|it| describe::bottleneck(it, quote.is_delayed)),
    })
}

async fn accept(app: &Arc<App>, demand: Demand, terms: &Terms) -> Result<Admission, OrderError> {
    let local = app.cluster.member()?;
    if demand.is_worth_probing() {
        probe_links(app, &local, &demand).await;
    }
    let offer = offer(app, &local, demand).await?;
    let is_promised = offer.quote.verdict == Some(Verdict::Promised);
    if offer.quote.verdict.is_some() && !is_promised && !terms.best_effort {
        return Err(OrderError::Deadline(offer.explain_refusal(app.now().unix_ms), offer.quote.bottleneck));
    }
    let mut write = RecordWrite::default();
    if is_promised {
        let version = offer.reservations_version;
        write.conditions.push(Condition::Table { table: RESERVATIONS, version });
        let id = RecordId::new(RESERVATIONS, local.fingerprint(), "last");
        write.puts.push(RecordPut { id, value: version.to_string().into_bytes() });
    }
    Ok(Admission { quoted: Quoted { is_promised, eta: offer.quote.eta }, write })
}

async fn offer(app: &Arc<App>, local: &LocalMember, demand: Demand) -> Result<Offer, OrderError> {
    // The version is read first, so the ledgers include at least the promises that it counts.
    let reservations_version = local.records().table_version(RESERVATIONS);
    if !orders::refresh(app, local).await {
        return Err(OrderError::Unavailable(
            "this member is still catching up with the cluster; retry".into(),
        ));
    }
    let app = Arc::clone(app);
    let quoting = tokio::task::spawn_blocking(move || {
        let snapshot = Snapshot::take(&app);
        let mut quote = quote(&snapshot.calendar(), &snapshot.demands, &demand);
        let is_silent = |name: &&String| snapshot.silent.contains(*name);
        let needs_source = demand.sources.iter().all(|name| is_silent(&name));
        let open = demand.bytes_left.iter().filter(|(_, bytes)| **bytes > 0).map(|(name, _)| name);
        let unreachable = open.chain(demand.sources.iter().filter(|_| needs_source)).find(is_silent).cloned();
        if unreachable.is_some() {
            quote = Quote {
                verdict: quote.verdict.and(Some(Verdict::Unknown)),
                eta: None,
                earliest_ms: None,
                ..quote
            };
        }
        Offer { quote, unreachable, reservations_version }
    });
    quoting.await.map_err(|error| OrderError::Unavailable(format!("the quote has failed: {error}")))
}

impl Offer {
    /// Why a deadline whose links are known is not promised.
    fn refusal(&self) -> Option<&'static str> {
        match self.quote.verdict? {
            Verdict::AtRisk => Some("the order fits only if the links do as well as expected"),
            Verdict::Infeasible => Some("the order is expected to end later"),
            Verdict::Promised | Verdict::Unknown => None,
        }
    }

    /// Why the verdict is unknown.
    fn unknown(&self) -> Option<String> {
        let link = self
            .quote
            .bottleneck
            .as_ref()
            .map_or_else(|| "link".to_owned(), |it| describe::bottleneck(it, false));
        (self.quote.verdict == Some(Verdict::Unknown)).then(|| match &self.unreachable {
            Some(name) => format!("{name} is unreachable"),
            None => format!(
                "the {link} could not be measured; check that the members reach each other's data port"
            ),
        })
    }

    fn explain_refusal(&self, now_ms: u64) -> String {
        let (clock, quote) =
            (LocalClock { now_ms, utc_offset_s: dwcp_sys::clock::utc_offset_s }, &self.quote);
        let reason = self.refusal().map(str::to_owned).or_else(|| self.unknown()).unwrap_or_default();
        let mut text = format!("the deadline cannot be promised: {reason}");
        if let Some(link) = quote.bottleneck.as_ref().filter(|_| self.refusal().is_some()) {
            let expected = quote
                .eta
                .map(|eta| format!("expected {}; ", clock.show(eta.expected_ms)))
                .unwrap_or_default();
            text.push_str(&format!(" ({expected}limit: {})", describe::bottleneck(link, quote.is_delayed)));
        }
        text.push_str(&match quote.earliest_ms {
            Some(at_ms) => {
                format!(". The earliest promise is --by '{}'; or add --best-effort", clock.show(at_ms))
            }
            None => ". Add --best-effort to run it without a promise".to_owned(),
        });
        text
    }
}

const RESERVATIONS: &str = "reservations";
