# The image that `cargo xtask image` writes, for those who build with Docker:
#   docker build -t registry.example.com/tombolo:0.7.0 .

FROM golang:1.27-bookworm AS tools
WORKDIR /src
# The version that the tests run, pinned by go.sum.
COPY tests/realkube/mod/helm4 .
RUN version=$(go list -m -f '{{.Version}}' helm.sh/helm/v4) && \
    CGO_ENABLED=0 go build -ldflags "-s -w -X helm.sh/helm/v4/internal/version.version=$version" -o /helm helm.sh/helm/v4/cmd/helm
RUN CGO_ENABLED=0 go install -ldflags "-s -w" sigs.k8s.io/kustomize/kustomize/v5@v5.8.1
RUN CGO_ENABLED=0 go install -ldflags "-s -w" github.com/getsops/sops/v3/cmd/sops@v3.13.1

# The release workflow runs `cargo xtask dist` in this stage.
FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends nftables git gpg openssh-client libnss-wrapper python3-venv
# Zig links the programs against an older glibc than this image's.
RUN python3 -m venv /opt/zig && /opt/zig/bin/pip install --no-cache-dir cargo-zigbuild==0.24.1 ziglang==0.15.2
ENV PATH=/opt/zig/bin:$PATH
COPY --from=tools /helm /go/bin/kustomize /go/bin/sops /usr/local/bin/
WORKDIR /src
COPY . .
RUN cargo xtask image --rootfs /rootfs

FROM scratch
COPY --from=build /rootfs /
ENV PATH=/usr/local/bin
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/tombolo"]
