//! Replaces `dwcp top` in a build without the feature `top`.
use crate::arguments::Top;
use crate::context::Context;
use crate::exit::{CliError, Code};

pub(crate) async fn run(_context: &Context, _arguments: &Top) -> Result<Code, CliError> {
    Err(CliError::general("this build has no `dwcp top`")
        .with_hint("use `dwcp status --watch`, or the programs of `cargo xtask build`"))
}
