//! Derives the node's health from the states of its components, once per round of health checks.

/// A part of the node with its own health state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Component {
    /// The control loop and its store.
    Control,
    /// The dataplane and its lanes.
    Transport,
    /// Compression.
    Compression,
    /// Prediction.
    Prediction,
    /// State synchronisation.
    Sync,
    /// Consensus.
    Consensus,
    /// Placement.
    Placement,
}

impl Component {
    /// Every component.
    pub const ALL: [Self; 7] = [
        Self::Control,
        Self::Transport,
        Self::Compression,
        Self::Prediction,
        Self::Sync,
        Self::Consensus,
        Self::Placement,
    ];

    /// The short name that older health probes expect.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Transport => "transport",
            Self::Compression => "compression",
            Self::Prediction => "prediction",
            Self::Sync => "sync",
            Self::Consensus => "consensus",
            Self::Placement => "placement",
        }
    }

    /// The name used in metrics.
    #[must_use]
    pub fn metric_name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Transport => "amst",
            Self::Compression => "hde",
            Self::Prediction => "pba",
            Self::Sync => "ass",
            Self::Consensus => "acp",
            Self::Placement => "itp",
        }
    }
}

/// State of one component.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ComponentState {
    /// Fully working.
    Healthy,
    /// Partly working.
    Degraded,
    /// Not working.
    Unhealthy,
    /// Recovery is in progress.
    Recovering,
    /// Not yet working since startup.
    Starting,
    /// Turned off, or not part of this version.
    Disabled,
}

impl ComponentState {
    /// Every state.
    pub const ALL: [Self; 6] =
        [Self::Healthy, Self::Degraded, Self::Unhealthy, Self::Recovering, Self::Starting, Self::Disabled];

    /// The state's display name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unhealthy => "unhealthy",
            Self::Recovering => "recovering",
            Self::Starting => "starting",
            Self::Disabled => "disabled",
        }
    }

    /// Whether the state needs no attention.
    #[must_use]
    pub fn is_fine(self) -> bool {
        match self {
            Self::Healthy | Self::Disabled => true,
            Self::Degraded | Self::Unhealthy | Self::Recovering | Self::Starting => false,
        }
    }
}

/// One component's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Report {
    /// The component.
    pub component: Component,
    /// Its state.
    pub state: ComponentState,
}

/// State of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Overall {
    /// All enabled components work.
    Healthy,
    /// Transfers work, but some enabled component does not.
    Degraded,
    /// Transfers do not work.
    Unhealthy,
}

/// The node is unhealthy if the transport or the control loop has failed or the breaker is open. It is degraded if any
/// other enabled component is not healthy.
#[must_use]
pub fn overall(reports: &[Report], breaker: crate::BreakerState) -> Overall {
    let failed = reports.iter().any(|report| {
        let essential = matches!(report.component, Component::Control | Component::Transport);
        essential && report.state == ComponentState::Unhealthy
    });
    if failed || breaker == crate::BreakerState::Open {
        Overall::Unhealthy
    } else if reports.iter().all(|report| report.state.is_fine()) {
        Overall::Healthy
    } else {
        Overall::Degraded
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BreakerState;

    #[test]
    fn only_essential_parts_make_a_node_unhealthy() {
        for component in Component::ALL {
            for state in ComponentState::ALL {
                let essential = matches!(component, Component::Control | Component::Transport);
                let expected = match state {
                    ComponentState::Healthy | ComponentState::Disabled => Overall::Healthy,
                    ComponentState::Unhealthy if essential => Overall::Unhealthy,
                    _ => Overall::Degraded,
                };
                assert_eq!(overall(&[Report { component, state }], BreakerState::Closed), expected);
                assert_eq!(overall(&[Report { component, state }], BreakerState::Open), Overall::Unhealthy);
            }
        }
    }
}
