# `make verify` says whether a change is fit to be shared, and writes nothing but target/.
# `make fix` mends what a machine can mend.

CARGO ?= cargo
ADDRS ?= -dis-addr 127.0.0.1:8080 -chain-addr 127.0.0.1:8081
EXAMPLE = deploy/emnetchain.example.toml
WEB = proto-docs/clients/web
HEADER = proto-docs/clients/c/emnetchain.h
SIM_SECONDS ?= 3600

.PHONY: verify fmt clippy test test-all stages compat dist soak together matrix links messages transfers browsers demo doc deny advisories fix header bench performance instructions mutants run help

help:
	@echo 'make verify       format, lints, tests, documentation, dependencies; changes nothing'
	@echo 'make test-all     every stage, also those that CI leaves out (root); STAGES="a b" to choose, WAIVE="c" to tolerate'
	@echo 'make stages       the names of those stages'
	@echo 'make compat       API, programs, rolling upgrade and data against the last release (root)'
	@echo 'make dist         the program, the wheel, the npm package and the C library of a release, in target/artifacts'
	@echo 'make soak         long runs of the test network (root) and the simulation; SIM_SECONDS=3600'
	@echo 'make together     the longest of them alone: an hour of all clients and faults at once (root)'
	@echo 'make matrix       which pairs of networks link, and how fast, as Markdown (root)'
	@echo 'make links        the same, and the times of chains and of recovery (root)'
	@echo 'make messages     five minutes of broadcasts under crashes, and their latency (root)'
	@echo 'make transfers    time and memory of `send` to one and to eight receivers (root)'
	@echo 'make browsers     the long forms of the tests of web pages, and their speed (root)'
	@echo 'make advisories   known faults of dependencies; needs the network'
	@echo 'make fix          format, apply the lints, write the example configuration'
	@echo 'make header       regenerate the C header; needs cbindgen 0.29'
	@echo 'make bench        all benchmarks'
	@echo 'make performance  the figures of proto-docs/performance.md (root); BASELINE=PROGRAM to compare'
	@echo 'make instructions what each step of a request costs the processor, beside the last release'
	@echo 'make mutants      mistakes that tests must find: a fifth of them; PIECE=0/8 for a part of that'
	@echo 'make run          one instance; ADDRS="-dis-addr A -chain-addr B" to choose where'
	@echo 'make demo         build the npm package, and serve its demo'
	@echo
	@echo 'EMNETCHAIN_TEST_PROGRAM=PATH     another build, for any network test'
	@echo 'EMNETCHAIN_TEST_BROWSER=firefox  instead of Chromium'
	@echo 'EMNETCHAIN_TEST_SCREENSHOT=FILE  saves the picture of the demo, for the README'
	@echo 'EMNETCHAIN_TEST_FILE_MB=200      for `make transfers`, which needs tbf and 9 GB of disk'

# tests/stages/stages.sh defines the stages.
verify:
	@tests/stages/run fmt clippy doc python deny test slow features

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
define long_form
	$(CARGO) build --locked --release
	EMNETCHAIN_SOAK=1 EMNETCHAIN_TEST_PROGRAM=$(abspath $(or $(CARGO_TARGET_DIR),target))/release/EMNetChain \
		$(CARGO) test --locked --test network -- $(1) --ignored --nocapture --test-threads 1
endef

soak:
	$(call long_form,--skip crowds:: --skip faults:: --skip dist::)
	tests/releases/run baseline
	EMNETCHAIN_SOAK=1 $(CARGO) test --locked --test releases --test protocol -- --ignored --nocapture \
		--test-threads 1 counter:: backend::load::
	EMNETCHAIN_SIM_SECONDS=$(SIM_SECONDS) $(CARGO) test --locked --profile sim --test sim seeds \
		-- --include-ignored --nocapture

together:
	$(call long_form,soak::everything_together)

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

# Known faults of dependencies; it fetches the list of them, so it is not part of verify.
advisories:
	$(CARGO) deny --locked check advisories

fix:
	$(CARGO) clippy --fix --allow-dirty --allow-staged --all-targets
	$(CARGO) fmt --all
	$(CARGO) run --quiet -- config print -chain-addr '[::]:8081' -dis-addr '[::]:8080' > $(EXAMPLE).new
	mv $(EXAMPLE).new $(EXAMPLE)

header:
	cbindgen --quiet --config src/bindings/c/cbindgen.toml --output $(HEADER) src/bindings/c/src/lib.rs

bench:
	$(CARGO) bench --locked

performance:
	@benches/figures $(STAGES)

# In the build that the long tests use, because `make test-all` has it.
instructions:
	$(CARGO) bench --locked --profile test --config 'profile.dev.package.EMNetChain.opt-level=1' \
		--bench instructions

mutants:
	@tests/stages/mutants $(PIECE)

run:
	$(CARGO) run --locked --release -- $(ADDRS)

demo:
	$(WEB)/build
	@echo 'open http://127.0.0.1:8000/demo/'
	@cd $(WEB) && npx vite preview --logLevel error --outDir . --host 127.0.0.1 --port 8000 --strictPort
