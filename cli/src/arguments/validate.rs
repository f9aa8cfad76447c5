//! Arguments of `validate`.
use std::path::PathBuf;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use dwcp_api::{DeploymentEnvironment, ExpectedSettings, Mode};

/// Arguments of `validate`.
#[derive(Debug, Args)]
pub(crate) struct Validate {
    /// Run only seven quick checks, print one line for each, and write no reports
    #[arg(long, conflicts_with_all = [
        "cluster", "output", "approve", "expect_rollout", "expect_mode", "expect_environment", "results_only",
    ])]
    pub(crate) quick: bool,
    /// Validate every member of this node's cluster
    #[arg(long)]
    pub(crate) cluster: bool,
    /// Directory for the Markdown, JSON and JUnit reports [default: test-results/ENVIRONMENT-validation-TIME]
    #[arg(long, value_name = "DIR", conflicts_with = "no_report")]
    pub(crate) output: Option<PathBuf>,
    /// Write no report files
    #[arg(long)]
    pub(crate) no_report: bool,
    /// Approve the verdict GO-WITH-WAIVER, and record the name and the reason in the reports
    #[arg(long, value_name = "NAME: REASON", value_parser = parse_approval)]
    pub(crate) approve: Option<String>,
    /// Required rollout percentage [default: 0 in staging, otherwise 0 or 100]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    expect_rollout: Option<u8>,
    /// Required mode [default: hybrid]
    #[arg(long, value_name = "MODE", value_parser = one_of([Mode::Hybrid, Mode::Datacenter, Mode::Internet], Mode::name))]
    expect_mode: Option<Mode>,
    /// Required environment [default: any]
    #[arg(long, value_name = "NAME", value_parser = one_of(DeploymentEnvironment::ALL, DeploymentEnvironment::name))]
    expect_environment: Option<DeploymentEnvironment>,
    /// Print this node's results as JSON, without a verdict; control uses this for remote callers
    #[arg(long, hide = true, conflicts_with = "cluster")]
    pub(crate) results_only: bool,
}

impl Validate {
    pub(crate) fn expected(&self) -> ExpectedSettings {
        ExpectedSettings {
            rollout_percentage: self.expect_rollout,
            mode: self.expect_mode,
            environment: self.expect_environment,
        }
    }
}

fn one_of<T: Copy + Send + Sync + 'static>(
    values: [T; 3],
    name: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    let find =
        move |text: String| values.into_iter().find(|&value| name(value) == text).ok_or("unknown value");
    PossibleValuesParser::new(values.map(name)).try_map(find)
}

fn parse_approval(text: &str) -> Result<String, &'static str> {
    match text.split_once(':') {
        Some((name, reason)) if !name.trim().is_empty() && !reason.trim().is_empty() => Ok(text.to_owned()),
        _ => Err("give a name and a reason, such as \"Ada: the CPU limit follows tomorrow\""),
    }
}
