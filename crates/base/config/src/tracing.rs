//! The settings of trace export.
use crate::secrets::{MASK, Secret};
use crate::units::expected;
use crate::value::Value;

/// `monitoring.enable_tracing` and its related keys.
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Tracing {
    pub enabled: bool,
    pub sample_rate: Fraction,
    pub endpoint: HttpUrl,
}

impl Default for Tracing {
    fn default() -> Self {
        let endpoint = HttpUrl(Secret::new(DEFAULT_ENDPOINT));
        Self { enabled: false, sample_rate: Fraction(0.01), endpoint }
    }
}

/// A number from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Fraction(pub f64);

impl Value for Fraction {
    fn kind() -> String {
        "number, 0 to 1".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        let number = match text.strip_suffix('%') {
            Some(percent) => percent.trim_end().parse().map(|percent: f64| percent / 100.0),
            None => text.parse(),
        };
        let number = number.ok().filter(|number| (0.0..=1.0).contains(number));
        number.map(Self).ok_or_else(|| expected(text, "a number from 0 to 1, or a percentage such as 5%"))
    }
    fn show(&self) -> String {
        self.0.to_string()
    }
    fn json(&self) -> serde_json::Value {
        self.0.into()
    }
}

/// An `http` or `https` URL without a password, or the absolute path of a file with a URL and headers. Any part of the
/// URL may be a credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpUrl(pub Secret);

impl Value for HttpUrl {
    const IS_SECRET: bool = true;

    fn kind() -> String {
        "URL or path".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        let text = String::parse(text)?;
        if text.starts_with('/') {
            return Ok(Self(Secret::new(text)));
        }
        let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
        let authority = rest.and_then(|rest| rest.split(['/', '?']).next()).unwrap_or_default();
        if authority.is_empty() || authority.contains('@') || text.contains(' ') {
            return Err(
                "expected an http or https URL without a password, or the absolute path of a file".into()
            );
        }
        Ok(Self(Secret::new(text)))
    }
    fn show(&self) -> String {
        masked(&self.0)
    }
    fn stored(&self) -> String {
        self.0.expose().to_owned()
    }
}

/// Masks a URL. The default, the path of a file and an empty value are no secrets.
pub(crate) fn masked(target: &Secret) -> String {
    let text = target.expose();
    if text.is_empty() || text.starts_with('/') || text == DEFAULT_ENDPOINT {
        return text.to_owned();
    }
    MASK.to_owned()
}

const DEFAULT_ENDPOINT: &str = "http://localhost:4318/v1/traces";
