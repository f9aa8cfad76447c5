//! Submits a request to a node that may be older than this command, as it is between an installation and the restart.
use dwcp_api::client::ClientError;
use dwcp_api::{SafeguardedRequest, SyncExtraFlag};
use dwcp_outcome::released;

/// Calls `create`. A node up to 0.5.0 refuses the flags that free space early, and creates nothing. It then gets the
/// request without them, and deletes at the end.
pub(crate) async fn submit<T>(
    request: &SafeguardedRequest,
    create: impl AsyncFn(&SafeguardedRequest) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut result = create(request).await;
    if let Err(ClientError::Refused(problem)) = &mut result
        && released::is_unknown_field(&problem.to_string(), "long_list")
    {
        problem.detail = Some(NO_LONG_LISTS.to_owned());
    }
    let lacks_flags = result.as_ref().is_err_and(|error| {
        let message = error.to_string();
        released::is_unknown_field(&message, "extra_flags")
            || ["delete_before", "free_when_full"]
                .iter()
                .any(|flag| released::is_unknown_variant(&message, flag))
    });
    if !lacks_flags {
        return result;
    }
    let mut plain = request.clone();
    plain
        .sync
        .extra_flags
        .retain(|flag| !matches!(flag, SyncExtraFlag::DeleteBefore | SyncExtraFlag::FreeWhenFull));
    create(&plain).await
}

const NO_LONG_LISTS: &str = "the running node takes at most 1,000,000 listed paths, of 32 MiB together: restart it with \
    this version of DWCP, or split the list of --files-from over several transfers";
