# A DWCP node: both daemons under `dwcp server`. It needs no root, no capabilities and no writable root file system.
#
#   DOCKER_BUILDKIT=1 docker build -t dwcp -f deployments/docker/dwcp-manager.Dockerfile .
#
# With --build-arg PROGRAMS=prebuilt, the context is an unpacked release tarball and nothing is compiled. The builder
# must skip unused stages, as BuildKit and buildah do. BASE=IMAGE replaces the Debian base, and must have the
# certificate authorities.
ARG BUILDER=rust:1-bookworm
ARG BASE=standard
ARG PROGRAMS=compiled

# Docker's legacy builder runs every stage. This one is first, so that such a build fails before it compiles.
FROM scratch AS prebuilt
COPY bin/ /bin/
COPY doc/configs/ /configs/

# Webhooks, trace collectors and PostgreSQL are verified against the system's certificate authorities.
FROM debian:bookworm-slim AS standard
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*

FROM ${BUILDER} AS builder
# The commit that `dwcp --version` prints. The context has no .git.
ARG DWCP_REVISION
WORKDIR /source
COPY . .
RUN cargo build --locked --release --package dwcp-cli --package dwcp-control --package dwcp-dataplane \
 && cd target/release && install -D --strip --target-directory=/programs dwcp dwcp-control dwcp-dataplane

FROM scratch AS compiled
COPY --from=builder /programs/ /bin/
COPY configs/ /configs/

FROM ${PROGRAMS} AS programs
# An empty directory, from which the last stage makes the volumes' mount points without running a command.
WORKDIR /empty

FROM ${BASE}
LABEL org.opencontainers.image.title="dwcp" \
      org.opencontainers.image.description="Moves data between sites" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=programs /bin/ /usr/local/bin/
# The dashboards and alert rules of this version, which `dwcp validate` checks.
COPY --from=programs /configs/grafana/ /usr/local/share/doc/dwcp/configs/grafana/
COPY --from=programs /configs/prometheus/dwcp.rules.yml /usr/local/share/doc/dwcp/configs/prometheus/
COPY --from=programs --chown=10001:10001 /empty /var/lib/dwcp
COPY --from=programs --chown=10001:10001 /empty /srv/dwcp
USER 10001:10001
# `dwcp validate` and `dwcp report` write into the working directory, and the root may be read-only.
WORKDIR /var/lib/dwcp
# The log file is on the state volume, because that is writable in every deployment. It rotates by itself.
ENV LOGS_DIRECTORY=/var/lib/dwcp
VOLUME ["/var/lib/dwcp", "/srv/dwcp"]
# Members, HTTP API, HTTPS API, peers, metrics.
EXPOSE 6000 8080 8443 9000 9090
HEALTHCHECK --interval=10s --start-period=30s CMD ["/usr/local/bin/dwcp", "wait", "started", "--timeout", "3s"]
ENTRYPOINT ["/usr/local/bin/dwcp"]
CMD ["server"]
