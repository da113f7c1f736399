//! Serves secrets through named pipes, for programs that read them from paths of their own choice.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::pipe::OpenOptions;

/// The interval between checks for a reader, which the kernel does not announce.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

pub(super) struct Pipe {
    pub(super) path: PathBuf,
    pub(super) content: Vec<u8>,
}

impl Pipe {
    /// Replaces whatever is at the path.
    #[cfg(target_os = "linux")]
    pub(super) fn create(&self) -> io::Result<()> {
        use rustix::fs::{CWD, Mode, mkfifoat};
        let _may_be_missing = fs::remove_file(&self.path);
        Ok(mkfifoat(CWD, &self.path, Mode::RUSR | Mode::WUSR)?)
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn create(&self) -> io::Result<()> {
        fs::write(&self.path, &self.content)
    }
}

/// Sends each pipe's content to every reader that opens it, one reader at a time.
pub(super) async fn serve(pipes: &[Pipe]) -> io::Result<Infallible> {
    if pipes.is_empty() {
        return std::future::pending().await;
    }
    loop {
        for pipe in pipes {
            if let Ok(mut sender) = OpenOptions::new().open_sender(&pipe.path) {
                // Otherwise a slow reader would be taken for the next one, and get the content twice.
                pipe.create()?;
                let _reader_may_leave = sender.write_all(&pipe.content).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
