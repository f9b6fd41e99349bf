# Ottla. `make run` and `make test` are all a fresh Debian machine needs; see README.md.

SHELL := /bin/bash
# One target directory for every checkout on this machine.
export CARGO_TARGET_DIR ?= $(HOME)/.cache/ottla/target
export OTTLA_TEST_CACHE ?= $(HOME)/.cache/ottla
export PATH := $(HOME)/.cargo/bin:$(PATH)
CARGO_FLAGS := --release --workspace
# Tests have overflow checks and debug assertions. The binary that end-to-end tests start is the release build.
CHECKED_FLAGS := $(CARGO_FLAGS) --config .cargo/checked.toml
TEST_FLAGS := $(CHECKED_FLAGS)
# The simulations run several times faster with these, which repays the compile time when there are many seeds.
SIM_FLAGS := $(foreach crate,controller coordinator log node proto raft server simulation tier wire,\
	--config profile.release.package.ottla-$(crate).opt-level=2)
OTTLA := $(CARGO_TARGET_DIR)/release/ottla
DIST := $(CARGO_TARGET_DIR)/dist/ottla
DIST_AARCH64 := $(CARGO_TARGET_DIR)/aarch64-unknown-linux-gnu/dist/ottla

# `make test` uses small repetition counts and fixed seeds, and leaves out the slow scenarios (.config/nextest.toml).
# With OTTLA_TEST_FULL=1, which `make test-full` sets, all scenarios run, with the counts that the tests default to.
ifeq ($(OTTLA_TEST_FULL),1)
NEXTEST_PROFILE ?= full
TEST_FLAGS += $(SIM_FLAGS)
KILLS ?= 100
unit test-crate: export OTTLA_CONNECT_HISTORIES ?= 3
unit test-crate: export OTTLA_HISTORY_SEEDS ?= 1000
unit test-crate: export OTTLA_OWNER_SEEDS ?= 200
unit test-crate: export OTTLA_PATTERNS ?= 15000
unit test-crate: export OTTLA_SQL_CLUSTER_SEEDS ?= 20
unit test-crate: export OTTLA_SQL_FAILOVER_SEEDS ?= 40
unit test-crate: export OTTLA_SQL_MODEL_SEEDS ?= 2000
unit test-crate: export OTTLA_SQL_SEEDS ?= 2000
unit test-crate: export OTTLA_SQL_UNION_SEEDS ?= 1000
else
NEXTEST_PROFILE ?= default
KILLS ?= 10
unit test-crate: export OTTLA_CHAOS_ROUNDS ?= 1
unit test-crate: export OTTLA_COMPACTION_KILLS ?= 4
unit test-crate: export OTTLA_CONNECT_KILLS ?= 3
unit test-crate: export OTTLA_DAMAGES ?= 8
unit test-crate: export OTTLA_DATABASE_KILLS ?= 3
unit test-crate: export OTTLA_LEADER_KILLS ?= 2
unit test-crate: export OTTLA_LIFE_STEPS ?= 60
unit test-crate: export OTTLA_MEMORY_SECONDS ?= 15
unit test-crate: export OTTLA_POWER_LOSSES ?= 5
unit test-crate: export OTTLA_SEED ?= 7
unit test-crate: export OTTLA_SIM_SEEDS ?= 2
unit test-crate: export OTTLA_SQL_KILLS ?= 2
unit test-crate: export PROPTEST_CASES ?= 32
endif
unit test-crate: export PROPTEST_RNG_SEED ?= 1
# Arguments of nextest for `make unit`, such as a part of a test's name.
TESTS ?=
# Repetition counts of `make soak`.
SOAK_KILLS ?= 5000
SOAK_LIFE_STEPS ?= 20000
SOAK_COMPACTION_KILLS ?= 300
SOAK_MEMORY_SECONDS ?= 3600
SOAK_CONNECT_KILLS ?= 100
SOAK_POWER_LOSSES ?= 500
SOAK_DAMAGES ?= 2000
# Rounds of `make chaos`, one to two minutes each on two cores.
ROUNDS ?= 30
# Seeds of `make sim`, the first seed, and a single seed to run.
SEEDS ?= 1000
FIRST ?= 0
SEED ?=
# The example of `make example`.
NAME ?= audit
# Seconds per target of `make fuzz`.
FUZZ_SECONDS ?= 600
# Options of `ottla-loadtest compare` for `make bench`: the published table, which takes up to an hour on two cores.
BENCH ?= --summary --kafka-fsync
TOOLS := $(OTTLA_TEST_CACHE)/tools
RELEASES := $(CARGO_TARGET_DIR)/releases
DEB := $(CARGO_TARGET_DIR)/debian/ottla.deb
E2E := OTTLA_BIN=$(OTTLA) cargo test $(TEST_FLAGS) --test e2e -- --nocapture
NEXTEST = nextest=$$(set -o pipefail; python3 tests/servers.py nextest | tail -n 1) && skips=$$(tests/skips) && \
	OTTLA_BIN=$(OTTLA) OTTLA_KILLS=$(KILLS) \
	"$$nextest/bin/cargo-nextest" nextest run $(TEST_FLAGS) --tests --profile $(NEXTEST_PROFILE) \
	--config 'target."cfg(unix)".runner="$(CURDIR)/tests/timed"'
# The fuzzer has its own lock file, which goes stale when the version or dependencies of a fuzzed crate change.
LOCK_FUZZ := cargo update --quiet --workspace --manifest-path tests/fuzz/Cargo.toml
# $(call measure,TARGET) runs ignored tests with full optimisation.
measure = OTTLA_BIN=$(OTTLA) cargo test $(CARGO_FLAGS) $(1) -- --nocapture --ignored --test-threads=1

.PHONY: run cluster test test-full release-preflight release release-check released-builds test-deploy test-kubernetes test-cluster test-console test-crate test-api test-install test-aarch64 unit clients deploy dist dist-aarch64 deb verify fix build build-broker setup setup-tests fuzz fuzz-short soak chaos sim bench figures bench-connect bench-sql bench-console bench-health bench-link bench-tiering bench-balance example

run: build-broker ## builds, starts a broker with the fraud demo, and keeps running
	@deploy/demo $(OTTLA)

cluster: build-broker ## starts three replicated brokers on this machine
	@deploy/cluster $(OTTLA)

build: setup ## the broker and the load harness
	@.ci/estimate $(OTTLA)
	cargo build $(CARGO_FLAGS) --bins

build-broker: setup
	@.ci/estimate $(OTTLA)
	cargo build $(CARGO_FLAGS) --bin ottla

setup: ## installs the build's Debian packages and a Rust compiler
	@.ci/setup

setup-tests: ## also installs the tests' dependencies
	@.ci/setup --tests

test: ## every kind of test, with small counts: what CI runs
	@tests/times.py setup-tests build verify unit clients,test-cluster+test-console deploy

test-full: released-builds ## every scenario except those of test-deploy, with full counts, and a short run of the fuzzer
	$(MAKE) OTTLA_TEST_FULL=1 test test-api fuzz-short

release-check: ## test-full, test-deploy, test-install and release, without what has passed on this commit; some parts: PARTS="upgrades deploy"
	@tests/release-check $(PARTS)

released-builds: build ## the binaries that the rolling upgrades start from
	tests/fixtures/build-release ca1dd58
	tests/fixtures/build-release 6d19166e
	tests/fixtures/build-release 5ebf9211

unit: setup-tests build ## the Rust tests; some of them: make unit TESTS=protocol::fetch
	$(NEXTEST) $(TESTS) -- $$skips

test-crate: setup-tests ## the tests of one crate, without the release build: make test-crate CRATE=ottla-server TESTS=produce
	$(NEXTEST) -E 'package(=$(or $(CRATE),$(error set CRATE, such as CRATE=ottla-server)))' $(TESTS) -- $$skips

test-api: setup-tests ## the public Rust items of the last release still exist, with the same signatures; WRITE=1 updates their list
	tests/api/check $(if $(WRITE),--write) $(if $(filter 1,$(OTTLA_TEST_FULL)),6d19166e) 5ebf9211

clients: setup-tests build ## Kafka clients against one broker; Java and librdkafka are in test-cluster
	OTTLA_BIN=$(OTTLA) tests/clients/run

test-cluster: setup-tests build ## clients against three brokers, every topic with three replicas; then over SASL_SSL
	OTTLA_BIN=$(OTTLA) tests/clients/run --cluster $(if $(filter 1,$(OTTLA_TEST_FULL)),,java librdkafka)
	OTTLA_BIN=$(OTTLA) tests/clients/run --secure $(if $(filter 1,$(OTTLA_TEST_FULL)),,security)
	$(if $(filter 1,$(OTTLA_TEST_FULL)),,PYTEST_ADDOPTS="-m secure" OTTLA_BIN=$(OTTLA) tests/clients/run --secure cli)

test-console: setup-tests build ## the web console in Chromium, against real brokers
	OTTLA_BIN=$(OTTLA) broker/console/ui/run test

deploy: setup-tests build ## the chart, dashboards, alerts, image, systemd unit and the manual's examples; no cluster needed
	OTTLA_BIN=$(OTTLA) tests/deploy/run -m "not full and not kubernetes"

test-deploy: deb ## the same, and Kubernetes, the image, the Debian package, backups, migration from Kafka, aarch64; needs root
	@.ci/setup --test-deploy
	OTTLA_TEST_FULL=1 OTTLA_BIN=$(DIST) OTTLA_DEB=$(DEB) tests/deploy/run
	$(MAKE) test-aarch64

test-aarch64: dist-aarch64 ## produces and consumes with the aarch64 build under QEMU
	OTTLA_BIN=$(DIST_AARCH64)-qemu tests/deploy/run -n 0 test_binary.py -k records

test-install: setup-tests ## cargo install --git of the last commit, then produces and consumes
	CARGO_TARGET_DIR=$(OTTLA_TEST_CACHE)/install/target \
		cargo install --locked --force --root $(OTTLA_TEST_CACHE)/install --git "file://$(CURDIR)" ottla-broker
	OTTLA_BIN=$(OTTLA_TEST_CACHE)/install/bin/ottla tests/deploy/run -n 0 test_binary.py

test-kubernetes: setup-tests build ## the chart under a real kubelet; needs root and cgroup v1, and otherwise lists what it skips
	OTTLA_TEST_FULL=1 OTTLA_BIN=$(OTTLA) tests/deploy/run -n 3 -rs -m kubernetes

dist: setup ## the binary that the image and the package ship, at $(DIST)
	cargo build --locked --profile dist -p ottla-broker

dist-aarch64: ## the same for aarch64, cross-compiled, at $(DIST_AARCH64)
	@.ci/setup --aarch64
	deploy/build-aarch64

$(TOOLS)/bin/cargo-deb:
	CARGO_TARGET_DIR=$(TOOLS)/target cargo install --locked --root $(TOOLS) cargo-deb@3.8.0

release-preflight:
	@deploy/release/build --preflight

release: setup-tests release-preflight dist dist-aarch64 $(TOOLS)/bin/cargo-deb ## tarballs, Debian packages, images, the chart, SBOMs, licences and checksums, in $(RELEASES)
	deploy/release/build $(RELEASES) --x86_64 $(DIST) --aarch64 $(DIST_AARCH64)

deb: dist $(TOOLS)/bin/cargo-deb ## a Debian package, at $(DEB)
	mkdir -p $(dir $(DEB))
	@# dpkg-shlibdeps reports no dependencies if it finds a library outside any package, such as the libgcc of a separately installed GCC.
	LD_LIBRARY_PATH=/lib/$$(dpkg-architecture -qDEB_HOST_MULTIARCH) \
		$(TOOLS)/bin/cargo-deb -p ottla-broker --profile dist --no-build --no-strip -o $(DEB)

verify: setup-tests ## checks formatting, lints and generated files; changes nothing
	cargo fmt --all --check
	$(LOCK_FUZZ) --locked
	cargo clippy $(CHECKED_FLAGS) --all-targets -- -D warnings
	@.ci/lint-python
	@.ci/lint-js
	@broker/console/ui/run check
	@.ci/generated --check

fix: setup-tests
	cargo fmt --all
	$(LOCK_FUZZ)
	cargo clippy $(CHECKED_FLAGS) --all-targets --fix --allow-dirty --allow-staged
	@.ci/lint-python --fix
	@.ci/lint-js --fix
	@broker/console/ui/run check --fix
	@.ci/generated

fuzz: FUZZ = $(FUZZ_SECONDS)
fuzz-short: FUZZ = 20
fuzz fuzz-short: setup-tests
	@command -v $(TOOLS)/bin/cargo-fuzz > /dev/null || \
		CARGO_TARGET_DIR=$(TOOLS)/target cargo install --locked --root $(TOOLS) cargo-fuzz@0.13.2
	for target in request batch schema payload link; do \
		RUSTC_BOOTSTRAP=1 CARGO_TARGET_DIR=$(OTTLA_TEST_CACHE)/fuzz-target PATH=$(TOOLS)/bin:$$PATH \
		cargo fuzz run --fuzz-dir tests/fuzz --sanitizer none $$target -- -max_total_time=$(FUZZ) || exit 1; \
	done

soak: setup-tests build ## long runs of the kill -9, power loss, corruption, topic lifecycle, compaction and memory tests: SOAK_KILLS=20000 make soak
	OTTLA_KILLS=$(SOAK_KILLS) $(E2E) kill9::
	OTTLA_POWER_LOSSES=$(SOAK_POWER_LOSSES) OTTLA_DAMAGES=$(SOAK_DAMAGES) $(E2E) --test-threads=1 faults:: doctor:: $$(tests/skips)
	OTTLA_CONNECT_KILLS=$(SOAK_CONNECT_KILLS) $(E2E) connect::once:: connect::search_once:: connect::replay::every_letter
	OTTLA_LIFE_STEPS=$(SOAK_LIFE_STEPS) $(E2E) life::
	OTTLA_COMPACTION_KILLS=$(SOAK_COMPACTION_KILLS) $(E2E) compaction::
	OTTLA_MEMORY_SECONDS=$(SOAK_MEMORY_SECONDS) $(E2E) memory::

chaos: setup-tests build ## three to seven brokers in separate network namespaces, with seeded random faults; needs root: make chaos ROUNDS=1000
	OTTLA_CHAOS_ROUNDS=$(ROUNDS) $(E2E) chaos::rounds

sim: setup-tests ## replication and whole brokers, simulated: make sim SEEDS=10000, or make sim SEED=72 for one history
	OTTLA_SIM_SEEDS=$(SEEDS) OTTLA_SIM_FIRST=$(FIRST) $(if $(SEED),OTTLA_SIM_SEED=$(SEED)) cargo test $(TEST_FLAGS) $(SIM_FLAGS) --test cluster --lib simulation:: -- --nocapture

bench-connect: setup-tests build ## CPU cost and delay of the S3 sink, and throughput of the OpenSearch and database sinks; see loadtest/results.md
	$(call measure,--test e2e) --skip write_fixtures connect::

bench-sql: setup-tests build-broker ## the SQL connector compared with Flink, and its latency, memory and restore time; one part: BENCH_SQL="--part latency"
	python=$$(set -o pipefail; python3 tests/servers.py python-clients | tail -n 1) && "$$python" -B loadtest/sql.py $(OTTLA) $(BENCH_SQL)

bench-tiering: setup-tests build ## tiered storage: cost to producers, reads of history, uploads of slow partitions, rebuilds
	$(call measure,--test e2e) tiering::bench::

bench-balance: setup-tests build ## growth from three brokers to nine, the pause of a split, idle Raft groups; simulated rebuilds of 10 TB brokers
	$(call measure,--test e2e) figures::balance::
	$(call measure,--lib) balance::simulation::

bench-console: setup-tests build ## page load times in a large cluster, and the memory of the console; needs 12 GB of disk
	OTTLA_BIN=$(OTTLA) broker/console/ui/run test --config bench

bench-health: setup-tests build-broker ## CPU of health checks and history with 10,000 partitions and 1,000 lagging groups
	OTTLA_BIN=$(OTTLA) tests/deploy/run -n 0 -s bench_health.py

bench-link: setup-tests build-broker ## a cluster link beside MirrorMaker 2, its lag, promotion and idle cost
	OTTLA_BIN=$(OTTLA) tests/deploy/run -n 0 -s bench_link.py

example: build-broker setup-tests ## runs a complete example with local servers: make example NAME=fraud, or model, logs, audit, cdc, flink, migrate
	deploy/examples/run $(NAME) $(OTTLA)

bench: setup-tests build ## the published comparison with Apache Kafka; make bench BENCH=--all takes hours, BENCH=--list shows the rows
	$(CARGO_TARGET_DIR)/release/ottla-loadtest compare --ottla-bin $(OTTLA) $(BENCH)

figures: setup-tests build ## p99 during compaction, startup after ten million commits, disk space, many producers, groups and topics, host failure
	$(call measure,--test e2e) figures:: chaos:: registry::load::
	$(call measure,--lib) figures_
	$(call measure,--test sql) cost::figures
