//! Quotes a new order or a new deadline, and makes a promise conditional on the calendar that the quote saw.
//!
//! A promise is a part of the order's terms. Every write that makes one also changes the table `reservations`, on the
//! condition that no other write has changed it since the quote, so two members cannot promise the same capacity.
use std::rc::Rc;
use std::time::Duration;

use dwcp_api::{OrderQuote, QuoteVerdict, Timestamp};
use dwcp_cluster::{Condition, RecordId, RecordPut, RecordWrite};
use dwcp_config::LocalClock;
use dwcp_orchestration::calendar::Demand;
use dwcp_orchestration::order::{Ledger, Order, Purpose, Quoted, Terms};
use dwcp_orchestration::quote::{Quote, Verdict, quote};

use super::describe;
use super::probe::{needs_probes, probe_links};
use super::snapshot::{Snapshot, demand, remaining, remaining_at_worst};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// An accepted quote, and the write that must be committed together with the terms.
pub(crate) struct Admission {
    pub(crate) quoted: Quoted,
    pub(crate) write: RecordWrite,
}

struct Offer {
    quote: Quote,
    /// Why nothing can be promised, whatever the links carry: a participant is unreachable, or the source is unreadable.
    obstacle: Option<String>,
    reservations_version: u64,
}

/// Which forecasts a quote may use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Forecasts {
    /// Those that a probe or traffic has confirmed in the last minutes.
    Recent,
    All,
}

/// Quotes a prepared order. It is refused if its deadline cannot be promised, unless it is best effort. If the verdict
/// depends on unmeasured links, the order is admitted on [probation](super::probation).
pub(crate) async fn admit(fleet: &Rc<Fleet>, order: &Order) -> Result<Admission, OrderError> {
    let local = fleet.cluster.member()?;
    let demand = demand(0, order, &order.terms);
    if demand.deadline_ms.is_none() && demand.is_worth_probing() {
        // These probes serve only the planner, which follows their results while the order runs.
        let own = Rc::clone(fleet);
        let local = Rc::clone(&local);
        let demand = demand.clone();
        fleet.runtime.spawn_detached(async move { probe_links(&own, &local, &demand).await });
    }
    // A refused `store` must leave no data set behind, so it gets its verdict before it starts.
    if demand.deadline_ms.is_some() && order.purpose() == Purpose::Copy && needs_probes(fleet, &demand) {
        let mut offer = offer(fleet, &local, demand.clone(), Forecasts::Recent).await?;
        // Configured limits or an unreachable participant refuse an order whatever its links carry.
        let is_hopeless = offer.quote.verdict == Some(Verdict::Infeasible) || offer.obstacle.is_some();
        if !is_hopeless || order.terms.best_effort {
            offer.check_source(fleet, order, &order.terms).await;
            // This ETA assumes that the order has no promise, but the order continues only if it gets one. The quote
            // that ends the probation therefore gives the first ETA.
            if !offer.is_promised() && !order.terms.best_effort {
                offer.quote.eta = None;
            }
            return Ok(offer.admission(&local));
        }
    }
    accept(fleet, order, demand, &order.terms).await
}

/// Quotes the rest of a running order under new terms.
pub(crate) async fn requote(
    fleet: &Rc<Fleet>,
    ledger: &Ledger,
    terms: Terms,
) -> Result<Admission, OrderError> {
    let changed = Ledger { terms, ..orders::with_unrecorded_ends(fleet, ledger) };
    let is_on_probation = terms.deadline_ms == ledger.terms.deadline_ms;
    match if is_on_probation { remaining_at_worst(fleet, &changed) } else { remaining(fleet, &changed) } {
        Some(demand) => accept(fleet, &ledger.order, demand, &terms).await,
        None => Ok(Admission { quoted: Quoted::default(), write: RecordWrite::default() }),
    }
}

/// Whether the rest of an order on probation can be promised without a probe.
pub(super) async fn can_promise(fleet: &Rc<Fleet>, ledger: &Ledger) -> bool {
    let (Ok(local), Some(demand)) = (fleet.cluster.member(), remaining_at_worst(fleet, ledger)) else {
        return false;
    };
    offer(fleet, &local, demand, Forecasts::Recent).await.is_ok_and(|offer| offer.is_promised())
}

/// Quotes a prepared order without submitting it. It sends no data that could measure its links, so they are probed.
pub(crate) async fn dry_run(fleet: &Rc<Fleet>, order: &Order) -> Result<OrderQuote, OrderError> {
    let (local, demand) = (fleet.cluster.member()?, demand(0, order, &order.terms));
    probe_links(fleet, &local, &demand).await;
    let mut offer = offer(fleet, &local, demand, Forecasts::All).await?;
    offer.check_source(fleet, order, &order.terms).await;
    let quote = &offer.quote;
    Ok(OrderQuote {
        schema: OrderQuote::SCHEMA,
        warnings: Vec::new(),
        bytes_total: order.bytes,
        entries_total: order.entries,
        receivers: order.receivers.clone(),
        deletions: orders::deletions(fleet, order).await?,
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

/// Probes the links only if what is known about them does not suffice for a promise.
async fn accept(
    fleet: &Rc<Fleet>,
    order: &Order,
    demand: Demand,
    terms: &Terms,
) -> Result<Admission, OrderError> {
    let local = fleet.cluster.member()?;
    let mut promised = None;
    if demand.deadline_ms.is_some() {
        let recent = offer(fleet, &local, demand.clone(), Forecasts::Recent).await?;
        if recent.is_promised() {
            promised = Some(recent);
        } else {
            probe_links(fleet, &local, &demand).await;
        }
    }
    let mut offer = match promised {
        Some(recent) => recent,
        None => offer(fleet, &local, demand, Forecasts::All).await?,
    };
    offer.check_source(fleet, order, terms).await;
    if offer.quote.verdict.is_some() && !offer.is_promised() && !terms.best_effort {
        return Err(OrderError::Deadline(
            offer.explain_refusal(fleet.host.local_clock(fleet.now().unix_ms)),
            offer.quote.bottleneck,
        ));
    }
    Ok(offer.admission(&local))
}

async fn offer(
    fleet: &Rc<Fleet>,
    local: &LocalMember,
    demand: Demand,
    forecasts: Forecasts,
) -> Result<Offer, OrderError> {
    // The version is read first, so the ledgers include at least the promises that it counts.
    let reservations_version = local.records().table_version(RESERVATIONS);
    if !orders::refresh(fleet, local) {
        return Err(OrderError::Unavailable(
            "this member is still catching up with the cluster; retry".into(),
        ));
    }
    let mut snapshot = Snapshot::take(fleet);
    let upgrades = fleet.gossip.needed_upgrades();
    let quoting = fleet.outbox.compute(move || {
        let links =
            snapshot.members.iter_mut().flat_map(|it| [&mut it.report.uplink, &mut it.report.downlink]);
        // A lower bound asks for a probe too, but is published only while it is recent.
        for link in links.filter(|link| forecasts == Forecasts::Recent && link.needs_probe) {
            link.forecast = link.forecast.filter(|forecast| forecast.is_lower_bound);
        }
        let quote = quote(&snapshot.calendar(), &snapshot.demands, &demand);
        let is_silent = |name: &&String| snapshot.silent.contains(*name);
        let needs_source = demand.sources.iter().all(|name| is_silent(&name));
        let open = demand.bytes_left.iter().filter(|(_, bytes)| **bytes > 0).map(|(name, _)| name);
        let lost_sources = if needs_source { &demand.sources[..] } else { &[] };
        let unreachable = open.chain(lost_sources).find(is_silent).map(|name| match upgrades.get(name) {
            Some(cause) => cause.to_string(),
            None => format!("{name} is unreachable"),
        });
        let mut offer = Offer { quote, obstacle: None, reservations_version };
        if let Some(reason) = unreachable {
            offer.withdraw(reason);
        }
        offer
    });
    Ok(quoting.await)
}

impl Offer {
    fn withdraw(&mut self, obstacle: String) {
        self.quote.verdict = self.quote.verdict.and(Some(Verdict::Unknown));
        self.quote.eta = None;
        self.quote.earliest_ms = None;
        self.obstacle = Some(obstacle);
    }

    /// Withdraws a promise if the source cannot read one of the order's entries.
    async fn check_source(&mut self, fleet: &Rc<Fleet>, order: &Order, terms: &Terms) {
        let Some(deadline_ms) = terms.deadline_ms else { return };
        // The scan at the submission of such an order has opened every file.
        if order.must_arrive_whole() || !self.is_promised() {
            return;
        }
        let fault =
            fleet.runtime.timeout(SOURCE_CHECK_MAX, orders::source_fault(fleet, order, deadline_ms)).await;
        if let Ok(Some(cause)) = fault {
            self.withdraw(cause.to_string());
        }
    }

    fn is_promised(&self) -> bool {
        self.quote.verdict == Some(Verdict::Promised)
    }

    fn admission(&self, local: &LocalMember) -> Admission {
        let mut write = RecordWrite::default();
        if self.is_promised() {
            let version = self.reservations_version;
            write.conditions.push(Condition::Table { table: RESERVATIONS, version });
            let id = RecordId::new(RESERVATIONS, local.fingerprint(), "last");
            write.puts.push(RecordPut { id, value: version.to_string().into_bytes() });
        }
        Admission { quoted: Quoted { is_promised: self.is_promised(), eta: self.quote.eta }, write }
    }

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
        (self.quote.verdict == Some(Verdict::Unknown)).then(|| match &self.obstacle {
            Some(reason) => reason.clone(),
            None => format!(
                "the {link} could not be measured; check that the members reach each other's data port"
            ),
        })
    }

    fn explain_refusal(&self, clock: LocalClock) -> String {
        let quote = &self.quote;
        let reason = self.refusal().map(str::to_owned).or_else(|| self.unknown()).unwrap_or_default();
        let mut text = format!("the deadline cannot be promised: {reason}");
        if self.refusal().is_some()
            && let Some(link) = &quote.bottleneck
        {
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
/// The request that asks for the promise waits for this scan, and the quote ages meanwhile.
const SOURCE_CHECK_MAX: Duration = Duration::from_secs(15);
