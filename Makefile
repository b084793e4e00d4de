# `make help` lists the commands. `make verify` checks a change, and writes only to target/.

CARGO ?= cargo
ADDRS ?= -dis-addr 127.0.0.1:8080 -chain-addr 127.0.0.1:8081
EXAMPLE = deploy/emnetchain.example.toml
WEB = proto-docs/clients/web
HEADER = proto-docs/clients/c/emnetchain.h
SIM_SECONDS ?= 3600
DEMO_PROGRAM = $(abspath $(or $(CARGO_TARGET_DIR),target))/debug/EMNetChain
RELEASE = $(abspath $(or $(CARGO_TARGET_DIR),target))/release

.PHONY: help run demo demo-wifi npm-package program manual docs verify fmt clippy doc deny test fix header \
	test-all stages compat advisories mutants dist soak together partial matrix links messages transfers \
	browsers crowd bench performance instructions

define HELP
Try it
  make run           run one instance, optimised; ADDRS="-dis-addr A -chain-addr B" sets its addresses
  make demo          serve the web demo to this machine only; start the service separately
  make demo-wifi     serve the demo and an instance to the local network too, for a phone;
                     WIFI_IP=ADDRESS chooses the address, instead of all private addresses

Documentation, in target/docs/site
  make manual        render the manual and check its links, in a few seconds
  make docs          the same, plus the API reference for Rust, Python, TypeScript and C

Before a commit
  make verify        check formatting, lints, doc comments and dependencies, and run the tests
  make fix           format, apply clippy's fixes, and regenerate the example configuration and the
                     manual's pages of commands and configuration keys
  make header        regenerate the C header (needs cbindgen 0.29)

Before a release
  make test-all      run every stage of checks, including the long stages that CI skips (root);
                     STAGES="a b" runs only these stages, and WAIVE="c" lets stage c fail
  make stages        list the stages
  make compat        check the API, programs, data and a rolling upgrade against the last release (root)
  make soak          run the long network tests (root), then simulate for SIM_SECONDS (default 3600)
  make advisories    check the dependencies for known vulnerabilities (needs the internet)
  make mutants       run mutation tests on a 20 % sample; PIECE=0/8 runs the first eighth of the sample
  make dist          build the program, wheel, npm package and C library, in target/artifacts

Parts of `make soak` (root, and an idle machine)
  make together      run Rust, Python and web clients for an hour under crashes, partitions and full disks
  make partial       keep each partial failure of a cluster up for ten minutes, and count the elections
  make matrix        print a Markdown table of which kinds of NAT can link, and how quickly
  make links         the same table, plus the time to form a chain and to recover from a failure
  make messages      broadcast for five minutes while nodes crash, and measure the latency
  make transfers     measure the time and memory of sending a file to one and to eight receivers
  make browsers      run the long browser tests, and measure the speed of the web client

Benchmarks
  make bench         run all benchmarks
  make performance   measure the figures of proto-docs/performance.md (root);
                     BASELINE=PROGRAM compares them with another build
  make instructions  count the CPU instructions of each step of a request, against the last release

Environment variables for tests
  EMNETCHAIN_TEST_PROGRAM=PATH     run the network tests against another build of the server
  EMNETCHAIN_TEST_BROWSER=firefox  run the browser tests in Firefox instead of Chromium
  EMNETCHAIN_TEST_SCREENSHOT=FILE  save the demo test's screenshot, for the README
  EMNETCHAIN_TEST_FILE_MB=200      set the file size of `make transfers`, which needs 9 GB of disk
                                   and the kernel's tbf queueing discipline

(root) marks a command that must run as root. `.ci/install` installs the tools on Debian 12.
endef

help: export HELP_TEXT = $(HELP)
help:
	@echo "$$HELP_TEXT"

# tests/stages/stages.sh defines the stages.
verify:
	@tests/stages/run fmt clippy doc python shell deny test slow features

fmt clippy doc deny test:
	@tests/stages/run $@

test-all:
	@tests/stages/run $(STAGES)

stages:
	@tests/stages/run --list

compat:
	@tests/releases/run

dist:
	@.ci/dist

# Runs the long form of network tests, which checks the promised times: the machine should be idle.
# The arguments are the tests' filter, and how many tests run at once if that is more than one.
define long_form
	$(CARGO) build --locked --release
	EMNETCHAIN_SOAK=1 EMNETCHAIN_TEST_PROGRAM=$(RELEASE)/EMNetChain \
		$(CARGO) test --locked --test network -- $(1) --ignored --nocapture --test-threads $(or $(2),1)
endef

# An unoptimised crowd could not reconnect its members in time.
soak together: export EMNETCHAIN_TEST_CROWD = $(RELEASE)/examples/crowd

crowd:
	$(CARGO) build --locked --release --example crowd

soak: crowd
	$(call long_form,--skip crowds:: --skip faults:: --skip dist:: --skip partial::)
	$(MAKE) partial
	tests/releases/run baseline
	EMNETCHAIN_SOAK=1 $(CARGO) test --locked --test releases --test protocol -- --ignored --nocapture \
		--test-threads 1 counter:: backend::load::
	EMNETCHAIN_SIM_SECONDS=$(SIM_SECONDS) $(CARGO) test --locked --profile sim --test sim seeds \
		-- --include-ignored --nocapture

together: crowd
	$(call long_form,soak::everything_together)

# Each test mostly waits for ten minutes, so many can run at once.
partial:
	$(call long_form,partial::,12)

matrix:
	$(call long_form,links::matrix::all_pairs)

links:
	$(call long_form,links:: --skip links::delivery:: --skip links::soak::)

messages:
	$(call long_form,links::delivery:: links::soak::)

transfers:
	$(call long_form,uses::figures::)

browsers:
	$(call long_form,web:: frontend:: released::)

# It downloads the database of advisories, so it is not part of `make verify`.
advisories:
	$(CARGO) deny --locked check advisories

fix:
	$(CARGO) clippy --fix --allow-dirty --allow-staged --all-targets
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

# Uses the profile of the long tests, so that `make test-all` needs no further build.
instructions:
	$(CARGO) bench --locked --profile test --config tests/stages/optimised.toml --bench instructions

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
