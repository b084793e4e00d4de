# One instance in a container with nothing else in it: no shell, no package manager, no root.
#
#     docker build -f deploy/docker/Dockerfile -t emnetchain -t emnetchain:0.6.0-dev .
#
# With `--build-arg FEATURES=otlp` it can send traces. `--build-arg PROFILE=release` builds faster.

FROM rust:1.95-slim-bookworm AS build
WORKDIR /src
COPY . .
ARG FEATURES=
ARG PROFILE=dist
RUN cargo build --locked --profile "$PROFILE" --features "$FEATURES" --bin EMNetChain
# `check` and `backup --data-dir` work on a copy in /tmp.
RUN mkdir -p /image/usr/bin /image/data && mkdir -m 1777 /image/tmp
RUN if [ "$PROFILE" = dev ]; then built=target/debug; else built="target/$PROFILE"; fi \
    && strip -g -o /image/usr/bin/EMNetChain "$built/EMNetChain"
# The libraries that it loads, and the public CAs for `node emnets://`.
RUN ldd /image/usr/bin/EMNetChain | grep -o '/[^ ]*' | xargs -I {} cp -L --parents {} /image
RUN cp -L --parents /etc/ssl/certs/ca-certificates.crt /image
# The licences of all that the image holds.
RUN install -D -m 644 -t /image/usr/share/doc/emnetchain LICENSE LICENSE-THIRD-PARTY
RUN cp -RL --parents /usr/share/common-licenses /usr/share/doc/ca-certificates/copyright \
    /usr/share/doc/libc6/copyright /usr/share/doc/libgcc-s1/copyright /image

FROM scratch
COPY --from=build --chown=65532:65532 /image/ /
USER 65532:65532
ENV EMNETCHAIN_CHAIN_ADDR=[::]:8081 \
    EMNETCHAIN_DIS_ADDR=[::]:8080 \
    EMNETCHAIN_UDP_ADDR=[::]:3478 \
    EMNETCHAIN_HTTP_ADDR=[::]:9180 \
    EMNETCHAIN_METRICS_CHAIN_NAMES=off \
    EMNETCHAIN_DATA_DIR=/data/emnetchain
# Chain server and relay, repair server, STUN and relay, raft, HTTP.
EXPOSE 8081 8080 3478/udp 7000 9180
VOLUME /data
HEALTHCHECK --interval=10s --timeout=3s --start-period=60s \
    CMD ["/usr/bin/EMNetChain", "health"]
# Without this, Docker takes SIGHUP for a request to stop, and does not restart after the next crash.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/EMNetChain"]
CMD ["serve"]
