#!/usr/bin/env bash
# skew.sh [COMMIT]    builds the previous release, or COMMIT, and runs the version skew tests against it, and the
#                     commands of all earlier releases against this hub
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
TOMBOLO_PREVIOUS_BINARY=$(tests/e2e/previous.sh "$@")
TOMBOLO_EARLIER_BINARIES=$(for commit in cb29c1a b59c033f 5eb59f08 05a4b817 58d5a8c7; do tests/e2e/previous.sh $commit || exit; done | paste -sd:)
TOMBOLO_REALKUBE=$(realpath -m "${TOMBOLO_REALKUBE:-$target/realkube}")
export TOMBOLO_BINARY=$target/debug/tombolo TOMBOLO_PREVIOUS_BINARY TOMBOLO_EARLIER_BINARIES TOMBOLO_REALKUBE

bash tests/realkube/build.sh "$TOMBOLO_REALKUBE" etcd kube-apiserver kube-controller-manager kube-scheduler kwok kubectl helm4
cargo build --locked --workspace --bin tombolo --test end_to_end
cargo test --workspace --test end_to_end -- skew:: earlier_commands:: a_corrected_translation
