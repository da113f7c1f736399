//! Connects a control plane to its audit log.

use std::path::PathBuf;
use std::sync::Arc;

use apiserver::ApiServer;
use apiserver::audit::{Auditor, LogFile, Policy, Rotation};
use runtime::{CancellationToken, Supervisor};

use crate::Error;

/// The audit policy and the destination of the audit log.
#[derive(Debug, Clone)]
pub struct AuditSettings {
    pub policy: Policy,
    /// The file; `-` for standard output.
    pub path: PathBuf,
    /// How the file is rotated when it is full.
    pub rotation: Rotation,
}

impl AuditSettings {
    /// Audits a server until every clone of the returned guard is dropped, since the last requests finish after the
    /// shutdown.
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
