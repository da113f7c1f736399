//! Three read-only calls of the container runtime's CRI (`k8s.io/cri-api`, `runtime.v1`), over gRPC on its socket.

use std::path::Path;

use bytes::Bytes;
use clock::varint;
use edge_policy::check::Image;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube_http::BoxError;
use serde_json::Value;
use tokio::net::UnixStream;

/// The length of a gRPC message's prefix: a compression flag and the size.
const PREFIX_LENGTH: usize = 5;

/// A connection, which closes when it is dropped.
pub(super) struct Cri {
    sender: SendRequest<Full<Bytes>>,
    /// The process that listens on the socket.
    pub(super) pid: Option<u32>,
}

impl Cri {
    pub(super) async fn connect(socket: &Path) -> Result<Self, BoxError> {
        let stream = UnixStream::connect(socket).await?;
        let pid = stream.peer_cred()?.pid().and_then(|pid| pid.try_into().ok());
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self { sender, pid })
    }

    async fn call(&mut self, method: &str, message: &[u8]) -> Result<Bytes, BoxError> {
        let body = [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), message].concat();
        let request = Request::post(format!("http://localhost/runtime.v1.{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::from(body))?;
        let (head, body) = self.sender.send_request(request).await?.into_parts();
        let body = body.collect().await?;
        let status = body.trailers().unwrap_or(&head.headers);
        if status.get("grpc-status").is_none_or(|code| code != "0") {
            let message = status
                .get("grpc-message")
                .and_then(|message| message.to_str().ok());
            return Err(format!("{method}: {}", message.unwrap_or("the call failed")).into());
        }
        let mut body = body.to_bytes();
        Ok(body.split_off(PREFIX_LENGTH.min(body.len())))
    }

    /// The runtime's configuration, in its own format; null if it reports none.
    pub(super) async fn config(&mut self) -> Result<Value, BoxError> {
        // The request sets `verbose`, and field 2 of the response is the map `info`.
        let status = self.call("RuntimeService/Status", &[0x08, 1]).await?;
        let entry = field(&status, 2).find(|entry| field(entry, 1).any(|key| key == b"config"));
        let json = entry.and_then(|entry| field(entry, 2).next());
        Ok(json
            .and_then(|json| serde_json::from_slice(json).ok())
            .unwrap_or_default())
    }

    pub(super) async fn images(&mut self) -> Result<Vec<Image>, BoxError> {
        let list = self.call("ImageService/ListImages", &[]).await?;
        // Fields 1 to 3 are `id`, `repo_tags` and `repo_digests`, and 8 is `pinned`.
        let image = |image| Image {
            names: (1..=3)
                .flat_map(|number| field(image, number))
                .map(text)
                .collect(),
            is_pinned: field(image, 8).any(|value| value == [1]),
        };
        Ok(field(&list, 1).map(image).collect())
    }

    /// The directory that holds the images.
    pub(super) async fn image_directory(&mut self) -> Result<String, BoxError> {
        let info = self.call("ImageService/ImageFsInfo", &[]).await?;
        // `image_filesystems[0].fs_id.mountpoint`
        let path = [1, 2, 1]
            .into_iter()
            .try_fold(&info[..], |message, number| field(message, number).next());
        Ok(text(path.ok_or("ImageFsInfo names no filesystem")?))
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The encoded values of one field of a protobuf message, up to the first malformed byte.
fn field(mut message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    let fields = std::iter::from_fn(move || {
        let tag = varint::read(&mut message)?;
        let length = match tag & 7 {
            0 => message.iter().position(|byte| *byte < 0x80)? + 1,
            1 => 8,
            2 => varint::read(&mut message)?.try_into().ok()?,
            5 => 4,
            _ => return None,
        };
        Some((tag >> 3, message.split_off(..length)?))
    });
    fields
        .filter(move |(found, _)| *found == number)
        .map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_fields_of_every_wire_type_and_stops_at_a_truncation() {
        let long = [b'x'; 300];
        let message = [
            &[0x20, 0xac, 0x02, 0x29][..],
            &[0; 8],
            &[0x35, 0, 0, 0, 0, 0x12, 1, b'a', 0x12, 0xac, 0x02],
            &long,
            &[0x40, 1],
        ]
        .concat();
        assert_eq!(Vec::from_iter(field(&message, 2)), [&b"a"[..], &long]);
        assert_eq!(Vec::from_iter(field(&message, 8)), [[1]]);
        for length in 0..message.len() {
            assert_eq!(field(&message[..length], 8).count(), 0);
        }
    }
}
