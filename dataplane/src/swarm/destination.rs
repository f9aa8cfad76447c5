//! Resolves the symbolic links in an order's destination.
use std::path::PathBuf;

use dwcp_abi::ipc::swarm::Scan;
use dwcp_abi::wire::ErrorCode;
use dwcp_fstree::Root;

use super::context::Context;
use super::locations::Location;
use super::queries::{Answer, Queries};
use crate::jobs::pins::destination_root;
use crate::runtime_config::Refusal;

/// Answers with the destination's canonical path.
pub(super) fn locate(queries: &Queries, query: &Scan<'_>, cx: &Context) {
    let location = Location::new(&query.path, &cx.config);
    queries.start(query.token, cx, move || {
        Ok(Answer::Bytes(canonical(&location.root()?)?.into_os_string().into_encoded_bytes()))
    });
}

fn canonical(root: &Root) -> Result<PathBuf, Refusal> {
    let path = destination_root(b"the destination", root)?.canonical();
    path.map_err(|error| (ErrorCode::Io, format!("cannot resolve the path: {error}")))
}
