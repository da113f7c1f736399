#!/usr/bin/env bash
# skew.sh [COMMIT]    builds the previous release, or COMMIT, and runs the version skew tests against it
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
TOMBOLO_PREVIOUS_BINARY=$(tests/e2e/previous.sh "$@")
TOMBOLO_REALKUBE=$(realpath -m "${TOMBOLO_REALKUBE:-$target/realkube}")
export TOMBOLO_BINARY=$target/debug/tombolo TOMBOLO_PREVIOUS_BINARY TOMBOLO_REALKUBE

bash tests/realkube/build.sh "$TOMBOLO_REALKUBE" etcd kube-apiserver kube-controller-manager kube-scheduler kwok kubectl helm4
cargo build --locked --workspace --bin tombolo --test end_to_end
cargo test --workspace --test end_to_end -- skew::
