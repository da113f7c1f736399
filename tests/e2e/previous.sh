#!/usr/bin/env bash
# previous.sh [COMMIT]    builds the previous release, or COMMIT, and prints the path of its program
set -euo pipefail
cd "$(dirname "$0")/../.."
commit=$(git rev-parse --verify "${1:-57f6d2f3}^{commit}")
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
program=$target/skew/tombolo-$commit

if [ ! -x "$program" ]; then
  mkdir -p "$target/skew"
  snapshot=$(mktemp -d -p "$target/skew")
  trap 'rm -rf "$snapshot"' EXIT
  git archive "$commit" | tar -x -C "$snapshot"
  # In a shared target directory, cargo would take the crates of one commit for those of the other.
  (cd "$snapshot" && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --package tombolo --target-dir target)
  mv "$snapshot/target/debug/tombolo" "$program"
fi
echo "$program"
