//! Nodes that listen on the default address reach each other over IPv6 and over IPv4.
use std::net::{SocketAddr, TcpListener};

use tempfile::TempDir;

use crate::node::{Node, address};
use crate::ports::free_port;

#[test]
fn the_default_peer_address_accepts_both_families() {
    if let Err(error) = TcpListener::bind("[::1]:0") {
        return println!("skipped: no IPv6: {error}");
    }
    let default = dwcp_config::Config::default().peer_listen.ip();
    for host in ["[::1]", "127.0.0.1"] {
        let (home, port) = (TempDir::new().unwrap(), free_port());
        let server =
            Node::start("server", &home.path().join("server"), &SocketAddr::new(default, port).to_string());
        let client = Node::start("client", &home.path().join("client"), &address());
        server.add_peer(&client, "");
        client.add_peer(&server, &format!("{host}:{port}"));
        assert!(client.spawn(&["ping", "server"]).wait().unwrap().success(), "{host}: {}", client.log());
    }
}
