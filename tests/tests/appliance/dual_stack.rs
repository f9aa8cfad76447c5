//! Nodes that listen on the default address reach each other over IPv6 and over IPv4.
use std::net::SocketAddr;

use dwcp_testkit::{Need, Node, Setup, free_port, require};
use tempfile::TempDir;

#[test]
fn the_default_peer_address_accepts_both_families() {
    if !require(&[Need::Ipv6]) {
        return;
    }
    let default = dwcp_config::Config::default().peer_listen.ip();
    for host in ["[::1]", "127.0.0.1"] {
        let (home, port) = (TempDir::new().unwrap(), free_port());
        let listen = SocketAddr::new(default, port).to_string();
        let server = Node::start_with(Setup::for_test("server", home.path()).listening_at(&listen));
        let client = Node::start("client", home.path());
        server.set_peer(&client, "");
        client.set_peer(&server, &format!("{host}:{port}"));
        client.ok(&["ping", "server"]);
    }
}
