//! HTTP health checks on loopback.

use std::io;
use std::time::Duration;

use serde_json::Value;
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
        let Err(last_error) = get(port, path).await else {
            return Ok(());
        };
        if started.elapsed() >= limit {
            return Err(Error::Unhealthy {
                service,
                timeout: limit,
                last_error,
            });
        }
        sleep(PROBE_PERIOD).await;
    }
}

/// Checks that the proxy reaches an API server with the node's credential, which its readiness does not show. Every
/// node may read this list, and the unknown parameter keeps the proxy from answering from its mirror.
pub(crate) async fn check_connection(proxy_port: u16) -> Result<(), String> {
    get(
        proxy_port,
        "/apis/node.k8s.io/v1/runtimeclasses?limit=1&uncached=1",
    )
    .await
}

/// Probes `path` once.
pub(crate) async fn get(port: u16, path: &str) -> Result<(), String> {
    let problem = match timeout(PROBE_TIMEOUT, send(port, path)).await {
        Ok(Ok(response)) => {
            let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
            let status: Value = serde_json::from_str(body).unwrap_or_default();
            let message = status["message"].as_str().unwrap_or(body.trim());
            match head.split(' ').nth(1) {
                Some("200") => return Ok(()),
                code => format!("status {}: {message}", code.unwrap_or("unknown")),
            }
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no response".to_owned(),
    };
    Err(format!("http://{LOOPBACK}:{port}{path}: {problem}"))
}

async fn send(port: u16, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect((LOOPBACK, port)).await?;
    let request = format!("GET {path} HTTP/1.0\r\nHost: {LOOPBACK}:{port}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(2048).read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}
