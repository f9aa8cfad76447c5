//! `dwcp stats prediction`: the forecast of each link, and how good the forecasts and ETAs have been.
use dwcp_api::{ForecastScores, LinkForecast, PredictionStats, RateForecast};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn run(context: &Context) -> Result<Code, CliError> {
    let stats = context.client()?.prediction_stats().await?;
    if context.json {
        output::json(&stats)?;
    } else {
        output::result(&render(&stats))?;
    }
    Ok(Code::Ok)
}

/// `11 MiB/s over the next 5 min 00 s (95 %: 9.5 MiB/s to 12 MiB/s), by the heuristic`
pub(super) fn describe(forecast: Option<&RateForecast>) -> String {
    let Some(forecast) = forecast else {
        return "unknown: the path has too few recent measurements".to_owned();
    };
    if forecast.lower_bound {
        return format!("{}; the path was never full, so its capacity is unknown", rate(forecast));
    }
    let (horizon, confidence) =
        (units::seconds(forecast.horizon_seconds), units::confidence(forecast.confidence));
    format!(
        "{} over the next {horizon} ({confidence}: {}), by the {}",
        rate(forecast),
        interval(forecast),
        source(forecast)
    )
}

fn render(stats: &PredictionStats) -> String {
    let links = if stats.links.is_empty() {
        "no link has been measured yet: send something first\n".to_owned()
    } else {
        links(&stats.links)
    };
    let scores = |scores: Option<ForecastScores>| match scores {
        Some(ForecastScores { accuracy, skill, coverage, forecasts }) => {
            format!(
                "accuracy {accuracy:.3}, skill {skill:.3}, coverage {coverage:.3} over {forecasts} forecasts"
            )
        }
        None => "fewer than 100 forecasts were scored".to_owned(),
    };
    let model = if stats.model.is_some() { scores(stats.model_scores) } else { "not running".to_owned() };
    format!(
        "{links}\nin use     {}\nheuristic  {}\nmodel      {model}\nETAs       {} of {} ended within their interval\n",
        plain(&stats.source),
        scores(stats.heuristic_scores),
        stats.etas_covered,
        stats.etas_scored,
    )
}

fn links(links: &[LinkForecast]) -> String {
    let mut table = Table::new(&[
        ("LINK", Align::Left),
        ("MEASURED", Align::Right),
        ("FORECAST", Align::Right),
        ("INTERVAL", Align::Right),
        ("AGE", Align::Right),
        ("BINS", Align::Right),
        ("SOURCE", Align::Left),
    ])
    .dropping(&["BINS", "AGE", "SOURCE"]);
    for link in links {
        let cell =
            |text: fn(&RateForecast) -> String| link.forecast.as_ref().map_or_else(|| "-".to_owned(), text);
        table.row([
            plain(&link.name),
            link.measured_bytes_per_s.map_or_else(|| "idle".to_owned(), units::rate),
            cell(rate),
            cell(interval),
            cell(|forecast| units::seconds(forecast.age_seconds)),
            link.bins.to_string(),
            cell(source),
        ]);
    }
    table.render()
}

fn rate(forecast: &RateForecast) -> String {
    format!("{}{}", if forecast.lower_bound { "at least " } else { "" }, units::rate(forecast.bytes_per_s))
}

fn interval(forecast: &RateForecast) -> String {
    if forecast.lower_bound {
        return "-".to_owned();
    }
    format!("{} to {}", units::rate(forecast.low_bytes_per_s), units::rate(forecast.high_bytes_per_s))
}

fn source(forecast: &RateForecast) -> String {
    match &forecast.fallback {
        Some(reason) => format!("{} (fallback: {})", plain(&forecast.source), plain(reason)),
        None => plain(&forecast.source),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forecast_names_its_interval_and_a_lower_bound_has_none() {
        let mut forecast = RateForecast {
            bytes_per_s: 11 << 20,
            low_bytes_per_s: 9 << 20,
            high_bytes_per_s: 12 << 20,
            confidence: 0.95,
            horizon_seconds: 300,
            lower_bound: false,
            age_seconds: 0,
            source: "heuristic".to_owned(),
            model: None,
            fallback: Some("out_of_range".to_owned()),
        };
        assert_eq!(
            describe(Some(&forecast)),
            "11 MiB/s over the next 5 min 00 s (95 %: 9.0 MiB/s to 12 MiB/s), by the heuristic (fallback: out_of_range)"
        );
        forecast.lower_bound = true;
        assert!(describe(Some(&forecast)).starts_with("at least 11 MiB/s; the path was never full"));
    }
}
