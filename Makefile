# `make help` lists the commands.

CARGO ?= cargo
ADDRS ?= -dis-addr 127.0.0.1:8080 -chain-addr 127.0.0.1:8081
EXAMPLE = deploy/emnetchain.example.toml
WEB = proto-docs/clients/web
HEADER = proto-docs/clients/c/emnetchain.h
MINUTES ?= 60
DEMO_PROGRAM = $(shell bash -c 'source .ci/cargo.sh && built EMNetChain $(CARGO) build')

.PHONY: help run demo demo-wifi npm-package program manual docs fix header release platforms search advisories mutants \
	dist bench performance

define HELP
Try it
  make run           run one instance, optimised; ADDRS="-dis-addr A -chain-addr B" sets its addresses
  make demo          serve the web demo to this machine only; start the service separately
  make demo-wifi     serve the demo and an instance to the local network too, for a phone;
                     WIFI_IP=ADDRESS chooses the address, instead of all private addresses

Documentation, in target/docs/site
  make manual        render the manual and check its links, in a few seconds
  make docs          the same, plus the API reference for Rust, Python, TypeScript and C

Checks (CONTRIBUTING.md)
  cargo test         the quick tests, which need only Rust
  .ci/run            checks a change, with fixed seeds (root)
  make release       builds and checks the files of a release (root)
  make platforms     checks ARM, Windows, macOS, Firefox, WebKit and .NET (root)
  make search        plays new seeds and the long tests for MINUTES (default 60); ONLY="a b" selects
                     searches (root)

Tools
  make fix           format, apply clippy's fixes, and regenerate the example configuration and the
                     manual's pages of commands and configuration keys
  make header        regenerate the C header (needs cbindgen 0.29)
  make dist          build the program, wheel, npm package and C library, in target/artifacts;
                     with ARCH=aarch64, for 64-bit ARM Linux
  make advisories    check the dependencies for known vulnerabilities (needs the internet)
  make mutants       run mutation tests on a 20 % sample; PIECE=0/8 runs the first eighth of the sample
  make bench         run all benchmarks
  make performance   measure the figures of proto-docs/performance.md, and check the promised times (root);
                     STAGES="a b" selects some, and BASELINE=PROGRAM compares them with another build

Environment variables for tests
  EMNETCHAIN_TEST_PROGRAM=PATH     run the network tests against another build of the server
  EMNETCHAIN_TEST_PYTHON=PATH      run the Python tests with an interpreter that has another wheel
  EMNETCHAIN_TEST_BROWSER=firefox  run the browser tests in Firefox instead of Chromium
  EMNETCHAIN_TEST_SCREENSHOT=FILE  save the demo test's screenshot, for the README
  EMNETCHAIN_TEST_FILE_MB=200      set the file size of the measured transfers, which needs 9 GB of
                                   disk and the kernel's tbf queueing discipline

(root) marks a command that must run as root. `.ci/install` installs the tools on Debian 12.
endef

help: export HELP_TEXT = $(HELP)
help:
	@echo "$$HELP_TEXT"

release:
	@tests/stages/run dist notices released-examples gate features packages api-reference

platforms:
	@tests/stages/run arm systems platform-suites firefox

search:
	@tests/stages/search $(MINUTES) $(ONLY)

dist:
	@.ci/dist

# It downloads the database of advisories, so it is no stage.
advisories:
	$(CARGO) deny --locked check advisories

fix:
	$(CARGO) clippy --fix --allow-dirty --allow-staged --all-targets --features extra-tests
	$(CARGO) fmt --all
	$(CARGO) run --quiet -- config print -chain-addr '[::]:8081' -dis-addr '[::]:8080' > $(EXAMPLE).new
	mv $(EXAMPLE).new $(EXAMPLE)
	UPDATE_GOLDENFILES=1 $(CARGO) test --quiet --lib cli::reference

header:
	cbindgen --quiet --config src/bindings/c/cbindgen.toml --output $(HEADER) src/bindings/c/src/lib.rs

bench:
	$(CARGO) bench --locked

performance:
	@benches/figures $(STAGES)

mutants:
	@tests/stages/mutants $(PIECE)

run:
	$(CARGO) run --locked --release -- $(ADDRS)

manual:
	@.ci/docs/build

docs:
	@.ci/docs/build api

# `.ci/install web` may have put Node.js there.
demo demo-wifi: export PATH := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/emnetchain/bin:$(PATH)

demo: npm-package
	@exec node $(WEB)/serve-demo.js

demo-wifi: npm-package program
	@exec node $(WEB)/serve-demo.js '$(DEMO_PROGRAM)' $(WIFI_IP)

npm-package:
	$(WEB)/build

program:
	$(CARGO) build --locked
