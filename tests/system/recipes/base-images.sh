#!/bin/bash
# Makes stand-ins for the images that the recipes would pull. It runs on a test machine, in a checkout.
set -euo pipefail

readonly CHECKOUT=$PWD

named() { grep -hom1 "$1:[^ ]*" "$CHECKOUT"/deploy/docker/{Dockerfile,compose.yml}; }
derive() { { echo 'FROM base' && cat; } | docker build --quiet --tag "$(named "$1")" --file - .; }

cd "$(mktemp -d)"
tar -cC /opt/base-image . | docker import - base
cp "$CHECKOUT/target/release/EMNetChain" /opt/prometheus .

# Compiling would take most of an hour. One test runs the recorded command with the real cargo.
cat >cargo <<'END'
#!/bin/bash -e
printf '%q ' cargo "$@" >cargo-command
install -D /opt/EMNetChain "target/${PROFILE/dev/debug}/EMNetChain"
END
derive rust <<END
COPY EMNetChain /opt/
COPY --chmod=755 cargo /usr/bin/
END

derive prom/prometheus <<END
COPY prometheus /usr/bin/
ENTRYPOINT ["prometheus"]
END

derive grafana/grafana <<END
STOPSIGNAL SIGKILL
ENTRYPOINT ["sleep", "infinity"]
END
