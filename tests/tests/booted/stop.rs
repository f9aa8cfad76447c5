//! Stopping the node or its dataplane waits for a stream, and restarting only control does not.
use std::io::Write as _;
use std::process::{Command, Stdio};

use dwcp_testkit::OutputInTime as _;

use crate::booted::far::RemoteNode;
use crate::booted::system::{WAIT, dwcp, main_pid, ready, run};
use crate::booted::{CONTROL, DAEMONS, DATAPLANE};

pub(crate) fn waits_for_a_stream() {
    for unit in [DATAPLANE, "dwcp.service"] {
        let mut send = Command::new("/usr/bin/dwcp");
        let mut send = send.args(["send", "-", "far:incoming/stream"]).stdin(Stdio::piped()).spawn().unwrap();
        let mut input = send.stdin.take().unwrap();
        // This exceeds the buffers of the pipe and the socket, so the dataplane has the stream afterwards.
        let first = vec![1; 2 << 20];
        input.write_all(&first).unwrap();
        run("systemctl", &["restart", CONTROL]);
        dwcp(&["wait", "ready", "--timeout", "60s"]);

        let pids = DAEMONS.map(main_pid);
        let restart = Command::new("systemctl").args(["restart", unit]).spawn().unwrap();
        WAIT.until("the node drains", || ready().contains("draining"));
        assert_eq!(DAEMONS.map(main_pid), pids, "{unit}");
        input.write_all(unit.as_bytes()).unwrap();
        drop(input);
        assert!(send.output_in_time().status.success(), "{unit}");
        assert!(RemoteNode::received("stream") == [&first, unit.as_bytes()].concat(), "{unit}");

        assert!(restart.output_in_time().status.success(), "{unit}");
        dwcp(&["wait", "ready", "--timeout", "60s"]);
        assert!(!pids.contains(&main_pid(DATAPLANE)), "{unit}");
        assert_eq!(pids.contains(&main_pid(CONTROL)), unit == DATAPLANE);
    }
}
