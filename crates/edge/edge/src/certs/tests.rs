mod new_ca;

use std::path::Path;

use jiff::SignedDuration;
use kube_http::pki::CertificateAuthority;
use tokio::time::sleep;

use super::store::Store;
use super::*;

struct Cluster {
    ca: CertificateAuthority,
    env: Env,
    folder: tempfile::TempDir,
}

impl Cluster {
    fn new() -> Self {
        let env = Env::system();
        let ca = CertificateAuthority::create("ca", env.now(), &env).unwrap();
        let folder = tempfile::tempdir().unwrap();
        files::write(&folder.path().join("pki/ca.crt"), ca.certificate_pem().as_bytes()).unwrap();
        Self { ca, env, folder }
    }

    fn root(&self) -> &Path {
        self.folder.path()
    }

    fn issue(&self, node: &str, seconds: i64) -> Certificate {
        let (user, lifetime) = (format!("system:node:{node}"), SignedDuration::from_secs(seconds));
        Certificate::of(&self.ca.issue_client(&user, &[], lifetime, &self.env).unwrap()).unwrap()
    }

    /// Creates the credentials and the client, without contacting the server.
    async fn connect(&self, bootstrap: Bootstrap) -> Result<(CredentialManager, Cloud), BoxError> {
        let mut config = Config::for_node("n1", "a");
        (config.root_dir, config.bootstrap) = (self.root().to_owned(), bootstrap);
        config.servers = vec!["https://127.0.0.1:1".to_owned()];
        CredentialManager::connect(Arc::new(config), &self.env).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_rotated_credential_is_loaded_and_an_invalid_file_is_ignored() {
    let cluster = Cluster::new();
    let (pem, kubeconfig) = (
        cluster.root().join("kubelet.pem"),
        cluster.root().join("kubelet.conf"),
    );
    let text = "current-context: c\ncontexts: [{name: c, context: {cluster: c, user: u}}]\n\
        clusters: [{name: c, cluster: {server: 'https://127.0.0.1:1', certificate-authority: pki/ca.crt}}]\n\
        users: [{name: u, user: {client-certificate: kubelet.pem, client-key: kubelet.pem}}]\n";
    files::write(&kubeconfig, text.as_bytes()).unwrap();
    let kubelet_bootstrap = Bootstrap::KubeletCertificate {
        ca_file: cluster.root().join("pki/ca.crt"),
        certificate_file: pem.clone(),
    };
    for bootstrap in [Bootstrap::Kubeconfig(kubeconfig), kubelet_bootstrap] {
        let error = cluster.connect(bootstrap.clone()).await.unwrap_err();
        assert!(Chain(&*error).to_string().contains("kubelet.pem"), "{error}");

        let [first, second] = [(); 2].map(|()| cluster.issue("n1", 3_600).pem.expose().to_owned());
        files::write(&pem, first.as_bytes()).unwrap();
        let (credentials, cloud) = cluster.connect(bootstrap).await.unwrap();
        let (_, autonomy) = watch::channel(Autonomy::Off);
        let expected = ClientConfig::with_certificate(cluster.ca.certificate_pem(), &second);
        for content in [Some(&*second), Some(&first[..first.len() / 2]), None] {
            match content {
                Some(content) => files::write(&pem, content.as_bytes()).unwrap(),
                None => std::fs::remove_file(&pem).unwrap(),
            }
            tokio::select! {
                () = credentials.run(&cloud, &autonomy) => unreachable!(),
                () = sleep(RELOAD_PERIOD * 2) => {
                    assert_eq!(cloud.client_config().user["client-key-data"], expected.user["client-key-data"]);
                }
            }
        }
    }
}

#[tokio::test]
async fn the_proxy_starts_with_an_expired_certificate_and_saves_a_posted_token() {
    let cluster = Cluster::new();
    Store::new(cluster.root(), "yurthub").save(&cluster.issue("n1", -1), cluster.env.now());
    let connecting = cluster.connect(Bootstrap::Token(crate::config::TokenBootstrap::default()));
    let connected = tokio::time::timeout(Duration::from_secs(60), connecting).await;
    let (credentials, cloud) = connected.unwrap().unwrap();
    credentials
        .set_bootstrap_token("abcdef.0123456789abcdef", &cloud)
        .unwrap();
    let (saved, _) = ClientConfig::from_kubeconfig(&cluster.root().join("bootstrap-hub.conf")).unwrap();
    assert_eq!(saved.user["token"], "abcdef.0123456789abcdef");
    assert_eq!(saved.ca_pem, cluster.ca.certificate_pem());
}

#[test]
fn the_store_keeps_the_newest_certificate_and_ignores_truncated_files_or_another_nodes_certificate() {
    let cluster = Cluster::new();
    let store = Store::new(cluster.root(), "yurthub");
    for second in [0, 0, 1] {
        let certificate = cluster.issue("n1", 3_600);
        store.save(&certificate, jiff::Timestamp::from_second(second).unwrap());
        assert_eq!(store.load("n1").unwrap().pem, certificate.pem);
        assert_eq!(std::fs::read_dir(cluster.root().join("pki")).unwrap().count(), 3);
    }
    assert!(store.current_path().is_symlink() && store.load("n2").is_none());
    let full_pem = files::read(&store.current_path()).unwrap();
    for length in [0, 100, full_pem.len() - 100] {
        std::fs::write(store.current_path(), &full_pem[..length]).unwrap();
        assert!(store.load("n1").is_none(), "{length}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_recovery_certificate_is_used_until_the_kubelet_certificate_is_renewed() {
    let cluster = Cluster::new();
    let pem = cluster.root().join("kubelet.pem");
    let [expired, recovery, renewed] = [-1, 500_000, 600_000].map(|seconds| cluster.issue("n1", seconds));
    Store::new(cluster.root(), "recovery").save(&recovery, cluster.env.now());
    files::write(&pem, expired.pem.expose().as_bytes()).unwrap();
    let connecting = cluster.connect(Bootstrap::KubeletCertificate {
        ca_file: cluster.root().join("pki/ca.crt"),
        certificate_file: pem.clone(),
    });
    let (credentials, cloud) = connecting.await.unwrap();
    let steps = async {
        for expected in [&recovery, &renewed] {
            sleep(RELOAD_PERIOD * 3).await;
            assert_eq!(
                client_cert_validity(&cloud.client_config()),
                Some(expected.validity)
            );
            files::write(&pem, renewed.pem.expose().as_bytes()).unwrap();
        }
    };
    let (_, autonomy) = watch::channel(Autonomy::Off);
    tokio::select! {
        () = credentials.run(&cloud, &autonomy) => unreachable!(),
        () = steps => {}
    }
}

#[test]
fn the_proxy_is_ready_only_while_its_serving_certificate_is_valid() {
    let cluster = Cluster::new();
    let mut config = Config::for_node("n1", "a");
    config.root_dir = cluster.root().to_owned();
    let ready = |hours| {
        ServingCertManager::open(Arc::new(config.clone()))
            .ready(cluster.env.now() + SignedDuration::from_hours(hours))
    };
    assert!(ready(0).unwrap_err().contains("is missing"));
    Store::new(cluster.root(), "yurthub-server").save(&cluster.issue("n1", 3_600), cluster.env.now());
    assert_eq!(ready(0), Ok(()));
    assert!(ready(2).unwrap_err().contains("expired at"));
    assert!(ready(-48).unwrap_err().contains("check the clock"));
}

#[tokio::test(start_paused = true)]
async fn a_serving_certificate_is_replaced_once_when_no_ca_of_the_cluster_has_signed_it() {
    let (cluster, rebuilt) = (Cluster::new(), Cluster::new());
    let mut config = Config::for_node("n1", "a");
    config.root_dir = cluster.root().to_owned();
    let certificate = cluster.issue("n1", 3_600);
    Store::new(cluster.root(), "yurthub-server").save(&certificate, cluster.env.now());
    let (old, new) = (
        cluster.ca.certificate_pem().to_owned(),
        rebuilt.ca.certificate_pem().to_owned(),
    );
    for (ca_at_issuance, bundle, is_replaced) in [
        (None, old.clone(), false),
        (None, String::new(), false),
        (Some(&*old), format!("{new}{old}"), false),
        (Some(&*new), new.clone(), false),
        (Some(&*old), new.clone(), true),
        (None, new.clone(), true),
    ] {
        let serving = ServingCertManager::open(Arc::new(config.clone()));
        let ca_change = serving.wait_for_ca_change(&certificate, ca_at_issuance, || bundle.clone());
        assert_eq!(
            tokio::time::timeout(Duration::from_mins(1), ca_change)
                .await
                .is_ok(),
            is_replaced
        );
        assert_eq!(
            serving
                .ready(cluster.env.now())
                .is_err_and(|why| why.contains("cluster CA")),
            is_replaced
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_ahead_does_not_renew_certificates_in_a_loop() {
    let cluster = Cluster::new();
    let (certificate, start) = (cluster.issue("n1", 365 * 86_400), tokio::time::Instant::now());
    let (ahead, _) = Env::with_manual_clock(certificate.validity.not_after.as_second());
    certificate
        .wait_until_rotation_due(&watch::channel(Autonomy::Unlimited).1, &ahead)
        .await;
    assert_eq!(start.elapsed().as_secs(), 6 * 3_600);
}
