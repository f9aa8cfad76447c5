//! A process on the dataplane's socket that is not a dataplane: it sends nothing, garbage or too much. Control reports
//! this, keeps serving, and attaches to the real dataplane when it appears.
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{Attached, IPC_VERSION};
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{TIMEOUT, until};

use crate::support;
use crate::support::Site;
use crate::support::dataplane::FakeDataplane;

/// A complete response to `Attach`, but without its file descriptors.
fn attached(workers: u16) -> Vec<u8> {
    let attached = Attached { version: IPC_VERSION, workers, instance: 1, pid: 1, fingerprint: [1; 32] };
    let mut body = vec![0; 1024];
    let length = attached.encode(&mut body).unwrap();
    [&(length as u32).to_le_bytes()[..], &body[..length]].concat()
}

/// Accepts control's next connection and reads its request.
fn accept(listener: &UnixListener) -> UnixStream {
    let begin = Instant::now();
    loop {
        match listener.accept() {
            Ok((mut stream, _)) => {
                stream.set_nonblocking(false).unwrap();
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                let mut request = [0; 64];
                assert!(stream.read(&mut request).unwrap() > 0, "control asked nothing");
                return stream;
            }
            Err(_) if begin.elapsed() < TIMEOUT => std::thread::park_timeout(Duration::from_millis(5)),
            Err(error) => panic!("control does not try again: {error}"),
        }
    }
}

#[test]
fn invalid_dataplane_is_reported_and_the_real_one_attached() {
    let site = Site::new();
    site.configure("recovery: {backoff: [100ms], max_retries: 100}\n");
    std::fs::create_dir_all(site.path("run")).unwrap();
    let socket = site.dataplane_socket();
    let listener = UnixListener::bind(&socket).unwrap();
    listener.set_nonblocking(true).unwrap();
    let control = site.start();
    let noise = random_bytes(65_536, 1);
    let responses: [Vec<u8>; 8] = [
        Vec::new(),
        vec![0],
        u32::MAX.to_le_bytes().to_vec(),
        vec![0; 4],
        b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_vec(),
        attached(1),
        attached(u16::MAX),
        noise,
    ];
    for response in &responses {
        let mut stream = accept(&listener);
        // Control may close the connection before it has read everything.
        drop(stream.write_all(response));
        drop(stream);
        assert_eq!(control.get("/live").status, 200);
        assert_eq!(control.get("/api/v1/dwcp/status").json()["dataplane"]["connected"], false);
    }
    // A listener that never responds blocks nothing else.
    let silent = accept(&listener);
    assert_eq!(control.get("/ready").status, 503);
    let id = control.submit();
    drop((silent, listener));
    std::fs::remove_file(&socket).unwrap();
    let mut dataplane = FakeDataplane::start(socket, 77, 1);
    until("the real one", || {
        (control.get("/api/v1/dwcp/status").json()["dataplane"]["connected"] == true).then_some(())
    });
    let received = dataplane.next();
    assert!(matches!(received, support::dataplane::Received::Start { job, .. } if job == id), "{received:?}");
    let errors = control.get("/health?verbose=true").json()["recent_errors"].to_string();
    assert!(errors.contains("\"link\""), "{errors}");
}
