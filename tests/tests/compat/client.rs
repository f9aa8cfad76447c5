//! A program written against `dwcp-api` of the release, run against nodes of this build. Do not adapt it to API changes.
use std::io::Cursor;

use dwcp_api::client::{Client, ClientError, Endpoint};
use dwcp_api::{
    Direction, Filter, PathText, Priority, TransferOptions, TransferQuery, TransferRequest, TransferState,
};
use dwcp_testkit::TIMEOUT;

use crate::compat::current_binaries;
use crate::compat::node::{Node, path, read, sandboxed, write};

async fn program(socket: String) -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(Endpoint::Unix(socket.into()), TIMEOUT);
    client.health().await?;
    client.status().await?;
    assert_eq!(client.peers().await?.peers[0].name, "b");

    let mut request = TransferRequest {
        direction: Direction::Send,
        peer: "b".to_owned(),
        sources: vec![PathText::new(path("tree"))?],
        destination: PathText::new("data/")?,
        options: TransferOptions {
            skip_unchanged: true,
            priority: Priority::High,
            filters: vec![Filter::Exclude(PathText::new("*.tmp")?)],
            ..TransferOptions::default()
        },
    };
    let id = client.create_transfer(&request).await?.id;
    let ended = client.wait_for(id).await?;
    assert_eq!((ended.state, ended.counts.bytes_done), (TransferState::Done, 5));
    assert_eq!(client.transfers(&TransferQuery::default()).await?.transfers[0].id, id);

    client.send_from(Cursor::new(b"stream"), "b", PathText::new("data/stream")?).await?;
    let (_, fetched) = client.fetch_into(Vec::new(), "b", PathText::new("data/stream")?).await?;
    assert_eq!(fetched, b"stream");

    request.peer = "unknown".to_owned();
    assert!(matches!(client.create_transfer(&request).await, Err(ClientError::Refused { .. })));
    Ok(())
}

#[test]
fn a_program_written_for_the_release_still_works() {
    sandboxed(|| {
        let [a, _b] = Node::pair(&current_binaries());
        write("tree/file", "hello");
        write("tree/excluded.tmp", "x");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(program(a.socket())).unwrap();
        assert_eq!(read("b/data/tree/file"), b"hello");
    });
}
