//! The per-client request rate limits of the HTTP API.
use dwcp_config::Config;
use dwcp_resilience::RateLimiter;

/// Two limiters with the same rate, so that unauthenticated clients cannot evict authenticated ones.
pub(crate) struct RateLimits {
    authenticated: RateLimiter,
    anonymous: RateLimiter,
}

impl RateLimits {
    pub(crate) fn new(config: &Config) -> Self {
        let limiter = || RateLimiter::new(config.security.rate_limit, CLIENTS_MAX);
        Self { authenticated: limiter(), anonymous: limiter() }
    }

    pub(crate) fn handle_config(&mut self, config: &Config) {
        self.authenticated.set_rate(config.security.rate_limit);
        self.anonymous.set_rate(config.security.rate_limit);
    }

    /// The limiter for a client with `role`, which is `None` if the client is not authenticated.
    pub(crate) fn for_role(&mut self, role: Option<dwcp_api::Role>) -> &mut RateLimiter {
        if role.is_some() { &mut self.authenticated } else { &mut self.anonymous }
    }
}

/// Maximum number of clients that a rate limiter tracks.
const CLIENTS_MAX: usize = 10_000;
