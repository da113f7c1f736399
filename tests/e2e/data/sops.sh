# Sourced in a directory with the files age.agekey and deploy/. It adds an OpenPGP key, and encrypts in every way that Flux decrypts.
# deploy/sealed and plain/ are the same kustomization, with and without encryption. All plaintext has "hunter".
gpg --batch --passphrase '' --quick-generate-key sops@example.com future-default default never
gpg --armor --export-secret-keys sops@example.com >pgp.asc
AGE="--age=$(age-keygen -y age.agekey)"
PGP="--pgp=$(gpg --with-colons -k sops@example.com | awk -F: '/^fpr/ && !n++ {print $10}')"
secret() { printf 'apiVersion: v1\nkind: Secret\nmetadata: {name: %s}\nstringData: {password: %s}\n' "$@"; }
seal() { sops encrypt --in-place --encrypted-regex '^(data|stringData)$' "$@"; }

mkdir plain && cd plain || return
cat >kustomization.yaml <<END
namePrefix: x-
labels: [{pairs: {test: sops}}]
resources: [age.yaml, pgp.yaml, base.yaml]
patches: [{path: patch.yaml}]
secretGenerator:
- {name: files, files: [a.yaml, .dockerconfigjson=a.json, a.ini, a.bin], envs: [a.env]}
- {name: again, envs: [a.env]}
END
{ secret one hunter1; echo ---; secret two hunter2; } >age.yaml
secret pgp hunter3 >pgp.yaml
secret base old >base.yaml
secret base hunter4 >patch.yaml
printf '# first\nz: hunter5\na: 1\n---\nb: true\n' >a.yaml
printf '{\n\t"z": "hunter6",\n\t"a": 1\n}\n' >a.json
printf '[db]\npassword = hunter7\n' >a.ini
printf '\xff\x00hunter8' >a.bin
printf 'PASSWORD=hunter9\n' >a.env

cp -r . ../deploy/sealed && cd ../deploy/sealed || return
seal "$AGE" age.yaml && seal "$PGP" pgp.yaml && seal "$AGE" patch.yaml
for file in a.*; do sops encrypt --in-place "$AGE" "$file"; done
sed -i 's/$/\r/' a.env patch.yaml
cd ../.. && gpgconf --kill gpg-agent
