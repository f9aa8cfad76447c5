//! Conversions between the state enums of `dwcp_api` and `dwcp_policy`.
use dwcp_api::{BreakerState, ComponentState};

/// Converts an API type to the corresponding policy type.
pub(crate) trait ToPolicy {
    /// The policy type.
    type Policy;
    fn policy(self) -> Self::Policy;
}

impl ToPolicy for ComponentState {
    type Policy = dwcp_policy::ComponentState;
    fn policy(self) -> Self::Policy {
        match self {
            Self::Healthy => dwcp_policy::ComponentState::Healthy,
            Self::Degraded => dwcp_policy::ComponentState::Degraded,
            Self::Unhealthy => dwcp_policy::ComponentState::Unhealthy,
            Self::Recovering => dwcp_policy::ComponentState::Recovering,
            Self::Starting => dwcp_policy::ComponentState::Starting,
            Self::Disabled => dwcp_policy::ComponentState::Disabled,
        }
    }
}

/// Converts the policy's circuit breaker state to the API type.
pub(crate) trait FromPolicy {
    fn from_policy(state: dwcp_policy::BreakerState) -> Self;
}

impl FromPolicy for BreakerState {
    fn from_policy(state: dwcp_policy::BreakerState) -> Self {
        match state {
            dwcp_policy::BreakerState::Closed => Self::Closed,
            dwcp_policy::BreakerState::HalfOpen => Self::HalfOpen,
            dwcp_policy::BreakerState::Open => Self::Open,
        }
    }
}
