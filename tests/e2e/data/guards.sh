# Sourced by the tests of guards. A Team and a tenant deliver the same five applications: `allowed` stays in their namespace,
# and the others reach into kube-system.

inside() { kubectl --kubeconfig ".kube/$1" "${@:2}"; }
join() { tombolo join --teams --parent-url "$HUB" --name "$@"; }
agent() { tombolo agent --join-file "$1.yaml" --kubeconfig ".kube/$1" "${@:2}" 2>>"$1.log"; }
commit() { git -C repo add -A && git -C repo -c user.name=Tester -c user.email=tester@example.com commit -qm "$1"; }
document() { printf -- '---\n%s\n' "$@"; }

# escape NAME [HOOK] prints a ConfigMap in kube-system.
escape() {
    document "{apiVersion: v1, kind: ConfigMap, metadata: {name: $1, namespace: kube-system, labels: {escaped: 'true'}, annotations: {${2:+helm.sh/hook: $2}}}}"
}

# chart NAME [VALUE] writes a chart with a ConfigMap, and the standard input.
chart() {
    mkdir -p "repo/charts/$1/templates"
    document "{apiVersion: v2, name: $1, version: 1.0.0}" >"repo/charts/$1/Chart.yaml"
    { document "{apiVersion: v1, kind: ConfigMap, metadata: {name: $1}, data: {value: ${2:-none} }}" && cat; } >"repo/charts/$1/templates/all.yaml"
}

git init -qb main repo
mkdir repo/{allowed,manifest,cluster}
document '{apiVersion: v1, kind: ConfigMap, metadata: {name: allowed}}' >repo/allowed/map.yaml
escape manifest >repo/manifest/map.yaml
chart lookup '{{ (lookup "v1" "Secret" "kube-system" "admin").data.password }}' </dev/null
escape hook pre-install | chart hook
escape uninstall pre-delete | chart uninstall

# The hub's checks are off, so that each member has to refuse.
create_team() {
    kubectl create serviceaccount developer && kubectl apply -f - <<'EOF' &&
apiVersion: apps.tombolo.io/v1alpha1
kind: Team
metadata: {name: store}
spec: {namespaces: [store], clusterSelector: {}, members: [{kind: ServiceAccount, namespace: default, name: developer}]}
EOF
        kubectl wait team store --for=condition=Ready --timeout=2m &&
        kubectl annotate team store apps.tombolo.io/unsafe-skip-hub-checks=true && cp "$KUBECONFIG" developer &&
        kubectl --kubeconfig developer config set-credentials developer --token "$(kubectl create token developer)" &&
        kubectl --kubeconfig developer config set-context --current --user developer --namespace store
}

deliver_as_team() {
    local name
    for name in lookup hook uninstall; do
        tombolo apply --chart "./repo/charts/$name" --subscription "$name" --to-all --kubeconfig developer || return
    done
    tombolo apply -f repo/allowed --subscription allowed --to-all --kubeconfig developer &&
        escape of-team | tombolo apply -f - --subscription store/manifest --to-all
}

# kustomization NAME [FIELDS]
kustomization() {
    document "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: $1, namespace: tenant},
  spec: {interval: 1h, prune: true, path: ./$1, sourceRef: {kind: GitRepository, name: flux-system, namespace: flux-system}${2:+, $2}}}"
}

deliver_as_tenant() {
    local name
    document '{apiVersion: v1, kind: Namespace, metadata: {name: tenant}}' \
        '{apiVersion: v1, kind: ServiceAccount, metadata: {name: deployer, namespace: tenant}}' \
        '{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: deployer, namespace: tenant},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}, subjects: [{kind: ServiceAccount, name: deployer, namespace: tenant}]}' \
        >repo/cluster/tenant.yaml
    kustomization allowed 'serviceAccountName: deployer, targetNamespace: tenant' >repo/cluster/allowed.yaml
    kustomization manifest 'serviceAccountName: deployer' >repo/cluster/manifest.yaml
    for name in lookup hook uninstall; do
        kustomization "$name" >"repo/cluster/$name.yaml" && mkdir "repo/$name"
        document "{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: $name, namespace: tenant}, spec: {interval: 1h,
  install: {strategy: {name: RetryOnFailure}},
  serviceAccountName: deployer, chart: {spec: {chart: ./charts/$name, sourceRef: {kind: GitRepository, name: flux-system, namespace: flux-system}}}}}" \
            >"repo/$name/release.yaml"
    done
    commit 'Add a tenant' && tombolo source add root --url "file://$PWD/repo" --from flux --path cluster --to-all
}

uninstall() {
    rm repo/cluster/uninstall.yaml && commit 'Remove a release' && tombolo source sync root
    kubectl --kubeconfig developer delete subscription uninstall --wait=false
}

# Writes the kubeconfig `thief` with a token of the only cluster, whose namespace becomes $OLD.
steal_token() {
    local account
    OLD=$(kubectl get managedclusters -A -o 'jsonpath={.items[0].metadata.namespace}') &&
        account=$(kubectl -n "$OLD" get rolebinding clusternet-managedcluster-role -o 'jsonpath={.subjects[0].name}') && cp "$KUBECONFIG" thief &&
        kubectl --kubeconfig thief config set-credentials thief --token "$(kubectl -n "$OLD" create token "$account")" &&
        kubectl --kubeconfig thief config set-context --current --user thief --namespace "$OLD"
}
