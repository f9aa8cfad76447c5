//! Conversions between the state enums of `dwcp_api` and `dwcp_resilience`.
use dwcp_api::{BreakerState, ComponentState};

/// Converts an API type to the corresponding policy type.
pub(crate) trait ToPolicy {
    /// The policy type.
    type Policy;
    fn policy(self) -> Self::Policy;
}

impl ToPolicy for ComponentState {
    type Policy = dwcp_resilience::ComponentState;
    fn policy(self) -> Self::Policy {
        match self {
            Self::Healthy => dwcp_resilience::ComponentState::Healthy,
            Self::Degraded => dwcp_resilience::ComponentState::Degraded,
            Self::Unhealthy => dwcp_resilience::ComponentState::Unhealthy,
            Self::Recovering => dwcp_resilience::ComponentState::Recovering,
            Self::Starting => dwcp_resilience::ComponentState::Starting,
            Self::Disabled => dwcp_resilience::ComponentState::Disabled,
        }
    }
}

/// Converts the policy's circuit breaker state to the API type.
pub(crate) trait FromPolicy {
    fn from_policy(state: dwcp_resilience::BreakerState) -> Self;
}

impl FromPolicy for BreakerState {
    fn from_policy(state: dwcp_resilience::BreakerState) -> Self {
        match state {
            dwcp_resilience::BreakerState::Closed => Self::Closed,
            dwcp_resilience::BreakerState::HalfOpen => Self::HalfOpen,
            dwcp_resilience::BreakerState::Open => Self::Open,
        }
    }
}
