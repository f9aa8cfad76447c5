//! A key of a replicated value reaches the daemon unchanged, whatever characters it has.
use dwcp_api::ClusterPut;
use dwcp_api::client::{Client, Endpoint};
use dwcp_testkit::TIMEOUT;

use crate::support;

#[test]
fn keys_are_not_normalised_or_confused() {
    let nodes = support::nodes::cluster(1);
    let client = Client::new(Endpoint::Tcp(nodes[0].control().address.clone()), TIMEOUT);
    let put = |value: &str| ClusterPut { value: value.into(), expected_version: None };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let valid = ["k", "a", "a/k", ".", "..", "a/../k", "./k", "/k", "k/", "a//k"];
        for key in valid {
            assert_eq!(client.put_cluster_value(key, &put(key)).await.unwrap().key, key);
        }
        for key in ["k#old", "a?b", "my key", "%6B", "größe", "k\n", ""] {
            let results = [
                client.delete_cluster_value(key).await,
                client.put_cluster_value(key, &put("other")).await,
                client.cluster_value(key).await,
            ];
            for result in results {
                let error = result.unwrap_err().to_string();
                assert!(error.contains("a key is 1 to 128 letters"), "{key:?}: {error}");
            }
        }
        for key in valid {
            assert_eq!(client.cluster_value(key).await.unwrap().value.as_deref(), Some(key));
        }
    });
}
