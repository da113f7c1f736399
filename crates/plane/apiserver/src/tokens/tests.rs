use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kube_http::pki::Pki;

use super::*;

const NOW: i64 = 1_800_000_000;

fn keys() -> (TokenKeys, clock::Env) {
    let (env, _) = clock::Env::with_manual_clock(NOW);
    let pki = Pki::ephemeral(&[], &env).unwrap();
    let keys = TokenKeys::from_pem(pki.service_account_key.expose(), "us", &["api".to_owned()]).unwrap();
    (keys, env)
}

fn claims() -> Claims {
    Claims {
        namespace: "shop".into(),
        account: ObjectRef {
            name: "robot".into(),
            uid: "u-1".into(),
        },
        bound: BoundObject::Nothing,
        audiences: vec!["api".into()],
        not_before: NOW,
        expires: Some(NOW + 600),
        issued: NOW,
        id: "j-1".into(),
    }
}

fn forge(header: Value, payload: &Value, signature: &str) -> String {
    let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    format!("{}.{}.{signature}", part(&header), part(payload))
}

#[test]
fn accepts_its_own_tokens_while_they_are_valid() {
    let (env, _) = clock::Env::with_manual_clock(NOW);
    let seeded = TokenKeys::seeded(&env, "us", &["api".to_owned()]).unwrap();
    for keys in [keys().0, seeded] {
        for bound in [
            BoundObject::Nothing,
            BoundObject::Pod(ObjectRef::default(), Some(ObjectRef::default())),
            BoundObject::Secret(ObjectRef::default()),
            BoundObject::Node(ObjectRef::default()),
        ] {
            let claims = Claims { bound, ..claims() };
            let token = keys.sign(&claims).unwrap();
            assert_eq!(*keys.verify(&token, NOW).unwrap(), claims);
            assert_eq!(*keys.verify(&token, NOW + 599).unwrap(), claims, "from the cache");
            assert_eq!(keys.verify(&token, NOW + 600), Err(TokenError::Expired));
            assert_eq!(keys.verify(&token, NOW - 1), Err(TokenError::NotYetValid));
        }
    }
}

#[test]
fn rejects_forged_tokens() {
    let (keys, _) = keys();
    let token = keys.sign(&claims()).unwrap();
    let mut parts = token.split('.');
    let (header, payload, signature) = (
        parts.next().unwrap(),
        parts.next().unwrap(),
        parts.next().unwrap(),
    );
    let decoded: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).unwrap()).unwrap();
    let kid =
        serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(header).unwrap()).unwrap()["kid"].clone();
    let mut other_payload = decoded.clone();
    other_payload["kubernetes.io"]["serviceaccount"]["name"] = json!("admin");
    let (other_keys, _) = self::keys();
    for (what, forged) in [
        (
            "no algorithm",
            forge(json!({"alg": "none", "kid": kid}), &decoded, ""),
        ),
        (
            "no algorithm, in capitals",
            forge(json!({"alg": "NONE", "kid": kid}), &decoded, signature),
        ),
        (
            "a symmetric algorithm",
            forge(json!({"alg": "HS256", "kid": kid}), &decoded, signature),
        ),
        (
            "a different asymmetric algorithm",
            forge(json!({"alg": "RS256", "kid": kid}), &decoded, signature),
        ),
        (
            "an unknown key",
            forge(
                json!({"alg": "ES256", "kid": "../../sa.key"}),
                &decoded,
                signature,
            ),
        ),
        (
            "an embedded key",
            forge(
                json!({"alg": "ES256", "jwk": other_keys.jwks()["keys"][0]}),
                &decoded,
                other_keys.sign(&claims()).unwrap().rsplit('.').next().unwrap(),
            ),
        ),
        (
            "another payload",
            forge(json!({"alg": "ES256", "kid": kid}), &other_payload, signature),
        ),
        ("an untrusted key", other_keys.sign(&claims()).unwrap()),
        ("an empty signature", format!("{header}.{payload}.")),
    ] {
        assert_eq!(keys.verify(&forged, NOW), Err(TokenError::Signature), "{what}");
    }
}

#[test]
fn rejects_malformed_tokens() {
    let (keys, _) = keys();
    for token in ["", ".", "..", "...", "a.b.c", "a.b", "é.é.é"] {
        let result = keys.verify(token, NOW);
        assert!(
            matches!(result, Err(TokenError::Malformed(_))),
            "{token}: {result:?}"
        );
    }
    let long = "x".repeat(1 << 20);
    assert_eq!(keys.verify(&long, NOW), Err(TokenError::TooLong(1 << 20)));
    let other_issuer = forge(json!({"alg": "ES256"}), &json!({"iss": "https://elsewhere"}), "x");
    assert_eq!(keys.verify(&other_issuer, NOW), Err(TokenError::Issuer));
}

#[test]
fn retired_keys_verify_until_their_files_are_deleted() {
    use clock::disk::Disk as _;
    let (disk, (env, _)) = (clock::disk::SimDisk::new(1), clock::Env::with_manual_clock(NOW));
    let load = || TokenKeys::from_pki(&Pki::load_or_create(&disk, &[], &env).unwrap()).unwrap();
    let mut tokens = Vec::new();
    for _ in 0..2 {
        tokens.push(load().sign(&claims()).unwrap());
        Pki::retire_service_account_key(&disk).unwrap();
    }
    assert!(tokens.iter().all(|token| load().verify(token, NOW).is_ok()));
    assert_eq!(load().jwks()["keys"].as_array().unwrap().len(), 3);
    disk.remove("sa-retired-1.key").unwrap();
    assert_eq!(load().verify(&tokens[0], NOW), Err(TokenError::Signature));
    assert_eq!(
        Pki::retire_service_account_key(&disk).unwrap(),
        "sa-retired-3.key"
    );
    assert!(load().verify(&tokens[1], NOW).is_ok());
}

#[test]
fn a_legacy_token_never_expires_and_is_bound_to_its_secret() {
    let (keys, _) = keys();
    let account = json!({"metadata": {"namespace": "shop", "name": "robot", "uid": "u-1"}});
    let token = secret_token(&keys, &account, "robot-token").unwrap();
    let claims = keys.verify(&token, i64::MAX).unwrap();
    assert!(claims.is_legacy());
    assert_eq!(claims.account.uid, "u-1");
    assert!(matches!(&claims.bound, BoundObject::Secret(secret) if secret.name == "robot-token"));
}

#[test]
fn the_cache_of_verified_tokens_is_bounded() {
    let (env, _) = clock::Env::with_manual_clock(NOW);
    let keys = TokenKeys::seeded(&env, "us", &[]).unwrap();
    for number in 0..12_100 {
        let token = keys
            .sign(&Claims {
                id: number.to_string(),
                ..claims()
            })
            .unwrap();
        keys.verify(&token, NOW).unwrap();
    }
    assert!(keys.cached_count() <= 12_000);
}

#[test]
fn loads_common_key_formats() {
    for (pem, algorithm) in [
        (include_str!("fixtures/rsa-pkcs1.pem"), "RS256"),
        (include_str!("fixtures/rsa-pkcs8.pem"), "RS256"),
        (include_str!("fixtures/p256-sec1.pem"), "ES256"),
    ] {
        let keys = TokenKeys::from_pem(pem, "us", &[]).unwrap();
        let token = keys.sign(&claims()).unwrap();
        assert_eq!(*keys.verify(&token, NOW).unwrap(), claims());
        assert_eq!(keys.jwks()["keys"][0]["alg"], algorithm);
    }
    assert!(TokenKeys::from_pem("rubbish", "us", &[]).is_err());
}
