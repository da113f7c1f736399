//! Waits for an HTTP health check on loopback.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::Error;
use crate::args::LOOPBACK;

const PROBE_PERIOD: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until `path` returns 200.
pub(crate) async fn wait(service: &'static str, port: u16, path: &str, limit: Duration) -> Result<(), Error> {
    let started = Instant::now();
    loop {
        let last_error = match timeout(PROBE_TIMEOUT, get(port, path)).await {
            Ok(Ok(response)) => {
                let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
                match head.split(' ').nth(1) {
                    Some("200") => return Ok(()),
                    code => format!("status {}: {}", code.unwrap_or("unknown"), body.trim()),
                }
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no response".to_owned(),
        };
        if started.elapsed() >= limit {
            return Err(Error::Unhealthy {
                service,
                timeout: limit,
                last_error: format!("http://{LOOPBACK}:{port}{path}: {last_error}"),
            });
        }
        sleep(PROBE_PERIOD).await;
    }
}

async fn get(port: u16, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect((LOOPBACK, port)).await?;
    let request = format!("GET {path} HTTP/1.0\r\nHost: {LOOPBACK}:{port}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(2048).read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}
