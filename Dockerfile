# The image of node and worker: docker build -t ciro-coordinator .
# See docs/guides/deploy.md.
ARG BUILDER=rust:1-bookworm
ARG BASE=debian:bookworm-slim

FROM $BUILDER AS build
WORKDIR /src
COPY . .
# A mounted directory with both programs, which are then not compiled.
ARG CIRO_BIN_DIR=
# Under the name ciro-worker, the node's program is the worker.
RUN scripts/package.sh --programs /dist \
    && mkdir -p /image/usr/local/bin /image/etc/ssl/certs /image/app/config /state/ciro-coordinator /state/ciro-worker \
    && install /dist/ciro-coordinator deploy/image/ciro-node /image/usr/local/bin \
    && ln /image/usr/local/bin/ciro-coordinator /image/usr/local/bin/ciro-worker \
    && cp /etc/ssl/certs/ca-certificates.crt /image/etc/ssl/certs

FROM $BASE
COPY --from=build /image /
COPY --from=build --chown=10001:10001 /state /var/lib
USER 10001:10001
WORKDIR /app
ENV CIRO__NODE__DATA_DIR=/var/lib/ciro-coordinator \
    CIRO__API__BIND=0.0.0.0:8080 \
    CIRO_WORKER__WORKER__DATA_DIR=/var/lib/ciro-worker
VOLUME ["/var/lib/ciro-coordinator", "/var/lib/ciro-worker"]
EXPOSE 8080 4001 4001/udp
# A worker writes worker.json when it is registered.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s \
    CMD test -e /var/lib/ciro-worker/worker.json || ciro-coordinator --local --patience 0 health
# No init is needed. The node starts no process, the worker reaps those of its jobs, and both handle SIGTERM.
CMD ["ciro-node"]
