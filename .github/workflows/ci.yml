name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        # A change runs the default suite. The nightly run, a manual run and a release run all of them.
        suite: >-
          ${{ fromJSON((github.event_name == 'pull_request' || github.event_name == 'push' && github.ref_type == 'branch')
          && '[""]' || '["", "long", "skew", "conformance"]') }}
    steps:
      - uses: actions/checkout@v5
        with:
          # The test of version skew builds an older commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      - name: Prepare the runner
        run: |
          # The build needs the disk space of these SDKs.
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup
          sudo modprobe -a br_netfilter vxlan
          # The tests run sshd in a user namespace.
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - uses: actions/cache@v4
        with:
          path: |
            ${{ runner.temp }}/cache
            target/debug
            target/skew
          key: build-${{ matrix.suite }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/run', 'tests/e2e/skew.sh', '**/go.sum') }}
          restore-keys: build-${{ matrix.suite }}-
      # .ci/run installs Debian's packages, and its kubelets need namespaces and cgroups.
      - name: Run .ci/run
        run: |
          docker run --rm --init --privileged --cgroupns=host -v "$PWD:/src" -w /src -v /lib/modules:/lib/modules:ro \
            -v "$(go env GOROOT):/usr/local/go:ro" -v "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro" \
            -v "$(dirname "$(dirname "$(command -v node)")"):/opt/node:ro" \
            -v "$RUNNER_TEMP/cache/cargo:/usr/local/cargo/registry" -v "$RUNNER_TEMP/cache/go:/go" -e GOCACHE=/go/build -e GOPATH=/go \
            rust:1.100-bookworm bash -ec '
              git config --system safe.directory "*"
              rustup component add clippy rustfmt
              PATH=/usr/local/go/bin:/opt/node/bin:$PATH .ci/run ${{ matrix.suite }}
              # Only dependencies are worth caching: a new checkout rebuilds the workspace.
              cargo clean --workspace && rm -f target/debug/*.tar'
          sudo chown -R "$USER" target "$RUNNER_TEMP/cache"

  build:
    if: github.ref_type == 'tag'
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag is the workspace's version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build
        run: |
          docker build --target build -t build .
          docker run --rm -v "$PWD/out:/out" build sh -ec '
            cargo xtask dist
            cp -r target/archives /out
            cargo xtask image --output /out/image.tar'
      - name: Start the image's programs on glibc 2.28
        run: |
          docker cp "$(docker create build):/rootfs/usr/local/bin" programs
          docker run --rm -v "$PWD/programs:/usr/local/bin:ro" almalinux:8 sh -ec 'tombolo --version; tombolo-node --version'
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.arch }}
          path: out
          retention-days: 7

  # Separate from publish, so that no build script runs with a token that can write.
  merge:
    needs: build
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v6
        with:
          pattern: "*64"
      - run: rustup toolchain install 1.100 --profile minimal
      - name: Merge the architectures
        run: |
          cargo +1.100 xtask image --merge amd64/image.tar --merge arm64/image.tar --output out/image.tar
          cp -r arm64/archives out
          cp -r amd64/archives out
          sort -u -k2 {amd64,arm64}/archives/SHA256SUMS >out/archives/SHA256SUMS
          cd out/archives
          sha256sum -c SHA256SUMS
      - uses: actions/upload-artifact@v5
        with:
          name: release
          path: out
          retention-days: 7

  publish:
    needs: [test, merge]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: release
      - name: Push the image and create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          skopeo copy --all oci-archive:image.tar "docker://$image"
          gh release create "$GITHUB_REF_NAME" archives/* --repo "$GITHUB_REPOSITORY" --verify-tag --notes "Image: \`$image\`"
