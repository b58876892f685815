# `make demo` runs the product and `make test` checks it; both install what they need. Everything is
# built into a target directory in the user's cache, which all checkouts share.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/flotilla
export CARGO_TARGET_DIR ?= $(CACHE)/target
# jemalloc refuses to start with larger pages than it was built for, and arm64 has up to 64 KiB.
export AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE ?= 16
# Debian keeps HAProxy and others outside an ordinary user's PATH.
export PATH := $(PATH):/usr/sbin
# Later compilers add warnings, so they are errors only with the tested one.
RUST_TESTED := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
DENY = $(if $(filter $(RUST_TESTED).%,$(shell rustc --version)),-D warnings,$(warning \
	warnings are errors only with Rust $(RUST_TESTED)))
# Where the checked build and the one for measuring get RocksDB: prebuilt or source.
ROCKSDB ?= prebuilt
# The checked build: optimised only on the data path, with debug assertions and overflow checks.
CHECKED := --locked --config '$(CARGO_TARGET_DIR)/rocksdb-$(ROCKSDB).toml'
CHECKED_BINARY := $(CARGO_TARGET_DIR)/debug/flotilla
# The optimised build, with the PGO profile of `make profile` if there is one for this compiler.
RELEASE = --release --locked --config '$(CARGO_TARGET_DIR)/rocksdb-source.toml' \
	$(shell .ci/profile flags '$(CARGO_TARGET_DIR)')
BINARY := $(CARGO_TARGET_DIR)/release/flotilla
# The build of benchmarks and long scenarios: measure, release or checked.
BUILD ?= measure
LAB_BUILD := $(patsubst build-release,build,build-$(BUILD))
LAB_BINARY := $(CARGO_TARGET_DIR)/$(patsubst checked,debug,$(BUILD))/flotilla
# Without the feature `lab`, which --workspace would turn on again.
PACKAGED := -p flotilla --no-default-features
# Most tests wait for timers and sockets more than they compute.
export RUST_TEST_THREADS ?= $(shell echo $$(($$(nproc) + 4)))
TEST := cargo test $(CHECKED) --workspace --no-fail-fast
# These tests schedule themselves: see deploy/tests/cluster/harness/machine.rs.
END_TO_END = $(TEST) --test cluster -- --test-threads 256 $(TEST_ARGS)
TEST_ROOTS := $(wildcard $(foreach crate,* node/* deploy/*,$(crate)/tests/*/main.rs $(crate)/tests/*.rs))
# The unit tests of these crates run briefly, and would take minutes to optimise. .ci/quick does the same.
UNOPTIMISED := flotilla-group flotilla-node flotilla-pd
# The dev-dependencies of `flotilla` select the features of the whole workspace.
unoptimised_tests = cargo test $(CHECKED) -p $(1) -p flotilla --lib --config profile.dev.package.$(1).opt-level=0
# With OpenRaft's validation of its own state: see Cargo.toml.
VALIDATED := --config profile.dev.package.validit.debug-assertions=true
RAFT_UNITS = cargo test $(CHECKED) $(VALIDATED) -p flotilla-raft --lib
OTHER_UNITS = $(TEST) $(addprefix --exclude ,$(UNOPTIMISED) flotilla-raft) --lib --bins
TEST_PROGRAMS := $(basename $(notdir $(patsubst %/main.rs,%,$(filter-out node/src/% deploy/src/%,$(TEST_ROOTS)))))
# Slow tests whose names contain one of these run against the packaged binary: they measure time,
# install it on other hosts, or take it through a whole day.
PACKAGED_TESTS := million costs_at_most as_fast_as install::playbooks:: install::day::

BUILD_ARGS ?=
TEST_ARGS ?=
DEMO_ARGS ?=
DRILL_ARGS ?=
BENCH_ARGS ?= --rounds 3 --scripts --sections all --setups pair,one-node,backlog,large,mesh
MINUTES ?= 30
SEED ?=
SEEDS ?= 100000
FUZZ_SECONDS ?= 60
KEYS ?=
SUITE_ARGS ?=
CUT ?= 600s
ROUNDS ?= 20
# Limits for what is large on purpose, in MiB.
LARGE = --data-max 32768 --log-max 16384 --memory-max 4096 $(if $(SEED),--seed $(SEED))

.PHONY: help setup setup-test sources rocksdb-prebuilt rocksdb-source build build-checked build-measure check quick package demo test test-units test-sources test-extra test-rustdoc test-dependencies test-stock test-slow test-packaged test-install bench bench-packaged chaos hunt drill split join failover drain steady disk-full power-cut flood outage overrun collect large simulate calibrate fuzz redis-py-suite instructions profile site fmt lint lint-sources

help: ## lists the targets
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 16

setup: ## installs missing system packages (apt, with sudo if not root)
	@./.ci/setup build

setup-test: ## also installs the servers (apt) and client libraries (pip, npm) that tests use
	@./.ci/setup test
	@./.ci/setup-clients
	@./.ci/setup-frameworks

sources:
	@.ci/checkout '$(CARGO_TARGET_DIR)'

rocksdb-prebuilt rocksdb-source: rocksdb-%: setup
	@.ci/rocksdb $* '$(CARGO_TARGET_DIR)/$@.toml'

build: rocksdb-source sources ## makes the optimised build; the last line is the path of the binary
	cargo build $(RELEASE) --workspace
	@.ci/libraries '$(dir $(BINARY))'
	@echo $(BINARY)

# Naming a test makes Cargo choose the features of `make test`, which then reuses this build.
build-checked: rocksdb-$(ROCKSDB) sources ## makes the checked build of the demo and the tests
	cargo build $(CHECKED) --workspace --lib --bins --test project $(BUILD_ARGS)
	@.ci/libraries '$(dir $(CHECKED_BINARY))'
	@echo $(CHECKED_BINARY)

build-measure: rocksdb-$(ROCKSDB) sources ## makes the build of benchmarks and long scenarios
	FLOTILLA_MEASURE_BUILD=1 cargo build $(CHECKED) --profile measure -p flotilla $(BUILD_ARGS)
	@echo $(CARGO_TARGET_DIR)/measure/flotilla

demo: build-checked ## runs two datacenters on this machine, with clients, live lag and a dashboard
	@$(CHECKED_BINARY) demo --load $(DEMO_ARGS)

check: rocksdb-$(ROCKSDB) sources ## edit loop: clippy
	cargo clippy $(CHECKED) --workspace --all-targets -- $(DENY)

quick: setup-test rocksdb-$(ROCKSDB) sources ## edit loop: runs the tests whose names contain T; P=node/eval selects a crate
	@.ci/quick '$(T)' '$(P)' $(CHECKED)

package: rocksdb-source sources ## builds a tarball and a .deb in dist/
	@command -v dpkg-shlibdeps >/dev/null || .ci/setup dpkg-dev
	@command -v python3 >/dev/null || .ci/setup python3
	cargo build $(RELEASE) $(PACKAGED)
	@rm -f dist/flotilla*.tar.gz dist/flotilla*.deb
	@.ci/package $(BINARY) dist

test: setup-test check build-checked ## checks formatting and lints, and runs all but the slow tests
	.ci/released-paths '$(CARGO_TARGET_DIR)/debug'
	$(TEST) --test '*' --examples --no-run
	$(OTHER_UNITS) --no-run
	$(RAFT_UNITS) --no-run
	$(foreach crate,$(UNOPTIMISED),$(call unoptimised_tests,$(crate)) --no-run &&) true
	@$(MAKE) --no-print-directory --jobs 2 test-units test-sources
	@rm -f '$(CARGO_TARGET_DIR)/tmp/test-times.tsv'
	$(END_TO_END)

test-units:
	MAKEFLAGS= $(OTHER_UNITS)
	MAKEFLAGS= $(RAFT_UNITS)
	$(foreach crate,$(UNOPTIMISED),MAKEFLAGS= $(call unoptimised_tests,$(crate)) &&) true
	MAKEFLAGS= $(TEST) $(addprefix --test ,$(filter-out cluster,$(TEST_PROGRAMS)))
	MAKEFLAGS= cargo test $(CHECKED) -p flotilla-embedded -p flotilla --doc

# These checks use one core each, and fit into the time in which the unit tests wait.
test-sources: lint-sources
	nice python3 deploy/tests/playbooks/limits.py

test-extra: site test-rustdoc test-dependencies calibrate fuzz test-slow test-packaged test-install test-stock ## runs all slow checks
	cargo clippy $(CHECKED) $(PACKAGED) -- $(DENY)

test-rustdoc: rocksdb-$(ROCKSDB) sources ## checks the links in the API documentation
	RUSTDOCFLAGS="$(DENY)" cargo doc $(CHECKED) --workspace --no-deps

test-dependencies: ## checks the crates' licences, bans and sources, and the hosted CI workflow
	@.ci/setup-conda cargo-deny cargo-deny 0.19.0
	@.ci/setup-conda actionlint actionlint 1.7.12
	'$(CACHE)/cargo-deny/bin/cargo-deny' --locked check licenses bans sources
	'$(CACHE)/actionlint/bin/actionlint' .github/workflows/*.yml

test-stock: ## runs `make demo` and `make test` on new Debian 12 and 13 systems (root)
	.ci/test-stock bookworm
	.ci/test-stock trixie

test-slow: TEST += $(VALIDATED)
test-slow: setup-test rocksdb-$(ROCKSDB) sources ## the slow end-to-end tests; T=name selects some (some need root)
	@./.ci/setup btrfs-progs xfsprogs nftables conntrack iproute2
	@./.ci/setup-redis8
	@./.ci/setup-seaweedfs
	@./.ci/setup-valkey
	@./.ci/setup-kvrocks
	@./.ci/setup-helm
	@./.ci/setup-kubernetes
	$(END_TO_END) --ignored $(or $(T),$(addprefix --skip ,$(PACKAGED_TESTS)))

test-packaged: setup-test rocksdb-$(ROCKSDB) package ## the demo from each package; timing tests and playbooks (root), or T=name
	.ci/test-package dist
	FLOTILLA_BIN=$(BINARY) $(END_TO_END) --ignored $(or $(T),$(PACKAGED_TESTS))

test-install: rocksdb-source ## runs the demo from `cargo install --git` of the last commit
	.ci/test-install '$(CARGO_TARGET_DIR)'

bench: $(LAB_BUILD) ## benchmarks one node, one cluster, links and stretched mode, each beside a control; see BENCH_ARGS
	@./.ci/setup test
	@./.ci/setup-frameworks || echo "bench: continuing without BullMQ" >&2
	@./.ci/setup-valkey || echo "bench: continuing without Valkey" >&2
	@./.ci/setup-kvrocks || echo "bench: continuing without Kvrocks" >&2
	@$(LAB_BINARY) bench $(BENCH_ARGS)

bench-packaged: package ## does the same with the packaged binary, for published figures
	@$(MAKE) --no-print-directory bench BUILD=measure BENCH_ARGS='--program $(BINARY) $(BENCH_ARGS)'

chaos: $(LAB_BUILD) ## injects faults into two clusters for MINUTES, from SEED
	@$(LAB_BINARY) chaos --minutes $(MINUTES) $(if $(SEED),--seed $(SEED))

hunt: $(LAB_BUILD) ## does the same with three clusters of two syncers each
	@$(LAB_BINARY) chaos --minutes $(MINUTES) --datacenters a,b,c --syncers 2 $(if $(SEED),--seed $(SEED))

drill: $(LAB_BUILD) ## disturbs failovers and rejoins for MINUTES, from SEED, and follows the remedies (DRILL_ARGS=--mixed)
	@$(LAB_BINARY) chaos --scenario drill --minutes $(MINUTES) --seed $(or $(SEED),1) $(DRILL_ARGS)

split: $(LAB_BUILD) ## kills the command, leaders and PD in every state of a split for MINUTES, from SEED
	@$(LAB_BINARY) chaos --scenario split --minutes $(MINUTES) $(if $(SEED),--seed $(SEED))

failover: $(LAB_BUILD) ## kills a node ROUNDS times and measures the write outage (target: 1.5 s)
	@$(LAB_BINARY) chaos --scenario failover --rounds $(ROUNDS) $(if $(SEED),--seed $(SEED))

drain: $(LAB_BUILD) ## stops a node gracefully ROUNDS times and measures the write outage (target: 50 ms)
	@$(LAB_BINARY) chaos --scenario drain --rounds $(ROUNDS) $(if $(SEED),--seed $(SEED))

steady: $(LAB_BUILD) ## runs MINUTES of mixed load at half the maximum, with compactions and restarts; reports p99.9
	@$(LAB_BINARY) chaos --scenario steady --minutes $(MINUTES) $(LARGE)

disk-full: $(LAB_BUILD) ## fills small disks, with and without a node down and an automatic home (needs root)
	@first=$(or $(SEED),$$RANDOM); for home in '' --auto; do for seed in $$first $$((first + 1)); do \
		$(LAB_BINARY) chaos --scenario disk-full $$home --seed $$seed; done; done

power-cut: $(LAB_BUILD) ## cuts the power of all nodes ROUNDS times; synced writes must survive (needs root)
	@$(LAB_BINARY) chaos --scenario power-cut --rounds $(ROUNDS) $(if $(SEED),--seed $(SEED))

flood: $(LAB_BUILD) ## floods a node that has little memory with huge values and clients that never read
	@$(LAB_BINARY) chaos --scenario flood $(if $(SEED),--seed $(SEED))

join: $(LAB_BUILD) ## adds a cluster to two that hold KEYS keys, under load, with five kills
	@$(LAB_BINARY) chaos --scenario join --keys $(or $(KEYS),5000000) $(LARGE)

outage: $(LAB_BUILD) ## partitions a cluster for CUT, within the backlog budget
	@$(LAB_BINARY) chaos --scenario outage --cut $(CUT) $(LARGE)

overrun: $(LAB_BUILD) ## partitions a cluster for at least CUT, beyond the backlog budget, and fences it
	@$(LAB_BINARY) chaos --scenario overrun --cut $(CUT) --fence-after 20 $(LARGE)

collect: $(LAB_BUILD) ## deletes or expires KEYS keys in three clusters, and checks that no row remains
	@$(LAB_BINARY) chaos --scenario collect --keys $(or $(KEYS),1000000) $(LARGE)

large: $(LAB_BUILD) ## builds, queries and deletes a set, hash, sorted set and list of KEYS elements each
	@$(LAB_BINARY) chaos --scenario large --keys $(or $(KEYS),5000000) $(LARGE)

simulate: $(LAB_BUILD) ## runs SEEDS histories in the deterministic simulator
	@$(LAB_BINARY) simulate --seeds $(SEEDS) --first $(or $(SEED),1)
	@$(LAB_BINARY) simulate --home --seeds $(SEEDS) --first $(or $(SEED),1)
	@$(LAB_BINARY) simulate --split --seeds $(SEEDS) --first $(or $(SEED),1)
	@$(LAB_BINARY) simulate --split --home --seeds $(SEEDS) --first $(or $(SEED),1)
	@$(LAB_BINARY) simulate --auto --seeds $(SEEDS) --first $(or $(SEED),1)

calibrate: $(LAB_BUILD) ## injects one bug at a time, and counts the histories needed to find it
	@$(LAB_BINARY) simulate --seeds 2000
	@$(LAB_BINARY) simulate --calibrate --seeds $(SEEDS)
	@$(LAB_BINARY) simulate --auto --calibrate --seeds $(SEEDS)

fuzz: $(LAB_BUILD) ## feeds corrupted input to every decoder for FUZZ_SECONDS, from SEED
	@$(LAB_BINARY) fuzz --seconds $(FUZZ_SECONDS) $(if $(SEED),--seed $(SEED))

redis-py-suite: $(LAB_BUILD) ## runs redis-py's own tests against a node (pip; SUITE_ARGS="-k NAME")
	@./.ci/setup-redis-py-suite
	@FLOTILLA_BIN=$(LAB_BINARY) python3 deploy/tests/clients/redis_py_suite/run.py $(SUITE_ARGS)

instructions: $(LAB_BUILD) ## counts a node's instructions per SET and GET, by thread (valgrind)
	@command -v callgrind_control >/dev/null || .ci/setup valgrind
	@.ci/instructions $(LAB_BINARY)

profile: setup-test rocksdb-$(ROCKSDB) $(LAB_BUILD) ## records the PGO profile of the package; commit .ci/rustc-*.profdata.gz
	@.ci/profile measure '$(CARGO_TARGET_DIR)' '$(LAB_BINARY)' $(ROCKSDB)

site: ## builds the manual as a site with search (micromamba)
	@.ci/setup-conda mdbook mdbook 0.5.2
	@python3 deploy/manual_site.py '$(CACHE)/mdbook/bin/mdbook' '$(CARGO_TARGET_DIR)/site'

fmt: ## formats the code
	cargo fmt --all

lint: setup-test check lint-sources ## checks formatting, and runs the linters and the type checkers

lint-sources:
	MAKEFLAGS= nice cargo fmt --all --check
	nice .ci/lint-scripts
	nice .ci/lint-deploy
