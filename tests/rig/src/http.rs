//! Requests to an API server, through a `kubectl proxy` on a Unix socket. HTTP/1.0, so that a body ends with its connection.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct Api {
    pub socket: PathBuf,
}

impl Api {
    /// The response, or `None` if the object or its namespace is gone or going. A `PATCH` is a merge patch.
    pub fn request(&self, method: &str, path: &str, body: Option<&Value>) -> anyhow::Result<Option<Value>> {
        let (status, mut reader) = self.send(method, path, body)?;
        let mut text = String::new();
        reader
            .read_to_string(&mut text)
            .with_context(|| format!("{method} {path}"))?;
        if status == 404 || status == 403 && text.contains("NamespaceTerminating") {
            return Ok(None);
        }
        ensure!(status < 300, "{method} {path}: {status} {text}");
        Ok(Some(serde_json::from_str(&text)?))
    }

    /// The events of a collection until the server ends the watch. Without a resource version, they begin with its objects.
    pub fn watch(
        &self,
        path: &str,
        resource_version: &str,
    ) -> anyhow::Result<Option<impl Iterator<Item = Value> + use<>>> {
        let path = format!("{path}?watch=true&allowWatchBookmarks=true&resourceVersion={resource_version}");
        let (status, reader) = self.send("GET", &path, None)?;
        ensure!(matches!(status, 200 | 404), "GET {path}: {status}");
        reader.get_ref().set_read_timeout(None)?;
        Ok((status == 200).then(|| {
            reader
                .lines()
                .map_while(|line| serde_json::from_str(&line.ok()?).ok())
        }))
    }

    fn send(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<(u16, BufReader<UnixStream>)> {
        let mut stream = UnixStream::connect(&self.socket)
            .with_context(|| format!("cannot connect to {}", self.socket.display()))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let body = body.map(Value::to_string).unwrap_or_default();
        let format = if method == "PATCH" {
            "merge-patch+json"
        } else {
            "json"
        };
        let head = format!(
            "Host: localhost\r\nContent-Type: application/{format}\r\nContent-Length: {}",
            body.len()
        );
        stream.write_all(format!("{method} {path} HTTP/1.0\r\n{head}\r\n\r\n{body}").as_bytes())?;
        let mut reader = BufReader::new(stream);
        let head: Vec<String> = reader
            .by_ref()
            .lines()
            .map_while(Result::ok)
            .take_while(|it| !it.is_empty())
            .collect();
        let status = head.first().and_then(|line| line.split(' ').nth(1)?.parse().ok());
        Ok((
            status.with_context(|| format!("{method} {path}: no response"))?,
            reader,
        ))
    }
}
