//! The credentials of the HTTP API: API keys, signed tokens and certificates, and the per-client rate limits. The
//! middleware in `http` applies them to requests.
pub(crate) mod api_keys;
pub(crate) mod certificates;
mod rate_limit;
pub(crate) mod tokens;

pub(crate) use rate_limit::RateLimits;
