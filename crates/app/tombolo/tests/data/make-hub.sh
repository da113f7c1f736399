#!/usr/bin/env bash
# make-hub.sh PROGRAM ARCHIVE histories|applications|roots|drops
# Packs the data directory of a hub that a released PROGRAM has run, for `tests/it/upgrade.rs`
set -euo pipefail
program=$(realpath "$1")
archive=$(realpath -m "$2")
content=$3
cd "$(mktemp -d)"
export TOMBOLO_DATA_DIR=$PWD/data
"$program" up --members 2 --allow-local-sources --without search --without console --listen 127.0.0.1:18443 >log 2>&1 &
trap 'kill $! 2>/dev/null; wait; rm -r "$PWD"' EXIT
name=clusters.clusternet.io/cluster-name
until_it_prints() { until { "$program" "${@:2}" 2>&1 || true; } | grep -E "$1" >/dev/null; do sleep 1; done; }
settings() { echo "--- {apiVersion: v1, kind: ConfigMap, metadata: {namespace: default, name: $1}, data: {v: '$2'}}"; }
own() { echo "--- {apiVersion: apps.tombolo.io/v1alpha1, kind: $1, metadata: {name: $2}, spec: $3}"; }
commit() { git -C repository add . && git -C repository -c user.name=Tester -c user.email=tester@example.com commit -qm "$1"; }
until_it_prints 'Clusters: +2/2' status

histories() {
  # Two applications share `common`, and `web` has an undo history.
  for version in 1 2 3; do
    { settings common same; settings web $version; } | "$program" apply -f - --subscription web --to $name=member-1
  done
  { settings common same; settings api 1; } | "$program" apply -f - --subscription api --to $name=member-2
  own Override by-hand '{subscription: web, target: {kind: ConfigMap, name: web}, patch: {data: {by: hand}}}' | "$program" create -f -

  # A hand-written Subscription follows the template of `web`.
  "$program" create -f - <<END
apiVersion: apps.clusternet.io/v1alpha1
kind: Subscription
metadata: {name: follower}
spec:
  subscribers: [{clusterAffinity: {matchLabels: {$name: member-2}}}]
  feeds: [{apiVersion: v1, kind: ConfigMap, namespace: default, name: web}]
END

  # The second version of `shop` has passed one approval, and waits for the next.
  waves="[{name: first, clusterSelector: {matchLabels: {$name: member-1}}, approval: true}, {name: second, count: 1, approval: true}]"
  settings shop 1 | "$program" apply -f - --subscription shop --to-all
  until_it_prints 'shop +Available' status
  own Rollout shop "{subscription: shop, waves: $waves}" | "$program" create -f -
  until_it_prints Complete get rollouts
  settings shop 2 | "$program" apply -f - --subscription shop
  until_it_prints 'approved' rollout approve shop
  until_it_prints 'second.*approv' status
  until_it_prints 'Subscriptions: 4/4' status
}

applications() {
  # `large` is stored in Payloads, and `other` has a copy of `common`.
  large() {
    settings common large
    for index in 1 2 3 4; do settings large-$index "$(printf '%03000d' $index)"; done
    echo "--- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}"
    echo "--- {apiVersion: batch/v1, kind: Job, metadata: {name: migrate, annotations: {apps.tombolo.io/run: before}},
      spec: {template: {spec: {restartPolicy: Never, containers: [{name: main, image: 'migrate:$1'}]}}}}"
  }
  for version in 1 2; do
    { large $version; settings version $version; } | "$program" apply -f - --subscription large --to $name=member-1
    until_it_prints "large +Available +1/1 +- +$version" status
  done
  settings common other | "$program" apply -f - --subscription other --to $name=member-2

  # A directory for each cluster makes an attachment.
  git init -qb main repository
  for member in member-1 member-2; do mkdir repository/$member; settings site $member >repository/$member/site.yaml; done
  commit sites
  "$program" source add sites --url "$PWD/repository" --path '{{ .cluster.name }}' --to-all
  until_it_prints 'Subscriptions: 3/3' status
  "$program" source suspend sites
}

roots() {
  # The application `shop` of a root is large enough for an index, and its second commit leaves a claim with a deadline.
  git init -qb main repository
  mkdir repository/{cluster,shop}
  echo "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: shop, namespace: flux-system},
    spec: {interval: 1h, prune: true, path: ./shop, sourceRef: {kind: GitRepository, name: flux-system}}}" >repository/cluster/shop.yaml
  for index in $(seq 14); do settings large-$index "$(printf '%03000d' $index)"; done >repository/shop/large.yaml
  echo "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {namespace: default, name: data},
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}" >repository/shop/claim.yaml
  settings version 1 >repository/shop/version.yaml
  commit 'Add the shop'
  "$program" source add fleet --url "$PWD/repository" --from flux --path cluster --to-all
  "$program" annotate source fleet apps.tombolo.io/retain-data=3650d
  until_it_prints 3650d get subscription fleet.shop -o yaml
  until_it_prints 'fleet.shop +Available +2/2' status
  rm repository/shop/claim.yaml
  settings version 2 >repository/shop/version.yaml
  commit 'Remove the claim'
  "$program" source sync fleet
  until_it_prints '^data data$' get mcls -A -o 'jsonpath={..retainedData[*].name}'
  until_it_prints 'recovers 2 of 2' backup --identity identity.yaml
  "$program" source suspend fleet
}

drops() {
  git init -qb main repository
  mkdir repository/{cluster,shop,legacy,old,new}
  for application in shop legacy old new; do settings $application 1 >repository/$application/settings.yaml; done
  for application in shop legacy; do
    echo "--- {apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: $application, namespace: flux-system},
      spec: {interval: 1h, prune: true, path: ./$application, sourceRef: {kind: GitRepository, name: flux-system}}}"
  done >repository/cluster/all.yaml
  for object in moved dropped; do settings $object 1; done >repository/old/leaving.yaml
  commit 'Add the applications'
  "$program" source add fleet --url "$PWD/repository" --from flux --path cluster --to-all
  for source in old new; do "$program" source add $source --url "$PWD/repository" --path $source --to-all; done
  until_it_prints 'Subscriptions: 5/5' status

  # The root excludes `legacy`, which it has delivered.
  "$program" source set fleet --exclude legacy
  until_it_prints Excluded get source fleet.legacy -o yaml

  # What the second commit drops from `old` waits for `new`, whose Rollout waits for an approval.
  own Rollout new '{subscription: new, waves: [{name: all, count: 2, approval: true}]}' | "$program" create -f -
  until_it_prints Complete get rollouts
  rm repository/old/leaving.yaml
  settings moved 2 >repository/new/moved.yaml
  commit 'Move one object and drop another'
  for source in fleet new old; do "$program" source sync $source; done
  until_it_prints '^(default/new ?){4}$' get mcls -A -o 'jsonpath={..retainedData[*].heldFor}'
  for source in fleet new old; do "$program" source suspend $source; done
}

"$content"
kill $!
wait
# The agents' credentials need these keys, which protect nothing else. A start creates the others.
cd data
tar --owner=0 --group=0 -czf "$archive" {.,members/member-1,members/member-2}/{store,pki/ca.crt,pki/ca.key,pki/sa.key}
cd ..
