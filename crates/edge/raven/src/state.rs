//! The agent's on-disk state: its private key and a snapshot of the last known network.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::net::SocketAddrV4;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use edge_api::gateway::Gateway;
use gotatun::x25519::StaticSecret;
use raven_plan::PublicKey;
use serde::{Deserialize, Serialize};

use crate::Error;

const KEY_FILE: &str = "wireguard.key";
const SNAPSHOT_FILE: &str = "network.json";
const SNAPSHOT_VERSION: u32 = 1;

/// Reads the private key, which is in the format of `wg genkey`, or generates it. A damaged file is left alone.
pub(crate) fn private_key(directory: &Path) -> Result<StaticSecret, Error> {
    let path = directory.join(KEY_FILE);
    let key = match std::fs::read_to_string(&path) {
        Ok(text) => {
            let key = STANDARD
                .decode(text.trim())
                .ok()
                .and_then(|key| key.try_into().ok());
            key.ok_or_else(|| io::Error::other("it is not 32 bytes in base64; delete it to get a new key"))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let mut key = [0; 32];
            getrandom::fill(&mut key)
                .map_err(|error| io::Error::other(error.to_string()))
                .and_then(|()| {
                    write_atomically(
                        directory,
                        KEY_FILE,
                        format!("{}\n", STANDARD.encode(key)).as_bytes(),
                    )
                })
                .map(|()| key)
        }
        Err(error) => Err(error),
    };
    key.map(StaticSecret::from)
        .map_err(Error::context(format!("load the private key {}", path.display())))
}

/// The state needed to bring the network up again while the API server is unreachable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Snapshot {
    version: u32,
    pub(crate) gateways: Vec<Gateway>,
    /// The last known address of each peer, by public key.
    peer_addresses: BTreeMap<String, SocketAddrV4>,
}

impl Snapshot {
    pub(crate) fn new(gateways: Vec<Gateway>, addresses: &BTreeMap<PublicKey, SocketAddrV4>) -> Self {
        let peer_addresses = addresses
            .iter()
            .map(|(key, address)| (key.to_string(), *address))
            .collect();
        Self {
            version: SNAPSHOT_VERSION,
            gateways,
            peer_addresses,
        }
    }

    pub(crate) fn peer_addresses(&self) -> BTreeMap<PublicKey, SocketAddrV4> {
        let addresses = self.peer_addresses.iter();
        addresses
            .filter_map(|(key, address)| Some((PublicKey::parse(key)?, *address)))
            .collect()
    }

    /// Loads the snapshot. It is only a cache, so an unreadable one is ignored.
    pub(crate) fn load(directory: &Path) -> Option<Self> {
        let path = directory.join(SNAPSHOT_FILE);
        let snapshot = serde_json::from_slice::<Self>(&std::fs::read(&path).ok()?).ok();
        let snapshot = snapshot.filter(|snapshot| snapshot.version == SNAPSHOT_VERSION);
        if snapshot.is_none() {
            tracing::warn!(path = %path.display(), "the saved network cannot be read; waiting for the API server");
        }
        snapshot
    }

    pub(crate) fn save(&self, directory: &Path) -> Result<(), Error> {
        let bytes = serde_json::to_vec(self).map_err(io::Error::from);
        let written = bytes.and_then(|bytes| write_atomically(directory, SNAPSHOT_FILE, &bytes));
        written.map_err(Error::context(format!(
            "write {}",
            directory.join(SNAPSHOT_FILE).display()
        )))
    }
}

/// Atomically and durably replaces a file, with owner-only permissions.
fn write_atomically(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    clock::disk::create_private_dir(directory)?;
    let temporary = directory.join(format!(".{name}.new"));
    let mut file = clock::disk::create_private(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&temporary, directory.join(name))?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_key_is_private_stays_the_same_and_is_never_overwritten() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("raven");
        let (key, path) = (
            private_key(&directory).unwrap().to_bytes(),
            directory.join(KEY_FILE),
        );
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::write(&path, format!(" {}\r\n", STANDARD.encode(key))).unwrap();
        assert_eq!(private_key(&directory).unwrap().to_bytes(), key);
        std::fs::write(&path, "c2hvcnQ=").unwrap();
        let error = private_key(&directory).err().unwrap();
        assert!(
            runtime::Chain(&error)
                .to_string()
                .contains("wireguard.key: it is not 32 bytes")
        );
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "c2hvcnQ=");
    }

    #[test]
    fn reads_a_snapshot_of_version_1_and_ignores_a_damaged_one() {
        let snapshot = Snapshot::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/v1")).unwrap();
        assert!(
            snapshot
                .gateways
                .iter()
                .all(|it| it.active("tunnel").count() == 1)
        );
        assert_eq!((snapshot.gateways.len(), snapshot.peer_addresses().len()), (2, 1));
        let directory = tempfile::tempdir().unwrap();
        snapshot.save(directory.path()).unwrap();
        assert_eq!(Snapshot::load(directory.path()), Some(snapshot));
        std::fs::write(directory.path().join(SNAPSHOT_FILE), "{").unwrap();
        assert_eq!(Snapshot::load(directory.path()), None);
    }
}
