//! Builds the container image from the binaries of the tests, and runs nodes from it as the guide and the StatefulSet do.
mod docker_run;
mod lab;
mod pods;

use anyhow::Result;

use super::tally::Tally;
use crate::shell;
use lab::Lab;

/// Runs the test.
///
/// # Errors
/// The image cannot be built, or its nodes do not work.
pub(super) fn image() -> Result<Tally> {
    if !shell::is_root() || shell::find("buildah").is_none() {
        return Ok(Tally::skipped("the container image needs root and buildah"));
    }
    let mut lab = Lab::create()?;
    docker_run::check(&mut lab)?;
    pods::check(&mut lab)?;
    Ok(Tally::passed())
}
