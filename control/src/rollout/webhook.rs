//! Posts the message about a rollback to `rollout.webhook`.
use std::time::Duration;

use hyper::StatusCode;
use serde_json::Value;

use crate::util::http_post::{UnexpectedStatus, post_json};

/// Posts `message`, and repeats it while the server asks for that. `webhook` is a URL, or the path of a file with one.
pub(crate) async fn notify(webhook: &str, message: &Value) -> anyhow::Result<()> {
    let mut retries = 0;
    loop {
        let Err(error) = post_json(webhook, message, TIMEOUT).await else { return Ok(()) };
        // After any other failure, a repetition would fail again, or deliver the message twice.
        let busy =
            error.downcast_ref::<UnexpectedStatus>().filter(|answer| RETRYABLE.contains(&answer.status));
        if retries >= RETRIES_MAX {
            return Err(error);
        }
        let Some(answer) = busy else { return Err(error) };
        let pause = answer.retry_after.unwrap_or(FIRST_PAUSE * (1 << retries));
        tokio::time::sleep(pause.min(PAUSE_MAX)).await;
        retries += 1;
    }
}

const RETRYABLE: [StatusCode; 2] = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE];
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRIES_MAX: u32 = 8;
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Posts to a server that answers with each of `statuses` in turn and then closes its port.
    async fn outcome(statuses: Vec<u16>) -> Result<(), String> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            for status in statuses {
                let mut stream = listener.accept().await.unwrap().0;
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                let reply = format!("HTTP/1.1 {status} X\r\nretry-after: 0\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(reply.as_bytes()).await.unwrap();
                drop(stream.read_to_end(&mut Vec::new()).await);
            }
        });
        notify(&url, &Value::Null).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn the_message_is_repeated_only_after_429_or_503() {
        assert_eq!(outcome(vec![429, 503, 200]).await, Ok(()));
        assert!(outcome(vec![500, 200]).await.unwrap_err().contains("answered 500"));
        assert!(outcome([vec![503; 9], vec![200]].concat()).await.unwrap_err().contains("answered 503"));
    }
}
