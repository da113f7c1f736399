//! Tests which certificates are accepted.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_client::{Client, Connection, Trust};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd};
use serde_json::json;

use crate::server::{Identity, Options, Server, client, echo, error_chain, rerun_in_subprocess};

#[tokio::test]
async fn an_x509_v1_client_certificate_is_sent_if_its_key_matches() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut der = CertificateParams::default()
        .self_signed(&key)
        .unwrap()
        .der()
        .to_vec();
    // Find the DER encoding of the version field, and change its value from 2 (X.509 v3) to 0 (v1).
    let version = der
        .windows(5)
        .position(|field| field == [0xa0, 3, 2, 1, 2])
        .unwrap();
    der[version + 4] = 0;
    let pem = format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        STANDARD.encode(&der)
    );
    let user = |key: &KeyPair| json!({"client-certificate-data": STANDARD.encode(&pem), "client-key-data": STANDARD.encode(key.serialize_pem())});
    let server = Server::start_echo().await;
    let echoed = server.client(user(&key)).await.get_path("/").await.unwrap();
    assert_eq!(echoed["certificate"], STANDARD.encode(&der));
    let mismatched = client(
        server.cluster(json!({})),
        user(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()),
    );
    let error = mismatched.await.unwrap_err();
    assert!(
        error.ends_with("the client key does not match the client certificate"),
        "{error}"
    );
}

fn self_signed(name: &str, change: fn(&mut CertificateParams)) -> Identity {
    let (mut params, key) = (
        CertificateParams::new([name.to_owned()]).unwrap(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let certificate = params.self_signed(&key).unwrap();
    Identity {
        ca: certificate.pem(),
        certificate: certificate.der().clone(),
        key,
    }
}

#[tokio::test]
async fn a_self_signed_ca_server_certificate_is_fully_verified() {
    let local = |change| self_signed("127.0.0.1", change);
    for (identity, expected_error) in [
        (local(|_| {}), None),
        (self_signed("other.test", |_| {}), Some("not valid for name")),
        (
            local(|params| params.not_after = date_time_ymd(2001, 1, 1)),
            Some("Expired"),
        ),
        (
            local(|params| params.not_before = date_time_ymd(3001, 1, 1)),
            Some("NotValidYet"),
        ),
        (
            local(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
            Some("InvalidPurpose"),
        ),
        (
            Identity {
                ca: local(|_| {}).ca,
                ..local(|_| {})
            },
            Some("invalid peer certificate"),
        ),
    ] {
        let server = Server::start(
            Options {
                identity,
                ..Options::default()
            },
            echo,
        )
        .await;
        let outcome = server
            .client(json!({}))
            .await
            .get_path("/")
            .await
            .map_err(error_chain);
        match expected_error {
            None => assert!(outcome.is_ok(), "{outcome:?}"),
            Some(cause) => assert!(
                outcome.as_ref().is_err_and(|error| error.contains(cause)),
                "{outcome:?}"
            ),
        }
    }
}

#[tokio::test]
async fn tls_server_name_is_verified_unless_it_is_empty() {
    let server = Server::start_echo().await;
    for (name, works) in [("", true), ("api.test", true), ("other.test", false)] {
        let client = client(server.cluster(json!({"tls-server-name": name})), json!({}));
        assert_eq!(
            client.await.unwrap().get_path("/").await.is_ok(),
            works,
            "{name:?}"
        );
    }
}

#[tokio::test]
async fn a_custom_ca_can_be_added_to_the_system_cas() {
    let Ok(public) = std::env::var("TEST_ADDRESS") else {
        let (public, file) = (
            Server::start_echo().await,
            tempfile::NamedTempFile::new().unwrap(),
        );
        std::fs::write(&file, &public.ca).unwrap();
        let variables = [
            ("TEST_ADDRESS", &*public.address.to_string()),
            ("SSL_CERT_FILE", file.path().to_str().unwrap()),
        ];
        rerun_in_subprocess("tls::a_custom_ca_can_be_added_to_the_system_cas", &variables).await;
        return;
    };
    let private = Server::start_echo().await;
    for (trust, expected) in [
        (Trust::System, [true, false]),
        (Trust::Ca(private.ca.clone().into()), [false, true]),
        (Trust::SystemAndCa(private.ca.clone().into()), [true, true]),
        (Trust::Insecure, [true, true]),
    ] {
        for (address, works) in [public.clone(), private.address.to_string()].iter().zip(expected) {
            let connection = Connection {
                server: format!("https://{address}"),
                trust: trust.clone(),
                token: String::new(),
            };
            let outcome = Client::from_token(&connection).unwrap().get_path("/").await;
            assert_eq!(outcome.is_ok(), works, "{trust:?} {outcome:?}");
        }
    }
}
