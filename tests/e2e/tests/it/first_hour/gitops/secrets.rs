//! Decryption and signatures, with the real `sops`, `gpg` and `ssh-keygen`.

use e2e::Site;

use super::{Terminal, checkout, expect};

const PAGE: &str = "docs/fleet/encrypt-and-sign.md";
const FUNCTIONS: &str = r#"
keys() { kubectl create secret generic $1 $(printf ' --from-file=%s' "${@:2}") --dry-run=client -o yaml >keys.yaml; kubectl replace -f keys.yaml || kubectl create -f keys.yaml; }
configure() { kubectl patch source $1 --type merge -p "spec: {$2}"; }
add() { tombolo source add $1 --url ~/deploy --path $1 --to-all "${@:2}"; }
mkdir tmp; export TMPDIR=~/tmp KUBECONFIG=~/.tombolo/kubeconfig"#;

/// Each step is a command, and a text in its output.
fn check(terminal: &mut Terminal, steps: &[(&str, &str)]) {
    for (command, text) in steps {
        expect(terminal, command, text);
    }
}

#[test]
fn sources_decrypt_and_verify() {
    let Some(site) = Site::enter("first_hour::gitops::secrets::sources_decrypt_and_verify", &[]) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.run(&format!(
        "DATA={:?}{FUNCTIONS}",
        checkout().join("tests/e2e/data")
    ));
    terminal.until(
        "tombolo up --members 1 --without search,pools,console --allow-local-sources --log debug 2>hub.log &",
        &["all ready"],
    );
    terminal.run("git init -b main deploy");
    terminal.follow(PAGE, "## Keep Secrets in Git", &[]);
    terminal.until(
        "member 1 get secret db -o jsonpath={.data.password} | base64 -d",
        &["hunter2"],
    );
    terminal.follow(PAGE, "## Deliver only signed commits", &[]);
    signatures(terminal);
    decryption(terminal);
    key_services(terminal);
    terminal.run("! grep -rqs -e hunter -e aHVudGVy -e AGE-SECRET hub.log tmp <(kubectl get sources,events -o yaml) && ! pgrep -r S gpg-agent");

    terminal.run("kubectl create role author --verb=get,patch --resource=sources && kubectl create rolebinding author --role author --user eve");
    for (field, other) in [("decryption", "verify"), ("verify", "decryption")] {
        let spec = format!("{{{other}: null, {field}: {{secretRef: {{name: other}}}}}}");
        terminal.until(
            &format!("! kubectl --as eve patch source vault --type merge -p 'spec: {spec}'"),
            &[&format!("spec.{field}.secretRef needs permission")],
        );
    }
}

fn signatures(terminal: &mut Terminal) {
    terminal.run("gpg --batch --passphrase '' --quick-generate-key tester@example.com ed25519 && gpg --armor --export | sed 's/$/\\r/' >tester.asc");
    terminal.run("pgp() { git -C deploy -c gpg.format=openpgp -c user.signingKey=tester@example.com \"$@\"; }; keys pgp tester.asc");
    let untrusted = "is not signed by a valid key";
    check(
        terminal,
        &[
            (
                "setting web 1 && commit Unsigned && ! tombolo source sync db --force",
                "has no SSH or OpenPGP signature",
            ),
            ("tombolo source list && member 1 get secret db", "Unverified"),
            (
                "pgp -c i18n.commitEncoding=latin1 commit -qS --allow-empty -m $'\\xe9' && add web --verify-secret pgp >/dev/null && ! tombolo source sync db",
                untrusted,
            ),
            (
                "git -C deploy commit -S --allow-empty -m SSH && tombolo source sync db && ! tombolo source sync web",
                untrusted,
            ),
            (
                "ssh-keygen -qt ed25519 -N '' -f other && keys signers other.pub && ! tombolo source sync db",
                untrusted,
            ),
            (
                "keys signers signing-key && ! tombolo source sync db",
                "key signing-key: line 1 is not",
            ),
            (
                "echo a@example.com $(cat signing-key.pub) >allowed && keys signers allowed && tombolo source sync db",
                "SSH",
            ),
            (
                "pgp tag -am One v1 && configure web 'ref: v1' && ! tombolo source sync web",
                "the tag has no",
            ),
            ("pgp tag -fsm One v1 && tombolo source sync web", "v1@"),
            (
                "pgp tag v2 v1 && configure web 'ref: v2' && ! tombolo source sync web",
                "the tag was signed as \"v1\"",
            ),
            (
                "! configure web 'url: \"oci://127.0.0.1:1/a\"'",
                "OCI artifacts are not supported",
            ),
        ],
    );
}

fn decryption(terminal: &mut Terminal) {
    let no_key = "pgp.yaml: line 1: Secret x-pgp: no key of spec.decryption";
    check(
        terminal,
        &[
            (
                ". $DATA/sops.sh && commit Seal && ! add sealed",
                "--decryption-secret",
            ),
            (
                "configure sealed 'decryption: {}' && ! tombolo source sync sealed",
                "--sops-cloud-identity",
            ),
            (
                "configure sealed 'decryption: {secretRef: {name: sops}}' && ! tombolo source sync sealed",
                no_key,
            ),
        ],
    );
    terminal.run("keys sops age.agekey pgp.asc && tombolo source sync sealed");
    terminal.until(
        "kustomize build plain | member 1 diff --server-side --force-conflicts -f -",
        &[],
    );
    terminal.run("plan() { tombolo plan -f deploy --subscription sealed; }; plan");
    terminal.run(
        "kubectl delete secret sops && SOPS_AGE_KEY_FILE=age.agekey tombolo plan -f deploy --subscription db",
    );
    check(
        terminal,
        &[
            ("! plan", "SOPS_AGE_KEY_FILE"),
            ("keys sops age.agekey && ! tombolo source sync sealed", no_key),
        ],
    );
    terminal.run("keys sops age.agekey pgp.asc");
    for (edit, text) in [
        ("secret pgp hunter0 >pgp.yaml && seal $AGE pgp.yaml", "password"),
        (
            "secret one hunter0 >patch.yaml && seal $AGE patch.yaml",
            "sops cannot decrypt it",
        ),
        (
            "secret hunter0 a >patch.yaml && sops encrypt -i --encrypted-regex name $AGE patch.yaml",
            "may quote decrypted values",
        ),
        (
            "echo data: hunter0 >patch.yaml && seal $AGE patch.yaml",
            "unable to parse",
        ),
    ] {
        let output = terminal.run(&format!(
            "git -C deploy checkout . && (cd deploy/sealed && {edit}) && ! plan"
        ));
        assert!(
            output.contains(text) && !output.contains("hunter") && !output.contains("aHVudGVy"),
            "{edit}: {output}"
        );
    }
    terminal.run("git -C deploy checkout .");
}

fn key_services(terminal: &mut Terminal) {
    terminal.until("python3 $DATA/vault.py &", &["listening"]);
    terminal.run("echo hunter-token >sops.vault-token && keys vault age.agekey sops.vault-token && mkdir deploy/vault && secret vault hunter2 >deploy/vault/a.yaml");
    terminal.run("seal $AGE --hc-vault-transit http://127.0.0.1:8200/v1/sops/keys/a deploy/vault/a.yaml && rm vault.log && commit Vault && add vault --decryption-secret vault");
    check(
        terminal,
        &[
            (
                "keys vault sops.vault-token && ! tombolo source sync vault && test ! -e vault.log",
                "--remote http://127.0.0.1:8200/v1/sops",
            ),
            (
                "touch redirect && configure vault 'remotes: [\"http://127.0.0.1:8200/v1/sops\"]' && ! tombolo source sync vault && ! grep elsewhere vault.log",
                "sops: failed to decrypt",
            ),
            (
                "rm redirect && tombolo source sync vault && cat vault.log",
                "/v1/sops/decrypt/a hunter-token",
            ),
        ],
    );
    terminal.run("rm vault.log && setting vault 1 && commit Cached && tombolo source sync vault && test ! -e vault.log");
}

#[test]
fn the_programs_of_the_image_start() {
    let Some(site) = Site::enter_with_image(
        "first_hour::gitops::secrets::the_programs_of_the_image_start",
        &[],
    ) else {
        return;
    };
    let terminal = &mut Terminal::open(&site);
    terminal.run("tar xf ../images/tombolo.tar && mkdir -p root/dev && tar xf $(ls -S blobs/*/* | sed -n 1p) -C root --exclude 'tombolo*' && touch root/dev/null");
    terminal.run("ssh-keygen -qt ed25519 -N '' -f root/key");
    for command in [
        "sops --version --disable-version-check",
        "gpg --version",
        "ssh-keygen -lf key.pub",
        "git version",
        "kustomize version",
    ] {
        terminal.run(&format!("chroot root /usr/local/bin/{command}"));
    }
}
