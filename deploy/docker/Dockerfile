# A minimal image that runs one instance as a non-root user. It has no shell or package manager.
#
#     docker build -f deploy/docker/Dockerfile -t emnetchain -t emnetchain:0.8.0 .
#
# Add `--build-arg FEATURES=otlp` to let the instance export traces, or
# `--build-arg PROFILE=release` for a faster build.

FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
ARG FEATURES=
ARG PROFILE=dist
RUN cargo build --locked --profile "$PROFILE" --features "$FEATURES" --bin EMNetChain
# The image needs /tmp, because `check` and `backup --data-dir` work on a copy of the data there.
RUN mkdir -p /image/usr/bin /image/data && mkdir -m 1777 /image/tmp
RUN if [ "$PROFILE" = dev ]; then built=target/debug; else built="target/$PROFILE"; fi \
    && strip -g -o /image/usr/bin/EMNetChain "$built/EMNetChain"
# Copy the program's shared libraries, and the public CA certificates that `node emnets://` needs.
RUN ldd /image/usr/bin/EMNetChain | grep -o '/[^ ]*' | xargs -I {} cp -L --parents {} /image
RUN cp -L --parents /etc/ssl/certs/ca-certificates.crt /image
# Copy the licences of all software in the image.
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
    EMNETCHAIN_DATA_DIR=/data/emnetchain
# 8081 is for clients and the relay over TCP, 8080 for repairs by plain JSON clients, and 3478 for
# STUN and the relay over UDP. 7000 is for Raft, and 9180 for the HTTP API and the metrics.
EXPOSE 8081 8080 3478/udp 7000 9180
VOLUME /data
HEALTHCHECK --interval=10s --timeout=3s --start-period=60s \
    CMD ["/usr/bin/EMNetChain", "health"]
# Without an explicit stop signal, Docker treats the SIGHUP of a reload as a request to stop, and
# does not restart the container after its next crash.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/EMNetChain"]
CMD ["serve"]
