//! The metrics that all learned components share: their gates, models and fallbacks.
use dwcp_inference::gate::{Fallback, Mode, Source};
use dwcp_inference::model::Component;

use super::page::Page;
use crate::models::Models;

pub(super) fn models(page: &mut Page, models: &Models) {
    let all = Component::ALL.map(|component| (("component", component.name()), models.status(component)));
    page.family("dwcp_ml_mode");
    for (component, status) in &all {
        for mode in Mode::ALL {
            page.sample(&[*component, ("mode", mode.name())], status.mode == mode);
        }
    }
    page.family("dwcp_ml_model_info");
    for (component, status) in &all {
        if let Some(id) = &status.model_id {
            page.sample(&[*component, ("model", id)], true);
        }
    }
    page.family("dwcp_ml_model_unusable");
    for (component, status) in &all {
        page.sample(&[*component], status.is_degraded);
    }
    page.family("dwcp_ml_model_deciding");
    for (component, status) in &all {
        page.sample(&[*component], status.source == Source::Model);
    }
    page.family("dwcp_ml_gain_ratio");
    for (component, status) in &all {
        if let Some(gain) = status.gain {
            page.sample(&[*component], gain);
        }
    }
    page.family("dwcp_ml_decisions_total");
    for (component, status) in &all {
        page.sample(&[*component, ("source", Source::Heuristic.name())], status.counters.by_heuristic);
        page.sample(&[*component, ("source", Source::Model.name())], status.counters.by_model);
    }
    page.family("dwcp_ml_fallbacks_total");
    for (component, status) in &all {
        for (reason, count) in Fallback::ALL.into_iter().zip(status.counters.fallbacks) {
            page.sample(&[*component, ("reason", reason.name())], count);
        }
    }
}
