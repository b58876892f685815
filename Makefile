# `make demo` runs the product and `make test` checks it; both install what they need. Everything is
# built into a target directory in the user's cache, which all checkouts share.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

export CARGO_TARGET_DIR ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/flotilla/target
# jemalloc refuses to start with larger pages than it was built for, and arm64 has up to 64 KiB.
export AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE ?= 16
# Where the checked build gets RocksDB: prebuilt or source. Optimised builds always use source.
ROCKSDB ?= prebuilt
# The checked build: lightly optimised, with debug assertions and overflow checks.
CHECKED := --locked --config '$(CARGO_TARGET_DIR)/rocksdb-$(ROCKSDB).toml'
CHECKED_BINARY := $(CARGO_TARGET_DIR)/debug/flotilla
# The optimised build, with the PGO profile of `make profile` if there is one for this compiler.
RELEASE = --release --locked --config '$(CARGO_TARGET_DIR)/rocksdb-source.toml' \
	$(shell .ci/profile flags '$(CARGO_TARGET_DIR)')
BINARY := $(CARGO_TARGET_DIR)/release/flotilla
# Without the feature `lab`, which --workspace would turn on again.
PACKAGED := -p flotilla --no-default-features
# Most tests wait for timers and sockets more than they compute.
export RUST_TEST_THREADS ?= $(shell echo $$(($$(nproc) + 4)))
TEST := cargo test $(CHECKED) --workspace --no-fail-fast
# These tests schedule themselves: see deploy/tests/cluster/harness/machine.rs.
END_TO_END = $(TEST) --test cluster -- --test-threads 256 $(TEST_ARGS)
TEST_ROOTS := $(wildcard $(foreach crate,* node/* deploy/*,$(crate)/tests/*/main.rs $(crate)/tests/*.rs))
TEST_PROGRAMS := $(basename $(notdir $(patsubst %/main.rs,%,$(filter-out node/src/% deploy/src/%,$(TEST_ROOTS)))))
# Slow tests whose names contain one of these run against the packaged binary: they measure time, or
# install it on other hosts.
PACKAGED_TESTS := million costs_at_most as_fast_as playbooks::

BUILD_ARGS ?=
TEST_ARGS ?=
DEMO_ARGS ?=
BENCH_ARGS ?= --rounds 3 --scripts --sections all --setups pair,large,mesh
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

.PHONY: help setup setup-test sources rocksdb-prebuilt rocksdb-source build build-checked check quick package demo test test-extra test-slow test-packaged test-install bench chaos hunt drill join failover drain steady disk-full power-cut flood outage overrun collect large simulate calibrate fuzz redis-py-suite instructions profile fmt lint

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
	@echo $(BINARY)

# Naming a test makes Cargo choose the features of `make test`, which then reuses this build.
build-checked: rocksdb-$(ROCKSDB) sources ## makes the checked build of the demo and the tests
	cargo build $(CHECKED) --workspace --lib --bins --test project $(BUILD_ARGS)
	@echo $(CHECKED_BINARY)

demo: build-checked ## runs two datacenters on this machine, with clients, live lag and a dashboard
	@$(CHECKED_BINARY) demo --load $(DEMO_ARGS)

check: rocksdb-$(ROCKSDB) sources ## edit loop: clippy
	cargo clippy $(CHECKED) --workspace --all-targets -- -D warnings

quick: setup-test rocksdb-$(ROCKSDB) sources ## edit loop: runs the tests whose names contain T; P=node/eval selects a crate
	@.ci/quick '$(T)' '$(P)' $(CHECKED)

package: rocksdb-source sources ## builds a tarball and a .deb in dist/
	@command -v dpkg-shlibdeps >/dev/null || .ci/setup dpkg-dev
	cargo build $(RELEASE) $(PACKAGED)
	@rm -f dist/flotilla*.tar.gz dist/flotilla*.deb
	@.ci/package $(BINARY) dist

test: lint ## checks formatting and lints, and runs all but the slow tests
	python3 deploy/tests/playbooks/limits.py
	$(TEST) --no-run
	$(TEST) --lib --bins $(addprefix --test ,$(filter-out cluster,$(TEST_PROGRAMS)))
	$(TEST) --doc
	$(END_TO_END)

test-extra: test-slow test-packaged test-install ## runs all slow checks
	cargo clippy $(CHECKED) $(PACKAGED) -- -D warnings

test-slow: setup-test rocksdb-$(ROCKSDB) sources ## the slow end-to-end tests; T=name selects some (some need root)
	@./.ci/setup-redis8
	@./.ci/setup-seaweedfs
	@./.ci/setup-valkey
	@./.ci/setup-helm
	$(END_TO_END) --ignored $(or $(T),$(addprefix --skip ,$(PACKAGED_TESTS)))

test-packaged: setup-test rocksdb-$(ROCKSDB) package ## the demo from each package; timing tests and playbooks (root), or T=name
	.ci/test-package dist
	FLOTILLA_BIN=$(BINARY) $(END_TO_END) --ignored $(or $(T),$(PACKAGED_TESTS))

test-install: rocksdb-source ## runs the demo from `cargo install --git` of the last commit
	.ci/test-install '$(CARGO_TARGET_DIR)'

bench: build ## benchmarks one cluster, links and stretched mode, each beside a control; see BENCH_ARGS
	@./.ci/setup test
	@./.ci/setup-valkey || echo "bench: continuing without Valkey" >&2
	@$(BINARY) bench $(BENCH_ARGS)

chaos: build ## injects faults into two clusters for MINUTES, from SEED
	@$(BINARY) chaos --minutes $(MINUTES) $(if $(SEED),--seed $(SEED))

hunt: build ## does the same with three clusters of two syncers each
	@$(BINARY) chaos --minutes $(MINUTES) --datacenters a,b,c --syncers 2 $(if $(SEED),--seed $(SEED))

drill: build ## disturbs failovers and rejoins for MINUTES, from SEED, and follows the remedies
	@$(BINARY) chaos --scenario drill --minutes $(MINUTES) --seed $(or $(SEED),1)

failover: build ## kills a node ROUNDS times and measures the write outage (target: 1.5 s)
	@$(BINARY) chaos --scenario failover --rounds $(ROUNDS) $(if $(SEED),--seed $(SEED))

drain: build ## stops a node gracefully ROUNDS times and measures the write outage (target: 50 ms)
	@$(BINARY) chaos --scenario drain --rounds $(ROUNDS) $(if $(SEED),--seed $(SEED))

steady: build ## runs MINUTES of mixed load at half the maximum, with compactions and restarts; reports p99.9
	@$(BINARY) chaos --scenario steady --minutes $(MINUTES) $(LARGE)

disk-full: build ## fills small disks to their reserve and to the last block (needs root)
	@$(BINARY) chaos --scenario disk-full $(if $(SEED),--seed $(SEED))

power-cut: build ## cuts the power of all nodes ROUNDS times; synced writes must survive (needs root)
	@$(BINARY) chaos --scenario power-cut --rounds $(ROUNDS) $(if $(SEED),--seed $(SEED))

flood: build ## floods a node that has little memory with huge values and clients that never read
	@$(BINARY) chaos --scenario flood $(if $(SEED),--seed $(SEED))

join: build ## adds a cluster to two that hold KEYS keys, under load, with five kills
	@$(BINARY) chaos --scenario join --keys $(or $(KEYS),5000000) $(LARGE)

outage: build ## partitions a cluster for CUT, within the backlog budget
	@$(BINARY) chaos --scenario outage --cut $(CUT) $(LARGE)

overrun: build ## partitions a cluster for at least CUT, beyond the backlog budget, and fences it
	@$(BINARY) chaos --scenario overrun --cut $(CUT) --fence-after 20 $(LARGE)

collect: build ## deletes or expires KEYS keys in three clusters, and checks that no row remains
	@$(BINARY) chaos --scenario collect --keys $(or $(KEYS),1000000) $(LARGE)

large: build ## builds, queries and deletes a set, hash, sorted set and list of KEYS elements each
	@$(BINARY) chaos --scenario large --keys $(or $(KEYS),5000000) $(LARGE)

simulate: build ## runs SEEDS histories in the deterministic simulator
	@$(BINARY) simulate --seeds $(SEEDS) --first $(or $(SEED),1)
	@$(BINARY) simulate --home --seeds $(SEEDS) --first $(or $(SEED),1)
	@$(BINARY) simulate --auto --seeds $(SEEDS) --first $(or $(SEED),1)

calibrate: build ## injects one bug at a time, and counts the histories needed to find it
	@$(BINARY) simulate --calibrate --seeds $(SEEDS)
	@$(BINARY) simulate --auto --calibrate --seeds $(SEEDS)

fuzz: build ## feeds corrupted input to every decoder for FUZZ_SECONDS, from SEED
	@$(BINARY) fuzz --seconds $(FUZZ_SECONDS) $(if $(SEED),--seed $(SEED))

redis-py-suite: build ## runs redis-py's own tests against a node (pip; SUITE_ARGS="-k NAME")
	@./.ci/setup-redis-py-suite
	@FLOTILLA_BIN=$(BINARY) python3 deploy/tests/clients/redis_py_suite/run.py $(SUITE_ARGS)

instructions: build ## counts a node's instructions per SET and GET, by thread (valgrind)
	@command -v callgrind_control >/dev/null || .ci/setup valgrind
	@.ci/instructions $(BINARY)

profile: rocksdb-source sources ## records the PGO profile; commit .ci/rustc-*.profdata.gz
	@.ci/profile measure '$(CARGO_TARGET_DIR)'

fmt: ## formats the code
	cargo fmt --all

lint: setup-test check ## checks formatting, and runs the linters, the type checkers and rustdoc
	cargo fmt --all --check
	shellcheck .ci/lint-scripts .ci/package .ci/quick .ci/released-binary .ci/setup-frameworks \
		.ci/setup-helm .ci/setup-redis8 .ci/setup-seaweedfs .ci/setup-valkey .ci/test-package
	shellcheck .ci/rocksdb .ci/test-demo .ci/test-install
	shellcheck .ci/lint-deploy .ci/setup-ansible .ci/setup-sshd deploy/tests/playbooks/boot.sh
	.ci/lint-scripts
	.ci/lint-deploy
	RUSTDOCFLAGS="-D warnings" cargo doc $(CHECKED) --workspace --no-deps
