//! Renews the certificates of a running control plane: its serving certificate and those in its kubeconfigs.

use std::sync::Arc;
use std::time::Duration;

use apiserver::bootstrap_policy::Components;
use clock::Env;
use clock::disk::Disk;
use jiff::{SignedDuration, Timestamp};
use kube_http::pki::{Credential, Kubeconfig, LEAF_LIFETIME, Pki, PkiError, ServingCertificate, Step};
use runtime::{CancellationToken, Chain};
use tokio::sync::watch;

use crate::data_dir::{Files, KUBECONFIG};

/// The maximum time between two checks of the wall clock, which may jump unnoticed by timers, as when a machine sleeps.
const CHECK_PERIOD: Duration = Duration::from_hours(1);
/// The delay after a failed renewal.
const RETRY_PERIOD: Duration = Duration::from_mins(5);

/// How long a control plane must run before it switches to a new CA automatically. This gives clients that last
/// connected before it was stopped time to reconnect and learn the announced CA.
pub(crate) const MIN_UPTIME_BEFORE_ROTATION: SignedDuration = SignedDuration::from_hours(24);

/// Renews the certificates of one control plane.
pub(crate) struct CertificateRenewer {
    pub(crate) name: String,
    pub(crate) url: String,
    pub(crate) metrics: kube_http::metrics::Metrics,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) env: Env,
    pub(crate) serving: Arc<ServingCertificate>,
    /// Additional subject alternative names of the serving certificate.
    pub(crate) names: Vec<String>,
    pub(crate) components: Components,
    pub(crate) kubeconfigs: watch::Sender<Files>,
    /// The client certificate that is presented to aggregated API servers.
    pub(crate) front_proxy: Arc<ServingCertificate>,
    /// The trusted CAs, in PEM.
    pub(crate) trusted: watch::Sender<String>,
    /// The time at which the control plane has run for [`MIN_UPTIME_BEFORE_ROTATION`].
    pub(crate) rotation_allowed_at: Timestamp,
}

impl CertificateRenewer {
    /// Renews certificates as they near expiry, until the token is cancelled. `due` is the time of the first renewal.
    pub(crate) async fn run(self, mut due: Timestamp, shutdown: CancellationToken) {
        let mut failed = false;
        loop {
            let delay = match next_wait(self.env.now(), due) {
                Some(delay) => delay,
                None if failed => RETRY_PERIOD,
                None => Duration::ZERO,
            };
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(delay) => {}
            }
            if self.env.now() < due {
                continue;
            }
            match self.renew() {
                Ok(next) => {
                    tracing::info!(control_plane = self.name, next = %next, "certificates renewed");
                    (due, failed) = (next, next <= self.env.now());
                }
                Err(error) => {
                    tracing::error!(control_plane = self.name, error = %Chain(&error), "cannot renew the certificates");
                    failed = true;
                }
            }
        }
    }

    /// Renews the certificates and distributes them. This writes a handful of small files, a few times a year.
    fn renew(&self) -> Result<Timestamp, PkiError> {
        let load = || Pki::load_or_create(&*self.disk, &self.names, &self.env);
        let mut pki = load()?;
        if self.next_rotation_step_at(&pki) <= self.env.now() {
            let step = Pki::rotate_ca(&*self.disk, &self.env)?;
            tracing::info!(control_plane = self.name, ?step, "CA rotation advanced");
            pki = load()?;
        }
        self.trusted.send_if_modified(|current| {
            std::mem::replace(current, pki.trusted_pem.clone()) != pki.trusted_pem
        });
        self.serving.replace(&pki.serving)?;
        self.front_proxy.replace(&pki.front_proxy)?;
        self.publish_kubeconfigs(&pki)?;
        Ok(self.due(&pki))
    }

    /// Publishes the expiries and kubeconfigs. The administrator's is written last, so that its presence implies the others.
    pub(crate) fn publish_kubeconfigs(&self, pki: &Pki) -> Result<(), PkiError> {
        for (name, pem) in [
            ("ca", pki.ca.certificate_pem()),
            ("serving", &pki.serving.certificate_pem),
            ("admin", &pki.admin.certificate_pem),
            ("front-proxy-ca", pki.front_proxy_ca.certificate_pem()),
            ("front-proxy", &pki.front_proxy.certificate_pem),
        ] {
            self.metrics.set_certificate(name, pem);
        }
        let admin = pki.admin_kubeconfig(&self.name, &self.url);
        let mut files = Files::new();
        if self.components == Components::Expected {
            for program in ["kube-controller-manager", "kube-scheduler"] {
                let user = format!("system:{program}");
                let identity = pki.ca.issue_client(&user, &[], LEAF_LIFETIME, &self.env)?;
                let kubeconfig = Kubeconfig {
                    user,
                    credential: Credential::Certificate(identity),
                    ..admin.clone()
                };
                files.push((format!("{program}.{KUBECONFIG}"), kubeconfig.to_text()));
            }
        }
        files.push((KUBECONFIG.to_owned(), admin.to_text()));
        self.kubeconfigs.send_replace(files);
        Ok(())
    }

    /// Returns the time of the next renewal or CA rotation step.
    pub(crate) fn due(&self, pki: &Pki) -> Timestamp {
        pki.renewal_at().min(self.next_rotation_step_at(pki))
    }

    fn next_rotation_step_at(&self, pki: &Pki) -> Timestamp {
        match pki.next_step {
            (Step::Announce, due) => due,
            (Step::Promote | Step::Retire, due) => due.max(self.rotation_allowed_at),
        }
    }
}

/// Returns how long to wait before the next check, or `None` if the renewal is due.
fn next_wait(now: Timestamp, due: Timestamp) -> Option<Duration> {
    let remaining = Duration::try_from(due.duration_since(now)).ok()?;
    (!remaining.is_zero()).then(|| remaining.min(CHECK_PERIOD))
}

#[cfg(test)]
mod tests {
    use clock::disk::SimDisk;
    use rustls::client::danger::ServerCertVerifier as _;

    use super::*;

    #[test]
    fn checks_periodically_and_exactly_when_due() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        for (due, expected) in [
            ("2026-02-01T00:00:00Z", Some(CHECK_PERIOD)),
            ("2026-01-01T01:00:00Z", Some(CHECK_PERIOD)),
            ("2026-01-01T00:10:00Z", Some(Duration::from_mins(10))),
            ("2026-01-01T00:00:00Z", None),
            ("2025-12-31T00:00:00Z", None),
        ] {
            assert_eq!(next_wait(now, due.parse().unwrap()), expected, "{due}");
        }
    }

    /// A wall clock that follows tokio's paused time.
    #[derive(Debug)]
    struct PausedWallClock(tokio::time::Instant);

    impl clock::Clock for PausedWallClock {
        fn now(&self) -> Timestamp {
            Timestamp::from_second(1_800_000_000).unwrap()
                + SignedDuration::try_from(self.0.elapsed()).unwrap()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn renews_certificates_and_kubeconfigs_before_they_expire() {
        let env = Env {
            clock: Arc::new(PausedWallClock(tokio::time::Instant::now())),
            ..Env::system()
        };
        let disk = Arc::new(SimDisk::new(1));
        let pki = Pki::load_or_create(&*disk, &[], &env).unwrap();
        let (serving, shutdown) = (
            ServingCertificate::new(&pki.serving).unwrap(),
            CancellationToken::new(),
        );
        let (sender, mut kubeconfig) = watch::channel(Files::new());
        let renewer = renewer(&disk, &env, &serving, sender, watch::channel(String::new()).0);
        let mut due = pki.renewal_at();
        let running = tokio::spawn(renewer.run(due, shutdown.clone()));
        for _ in 0..3 {
            let before = serving.current();
            tokio::time::sleep(
                Duration::try_from((due - SignedDuration::from_hours(1)).duration_since(env.now())).unwrap(),
            )
            .await;
            assert!(!kubeconfig.has_changed().unwrap(), "renewed too early");
            kubeconfig.changed().await.unwrap();
            assert!(env.now() < due + SignedDuration::from_hours(1));
            assert_ne!(serving.current().cert, before.cert);
            let (_, text) = kubeconfig.borrow_and_update().last().unwrap().clone();
            let renewed = Pki::load_or_create(&*disk, &[], &env).unwrap();
            assert_eq!(
                text,
                renewed.admin_kubeconfig("test", "https://127.0.0.1").to_text()
            );
            assert!(renewed.serving.not_after() > env.now() + SignedDuration::from_hours(300 * 24));
            due = renewed.renewal_at();
        }
        shutdown.cancel();
        running.await.unwrap();
    }

    fn renewer(
        disk: &Arc<SimDisk>,
        env: &Env,
        serving: &Arc<ServingCertificate>,
        kubeconfigs: watch::Sender<Files>,
        trusted: watch::Sender<String>,
    ) -> CertificateRenewer {
        CertificateRenewer {
            metrics: kube_http::metrics::Metrics::new(),
            name: "test".to_owned(),
            url: "https://127.0.0.1".to_owned(),
            disk: disk.clone(),
            env: env.clone(),
            serving: serving.clone(),
            names: Vec::new(),
            components: Components::Expected,
            kubeconfigs,
            front_proxy: ServingCertificate::new(&Pki::ephemeral(&[], env).unwrap().front_proxy).unwrap(),
            trusted,
            rotation_allowed_at: env.now() + MIN_UPTIME_BEFORE_ROTATION,
        }
    }

    /// Whether a client that trusts these CAs accepts the serving certificate.
    fn is_trusted(trusted: &str, served: &ServingCertificate, now: Timestamp) -> bool {
        use rustls::pki_types::pem::PemObject as _;
        use rustls::pki_types::{CertificateDer, UnixTime};
        let mut roots = rustls::RootCertStore::empty();
        for ca in CertificateDer::pem_slice_iter(trusted.as_bytes()) {
            roots.add(ca.unwrap()).unwrap();
        }
        let provider = kube_http::pki::provider();
        let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let seconds = u64::try_from(now.as_second()).unwrap();
        let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let (name, served) = ("localhost".try_into().unwrap(), served.current());
        let result = verifier
            .build()
            .unwrap()
            .verify_server_cert(&served.cert[0], &[], &name, &[], time);
        result.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_connects_every_four_weeks_follows_ca_rotation() {
        let env = Env {
            clock: Arc::new(PausedWallClock(tokio::time::Instant::now())),
            ..Env::system()
        };
        let disk = Arc::new(SimDisk::new(1));
        let pki = Pki::load_or_create(&*disk, &[], &env).unwrap();
        let first = pki.trusted_pem.clone();
        let serving = ServingCertificate::new(&pki.serving).unwrap();
        let (sender, trusted) = watch::channel(first.clone());
        let renewer = renewer(&disk, &env, &serving, watch::channel(Files::new()).0, sender);
        let shutdown = CancellationToken::new();
        let due = renewer.due(&pki);
        let running = tokio::spawn(renewer.run(due, shutdown.clone()));
        let mut bundles = vec![first.clone()];
        for round in 0..(12 * 13) {
            let bundle = trusted.borrow().clone();
            if bundles.last() != Some(&bundle) {
                bundles.push(bundle.clone());
            }
            for _ in 0..28 {
                tokio::time::sleep(Duration::from_hours(24)).await;
                assert!(is_trusted(&bundle, &serving, env.now()), "round {round}");
            }
        }
        let count = |bundle: &String| bundle.matches("BEGIN").count();
        let counts: Vec<usize> = bundles.iter().map(count).collect();
        assert_eq!(counts, [1, 2, 2, 1], "initial, announced, promoted, retired");
        assert!(
            !is_trusted(&first, &serving, env.now()),
            "the old CA no longer verifies"
        );
        shutdown.cancel();
        running.await.unwrap();
    }
}
