//! An OpenID Connect provider made of openssl.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use e2e::{Process, wait_for};
use serde_json::{Value, json};

use super::Answers;
use super::server::{Server, output};

fn openssl(folder: &Path, line: &str) -> Command {
    let mut command = Command::new("openssl");
    command.current_dir(folder).args(line.split(' '));
    command
}

pub(crate) struct Provider {
    folder: PathBuf,
    issuer: String,
    _process: Process,
}

impl Provider {
    pub(crate) fn start(folder: &Path) -> Self {
        let certify = "req -x509 -newkey rsa:2048 -nodes -keyout id.key -out id.crt -subj /CN=id \
                       -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
        output(&mut openssl(folder, certify));
        let public = output(&mut openssl(
            folder,
            "rsa -in id.key -RSAPublicKey_out -outform DER",
        ));
        // The modulus stands behind two headers of four bytes and a leading zero.
        let key =
            json!({"kty": "RSA", "kid": "1", "n": URL_SAFE_NO_PAD.encode(&public[9..][..256]), "e": "AQAB"});
        let address = format!("127.0.0.1:{}", e2e::free_ports());
        let issuer = format!("https://{address}");
        let site = folder.join("site");
        fs::create_dir_all(site.join(".well-known")).unwrap();
        for (path, document) in [
            (
                ".well-known/openid-configuration",
                json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")}),
            ),
            ("keys", json!({"keys": [key]})),
        ] {
            let length = document.to_string().len();
            fs::write(
                site.join(path),
                format!("HTTP/1.0 200 OK\r\nContent-Length: {length}\r\n\r\n{document}"),
            )
            .unwrap();
        }
        let serve = format!("s_server -HTTP -accept {address} -cert ../id.crt -key ../id.key");
        Self {
            folder: folder.to_owned(),
            issuer,
            _process: Process::start("provider", &mut openssl(&site, &serve), folder),
        }
    }

    pub(crate) fn flags(&self) -> String {
        format!(
            "--oidc-issuer-url={} --oidc-ca-file={}/id.crt --oidc-client-id=hub --oidc-groups-claim=groups \
             --oidc-groups-prefix=id: --oidc-required-claim=team=a",
            self.issuer,
            self.folder.display()
        )
    }

    /// A good token but for some changes; `how` is the way openssl signs.
    fn token(&self, algorithm: &str, how: &str, changes: &Value) -> String {
        let mut claims = json!({"iss": self.issuer, "aud": "hub", "exp": 4e9, "sub": "ann", "team": "a"});
        claims
            .as_object_mut()
            .unwrap()
            .extend(changes.as_object().cloned().unwrap());
        let parts = [json!({"alg": algorithm, "kid": "1"}), claims];
        let message = parts
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        fs::write(self.folder.join("message"), &message).unwrap();
        let signature = output(&mut openssl(&self.folder, &format!("dgst -binary {how} message")));
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    pub(crate) fn answers(&self, server: &Server) -> Answers {
        const SIGNED: &str = "-sha256 -sign id.key";
        let good = self.token("RS256", SIGNED, &json!({}));
        wait_for("the provider is known", Duration::from_secs(60), || {
            let user = server.owner_of(&good);
            (user["username"] == format!("{}#ann", self.issuer))
                .then_some(())
                .ok_or(user.to_string())
        });
        let claims = json!([
            {"groups": ["dev", "system:masters"], "jti": "7"}, {"groups": "dev"}, {"groups": 1}, {"aud": ["x", "hub"]},
            {"aud": "x"}, {"exp": 1e9}, {"exp": null}, {"nbf": 4e9}, {"team": "b"}, {"sub": 1}, {"iss": "https://x"},
        ]);
        let changed = claims
            .as_array()
            .unwrap()
            .iter()
            .map(|changes| ("RS256", SIGNED, changes.clone()));
        let forged = [
            ("none", SIGNED),
            ("HS256", "-sha256 -hmac x"),
            ("RS512", "-sha512 -sign id.key"),
            ("RS256", "-sha256"),
        ];
        changed
            .chain(forged.map(|(algorithm, how)| (algorithm, how, json!({}))))
            .map(|(algorithm, how, changes)| {
                let user = server.owner_of(&self.token(algorithm, how, &changes));
                (format!("ID token {algorithm} {how} {changes}"), user)
            })
            .collect()
    }
}
