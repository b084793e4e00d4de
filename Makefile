# `make verify` says whether a change is fit to be shared, and writes nothing but target/.
# `make fix` mends what a machine can mend.

CARGO ?= cargo
ADDRS ?= -dis-addr 127.0.0.1:8080 -chain-addr 127.0.0.1:8081
EXAMPLE = deploy/emnetchain.example.toml
SIM_SECONDS ?= 3600

# Which mistakes `make mutants` makes: the seed draws a fifth of them, the piece takes a part of it.
SEED ?= $(shell date +%s)
PIECE ?= 0/1
MUTATED ?= src/cluster src/registry src/server src/storage src/wire
# Of `protocol`, only the transcripts are quick enough to run for every mutant.
MUTANT_SKIPS ?= clients compat nodes protocol_2 python_client python_wheel
MUTANT_TESTS ?= --lib --test model --test protocol -- --include-ignored $(MUTANT_SKIPS:%=--skip=%::)

.PHONY: verify fmt clippy test test-all stages compat soak matrix links messages transfers doc deny advisories fix bench instructions mutants run help

help:
	@echo 'make verify       format, lints, tests, documentation, dependencies; changes nothing'
	@echo 'make test-all     everything, as root; STAGES="a b" to choose, WAIVE="c" to tolerate a failure'
	@echo 'make stages       the names of those stages'
	@echo 'make compat       API, programs, rolling upgrade and data against the last release'
	@echo 'make soak         long runs of the test network (root) and the simulation; SIM_SECONDS=3600'
	@echo 'make matrix       which pairs of networks link, and how fast, as Markdown (root)'
	@echo 'make links        the same, and the times of chains and of recovery (root)'
	@echo 'make messages     five minutes of broadcasts under crashes, and their latency (root)'
	@echo 'make transfers    time and memory of `send` to one and to eight receivers (root)'
	@echo 'make advisories   known faults of dependencies; needs the network'
	@echo 'make fix          format, apply the lints, write the example configuration'
	@echo 'make bench        all benchmarks'
	@echo 'make instructions what each step of a request costs the processor, beside the last release'
	@echo 'make mutants      mistakes that tests must find: a fifth of them; SEED=N PIECE=0/8 to choose which'
	@echo 'make run          one instance; ADDRS="-dis-addr A -chain-addr B" to choose where'

# tests/stages/stages.sh defines the stages.
verify:
	@tests/stages/run fmt clippy doc python deny test features

fmt clippy doc deny test:
	@tests/stages/run $@

test-all:
	@tests/stages/run $(STAGES)

stages:
	@tests/stages/run --list

compat:
	@tests/releases/run

soak:
	EMNETCHAIN_SOAK=1 $(CARGO) test --locked --test network -- --ignored --nocapture --skip faults::
	EMNETCHAIN_SIM_SECONDS=$(SIM_SECONDS) $(CARGO) test --locked --profile sim --test sim seeds \
		-- --include-ignored --nocapture

# Long forms in tests/network. They print times, so the machine should be idle.
matrix: LINK_TESTS = links::matrix::all_pairs
links: LINK_TESTS = links:: --skip links::delivery:: --skip links::soak::
messages: LINK_TESTS = links::delivery:: links::soak::
transfers: LINK_TESTS = uses::figures::
matrix links messages transfers:
	$(CARGO) build --locked --release
	EMNETCHAIN_SOAK=1 EMNETCHAIN_TEST_PROGRAM=$(abspath $(or $(CARGO_TARGET_DIR),target))/release/EMNetChain \
		$(CARGO) test --locked --test network -- $(LINK_TESTS) --ignored --nocapture --test-threads 1

# Known faults of dependencies; it fetches the list of them, so it is not part of verify.
advisories:
	$(CARGO) deny --locked check advisories

fix:
	$(CARGO) clippy --fix --allow-dirty --allow-staged --all-targets
	$(CARGO) fmt
	$(CARGO) fmt --manifest-path proto-docs/clients/native/Cargo.toml
	$(CARGO) run --quiet -- config print -chain-addr '[::]:8081' -dis-addr '[::]:8080' > $(EXAMPLE).new
	mv $(EXAMPLE).new $(EXAMPLE)

bench:
	$(CARGO) bench --locked

# In the build that the long tests use, because CI has it.
instructions:
	$(CARGO) bench --locked --profile dev --config 'profile.dev.package.EMNetChain.opt-level=1' \
		--bench instructions

# Mistakes put in one at a time, at a fifth of all places, by a seed; each must fail a test.
# `cargo install cargo-mutants --locked`. What a person reads (Debug, Display) is left out.
mutants:
	@mkdir -p target/mutants
	@yes $(SEED) | head -c 1000000 > target/mutants/seed
	@$(CARGO) mutants --list $(MUTATED:%=--file '%/**') --exclude-re 'Debug|Display' \
		| cut -d: -f1-3 | sort -u > target/mutants/all
	@shuf --random-source=target/mutants/seed target/mutants/all \
		| head -n $$(( ($$(wc -l < target/mutants/all) + 4) / 5 )) \
		| sed 's/[.]/[.]/g; s/^/--re=^/; s/$$/:/' > target/mutants/sample
	@echo "$$(wc -l < target/mutants/sample) of $$(wc -l < target/mutants/all) places;" \
		'repeat with make mutants SEED=$(SEED) PIECE=$(PIECE)'
	xargs -a target/mutants/sample $(CARGO) mutants $(MUTATED:%=--file '%/**') \
		--exclude-re 'Debug|Display' --shard $(PIECE) --timeout 300 --build-timeout 900 \
		--output target/mutants --no-shuffle --colors never --cargo-test-arg=--locked \
		$(MUTANT_TESTS:%=--cargo-test-arg=%)

run:
	$(CARGO) run --locked --release -- $(ADDRS)
