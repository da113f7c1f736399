#!/usr/bin/env bash
# arm64.sh [CARGO_FLAG...]    runs the tests of tombolo-node, and the offline smoke test with it, on emulated arm64
# Needs Rust's target aarch64-unknown-linux-gnu, and Debian's gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user.
# CROSS_RUSTC names another compiler that has this target.
set -euo pipefail
cd "$(dirname "$0")/../.."
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_{LINKER=aarch64-linux-gnu-gcc,RUNNER=qemu-aarch64} QEMU_LD_PREFIX=/usr/aarch64-linux-gnu
for command in build test; do
  RUSTC=${CROSS_RUSTC:-rustc} cargo "$command" --locked --package tombolo-node --target aarch64-unknown-linux-gnu \
    --config 'profile.emulated.inherits="dev"' --profile emulated "$@"
done
built=$(realpath "${CARGO_TARGET_DIR:-target}/aarch64-unknown-linux-gnu/emulated")
# Without this variable the program executes itself again, outside the emulator.
printf '#!/usr/bin/env bash\nMIMALLOC_PURGE_DELAY=20 exec qemu-aarch64 -L %q %q "$@"\n' "$QEMU_LD_PREFIX" "$built/tombolo-node" >"$built/run"
chmod +x "$built/run"
TOMBOLO_NODE_BINARY=$built/run cargo test --locked --workspace --test it -- --exact the_edge_proxy_answers_offline
