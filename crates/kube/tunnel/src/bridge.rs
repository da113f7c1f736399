//! Copies bytes between a tunnel stream and the connection that the agent dialed for it.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tunnel_proto::{Limits, Payload};

use crate::connector::BoxIo;
use crate::dialer::Dialer;
use crate::link::OpenedStream;
use crate::stream::TunnelStream;

/// Dials a stream's target and forwards bytes until it closes.
pub(crate) async fn forward(opened: OpenedStream, dialer: Arc<dyn Dialer>) {
    let OpenedStream {
        stream,
        proto,
        address,
    } = opened;
    match dialer.dial(&proto, &address).await {
        Ok(target) => {
            if let Err(error) = copy(&stream, target).await {
                tracing::debug!(address, %error, "tunnel stream failed");
                stream.fail(&error.to_string());
            }
        }
        Err(dial_error) => {
            tracing::warn!(proto, address, error = %dial_error, "cannot dial the target that the hub requested");
            stream.fail(&dial_error.to_string());
        }
    }
}

/// Copies both ways until either direction ends, because the protocol has no half-close.
async fn copy(stream: &TunnelStream, target: BoxIo) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(target);
    let to_target = async {
        while let Some(bytes) = stream.read_chunk(Limits::PAYLOAD).await? {
            writer.write_all(&bytes).await?;
            writer.flush().await?;
        }
        writer.shutdown().await
    };
    let to_hub = async {
        let mut payload = Payload::default();
        while reader.read_buf(&mut payload.spare()).await? > 0 {
            stream.send_all(&mut payload).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        result = to_hub => result,
        result = to_target => result,
    }
}
