//! The link between edge nodes and the cloud: a TCP relay that counts what the cloud sends and can be cut.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub(super) struct Link {
    pub(super) address: SocketAddr,
    received: Arc<AtomicU64>,
    is_up: watch::Sender<bool>,
    acceptor: JoinHandle<()>,
}

impl Link {
    pub(super) async fn to(cloud: SocketAddr) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let (received, (is_up, state)) = (Arc::new(AtomicU64::new(0)), watch::channel(true));
        let counter = received.clone();
        let acceptor = tokio::spawn(async move {
            while let Ok((node, _)) = listener.accept().await {
                let (counter, mut state) = (counter.clone(), state.clone());
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = state.wait_for(|is_up| !is_up) => {}
                        _ = relay(node, cloud, &counter) => {}
                    }
                });
            }
        });
        Ok(Self {
            address,
            received,
            is_up,
            acceptor,
        })
    }

    /// Closes all connections, and new ones at once.
    pub(super) fn cut(&self) {
        self.is_up.send_replace(false);
    }

    pub(super) fn restore(&self) {
        self.is_up.send_replace(true);
    }

    /// The bytes from the cloud since the last call, including TLS.
    pub(super) fn take_bytes(&self) -> f64 {
        self.received.swap(0, Ordering::Relaxed) as f64
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

async fn relay(mut node: TcpStream, cloud: SocketAddr, received: &AtomicU64) -> std::io::Result<()> {
    let mut cloud = TcpStream::connect(cloud).await?;
    node.set_nodelay(true)?;
    cloud.set_nodelay(true)?;
    let ((mut from_node, mut to_node), (mut from_cloud, mut to_cloud)) = (node.split(), cloud.split());
    let down = async {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let size = from_cloud.read(&mut buffer).await?;
            if size == 0 {
                return Ok(());
            }
            received.fetch_add(size as u64, Ordering::Relaxed);
            to_node.write_all(&buffer[..size]).await?;
        }
    };
    tokio::select! {
        ended = down => ended,
        ended = tokio::io::copy(&mut from_node, &mut to_cloud) => ended.map(drop),
    }
}
