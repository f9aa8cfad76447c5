//! `rollout.*`, and the syntax of the steps of rollouts and releases.
use std::time::Duration;

use crate::secrets::Secret;
use crate::tracing::{HttpUrl, masked};
use crate::units::parse_duration;
use crate::value::Value;

/// `rollout.*`
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Rollout {
    pub v3_percentage: u16,
    pub webhook: Webhook,
}

impl Rollout {
    /// The key of [`Self::v3_percentage`].
    pub const PERCENTAGE_KEY: &str = "rollout.v3_percentage";

    /// The percentage, which the key's range limits to 100.
    #[must_use]
    pub fn percent(&self) -> u8 {
        self.v3_percentage.min(100) as u8
    }
}

impl Default for Rollout {
    fn default() -> Self {
        Self { v3_percentage: 100, webhook: Webhook(Secret::new("")) }
    }
}

/// Parses a step of a rollout or a release, which is `PERCENT` or `PERCENT:DURATION`.
#[must_use]
pub fn parse_step(text: &str) -> Option<(u8, Option<Duration>)> {
    let (percent, soak) = match text.split_once(':') {
        Some((percent, soak)) => (percent, Some(parse_duration(soak).ok()?)),
        None => (text, None),
    };
    Some((percent.trim().trim_end_matches('%').trim_end().parse().ok()?, soak))
}

/// Empty, a URL, or the absolute path of a file that contains one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Webhook(pub Secret);

impl Value for Webhook {
    const MAY_BE_EMPTY: bool = true;
    const IS_SECRET: bool = true;

    fn kind() -> String {
        HttpUrl::kind()
    }
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self(Secret::new("")));
        }
        HttpUrl::parse(text).map(|url| Self(url.0))
    }
    fn show(&self) -> String {
        masked(&self.0)
    }
    fn stored(&self) -> String {
        self.0.expose().to_owned()
    }
}
