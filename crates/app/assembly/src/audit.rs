//! Joins a control plane to its audit log.

use std::path::PathBuf;
use std::sync::Arc;

use apiserver::ApiServer;
use apiserver::audit::{Auditor, LogFile, Policy, Rotation};
use runtime::{CancellationToken, Supervisor};

use crate::Error;

/// What is audited, and where that is written.
#[derive(Debug, Clone)]
pub struct AuditSettings {
    /// What is recorded.
    pub policy: Policy,
    /// The file; `-` for standard output.
    pub path: PathBuf,
    /// What becomes of it when it is full.
    pub rotation: Rotation,
}

impl AuditSettings {
    /// Audits a server until every clone of what this answers is dropped: the last requests end after the shutdown.
    pub(crate) fn start(
        &self,
        server: &ApiServer,
        tasks: &mut Supervisor,
    ) -> Result<impl Clone + Send + use<>, Error> {
        let Self {
            policy,
            path,
            rotation,
        } = self.clone();
        let file = LogFile::open(&path, rotation, server.env().clone())
            .map_err(|source| Error::File { path, source })?;
        let (auditor, lines) = Auditor::new(policy, server.env().clone(), hub::is_credential);
        server.audit(auditor);
        let stop = CancellationToken::new();
        tasks.spawn("audit log", file.run(lines, stop.clone()));
        Ok(Arc::new(stop.drop_guard()))
    }
}
