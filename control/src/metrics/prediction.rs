//! Bandwidth prediction metrics. The scores have no samples until 100 forecasts were scored, so that an idle node raises
//! no alert.
use super::page::Page;
use crate::prediction::Predictions;
use crate::util::Now;

/// Writes all prediction families.
pub(super) fn prediction(page: &mut Page, predictions: &Predictions, now: Now) {
    let stats = predictions.stats(now);
    page.family("dwcp_pba_prediction_latency_seconds").histogram(&[], predictions.latency.snapshot());
    page.one("dwcp_pba_datacenter_predictions_total", stats.datacenter_predictions);
    page.one("dwcp_pba_internet_predictions_total", stats.internet_predictions);
    page.one("dwcp_pba_drifts_total", stats.drifts);
    page.family("dwcp_pba_etas_total").sample(&[("result", "inside")], stats.etas_covered);
    page.sample(&[("result", "outside")], stats.etas_scored - stats.etas_covered);
    if let Some(scores) = if stats.source == "model" { stats.model_scores } else { stats.heuristic_scores } {
        page.one("dwcp_pba_prediction_accuracy", scores.accuracy);
        page.one("dwcp_pba_prediction_skill", scores.skill);
        page.one("dwcp_pba_prediction_coverage", scores.coverage);
    }
    page.family("dwcp_pba_forecast_bytes_per_second");
    for link in &stats.links {
        let Some(forecast) = link.forecast.as_ref().filter(|forecast| !forecast.lower_bound) else {
            continue;
        };
        page.sample(&[("link", &link.name), ("bound", "low")], forecast.low_bytes_per_s);
        page.sample(&[("link", &link.name), ("bound", "median")], forecast.bytes_per_s);
        page.sample(&[("link", &link.name), ("bound", "high")], forecast.high_bytes_per_s);
    }
    page.family("dwcp_pba_measured_bytes_per_second");
    for link in &stats.links {
        if let Some(measured) = link.measured_bytes_per_s {
            page.sample(&[("link", &link.name)], measured);
        }
    }
}
