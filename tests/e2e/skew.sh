#!/usr/bin/env bash
# skew.sh [COMMIT]    builds the previous release, or COMMIT, and runs the version skew tests against it
set -euo pipefail
cd "$(dirname "$0")/../.."
commit=$(git rev-parse --verify "${1:-05a4b817}^{commit}")
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export TOMBOLO_BINARY=$target/debug/tombolo
export TOMBOLO_PREVIOUS_BINARY=$target/skew/tombolo-$commit
TOMBOLO_REALKUBE=$(realpath -m "${TOMBOLO_REALKUBE:-$target/realkube}")
export TOMBOLO_REALKUBE

if [ ! -x "$TOMBOLO_PREVIOUS_BINARY" ]; then
  mkdir -p "$target/skew"
  snapshot=$(mktemp -d -p "$target/skew")
  trap 'rm -rf "$snapshot"' EXIT
  git archive "$commit" | tar -x -C "$snapshot"
  # In a shared target directory, cargo would take the crates of one commit for those of the other.
  (cd "$snapshot" && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --package tombolo --target-dir target)
  mv "$snapshot/target/debug/tombolo" "$TOMBOLO_PREVIOUS_BINARY"
fi

bash tests/realkube/build.sh "$TOMBOLO_REALKUBE" etcd kube-apiserver kube-controller-manager kube-scheduler kwok kubectl helm4
cargo build --locked --workspace --bin tombolo --test end_to_end
cargo test --workspace --test end_to_end skew::
