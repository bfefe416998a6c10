# `make` without a target lists the targets.

TARGET := $(or $(CARGO_TARGET_DIR),target)
BIN := $(TARGET)/release
SERVER_BIN := $(if $(QUICK),$(TARGET)/debug,$(BIN))
SEEDS ?= 200
MINUTES ?= 10
COMMANDS ?= 1000000
HISTORIES ?= 10000
DAMAGE_CASES ?= 1000
QUEUE_JOBS ?= 10000
TEST_BUILD := --locked --workspace --all-features
# The build of `make test ALL=1`, which all long tests share.
LONG_TEST := RUSTC_WORKSPACE_WRAPPER="$${KV_TEST_WRAPPER:-$(CURDIR)/tests/optimize.sh}" \
	cargo test $(TEST_BUILD) --config tests/optimize.toml
TEST_RELEASE := KV_BIN=$(abspath $(BIN)) $(LONG_TEST) --test end_to_end -- --nocapture --test-threads 1
CHAOS_TESTS := chaos::promises_hold chaos::callers_find_another_node chaos::both_sides chaos::one_impaired
RUSTDOC := RUSTDOCFLAGS="-D warnings --cfg tokio_unstable" cargo doc --locked --no-deps

.DEFAULT_GOAL := help
.PHONY: test-large-set dist test-dist manifests
.PHONY: help build build-all server install debian cluster run1 run2 run3 test test-clients test-console check lint lint-all \
	compat release-check verify fix sim explore chaos redis-check fuzz bench bench-protocols bench-tls \
	bench-join bench-overload bench-peers bench-size bench-regions bench-instructions bench-plan bench-backup \
	bench-latency bench-single clean-data

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## build kv-server and kv-cli in release mode
	cargo build --release --locked

build-all: ## build kv-bench too
	cargo build --release --locked --package kv --package kv-bench

# `--examples` enables the features that test dependencies ask for, so that `make test` can use the same libraries.
server: ## like `make build`, or with QUICK=1 unoptimized
	cargo build $(if $(QUICK),$(TEST_BUILD) --examples,--release --locked) --bin kv-server --bin kv-cli

install: ## install the programs with cargo
	cargo install --locked --path .

debian: build-all ## build a Debian package with the programs, systemd units, completions and manual pages
	config/debian.sh $(BIN) $(TARGET)/debian

dist: build-all ## write an archive of the programs, the Debian package and their checksums to target/dist
	config/dist.sh $(BIN) $(TARGET)/dist

manifests: ## render the Helm chart's defaults to config/kubernetes.yaml; needs helm
	text=$$(helm template kv config/chart) && printf '%s\n' \
		'# `make manifests` renders this from config/chart. See docs/operations/containers.md.' "$$text" \
		>config/kubernetes.yaml

cluster: server ## run three nodes in the foreground until Ctrl-C; QUICK=1 builds faster, without optimization
ifdef QUICK
	@echo "This build is not optimized. Use plain 'make cluster' for measurements."
endif
	@echo "To use kv-cli, run this in another terminal:"
	@echo '    export PATH="$(abspath $(SERVER_BIN)):$$PATH"'
	@config/cluster.sh $(SERVER_BIN)/kv-server

run1: server ## run only node 1
	@$(SERVER_BIN)/kv-server --config config/node1.toml

run2: server ## run only node 2
	@$(SERVER_BIN)/kv-server --config config/node2.toml

run3: server ## run only node 3
	@$(SERVER_BIN)/kv-server --config config/node3.toml

test: ## run the quick tests, or with ALL=1 also the slow ones, and name those that were skipped
	tests/run.sh $(if $(ALL),all)

test-clients: ## install the Python and Node.js client libraries that some tests need
	tests/clients/install.sh $(TARGET)/tmp/clients

test-large-set:
	$(LONG_TEST) --lib -- --ignored a_million_removed_members

test-console: server ## lint and type-check the web console, and test it in Chromium; needs npm
	tests/console/run.sh $(SERVER_BIN)

test-dist: dist ## serve a write from the archive, the package and `cargo install`; needs root and debootstrap
	tests/dist.sh $(TARGET)/dist

compat: ## build the previous release from git history, and test its data and an upgrade from it
	tests/compat.sh $(if $(ALL),all)

check: lint ## check formatting and lints, and run the unit tests
	cargo test $(TEST_BUILD) --lib

lint:
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets --all-features -- -D warnings

# The programs must build without dead code and without the features that test dependencies enable, and the client
# without the server.
lint-all: lint
	cargo clippy --locked --lib --bins -- -D warnings
	cargo clippy --locked --no-default-features --features client --lib -- -D warnings
	tests/example.sh
	tests/fuzz/run.sh check $(abspath $(TARGET))/fuzz
	$(RUSTDOC) --workspace --all-features
	$(RUSTDOC) --no-default-features --features client

verify: lint-all ## check formatting, lints and rustdoc, and run `make test ALL=1`; changes no file
	$(MAKE) test ALL=1

# The sizes for a budget of two hours on two cores.
release-check: SEEDS = 2
release-check: MINUTES = 1
release-check: COMMANDS = 10000
release-check: HISTORIES = 100
release-check: DAMAGE_CASES = 20
release-check: QUEUE_JOBS = 2000
release-check: ## run every check on this commit, or only STEPS, and print a table; it resumes an earlier run
	SEEDS=$(SEEDS) MINUTES=$(MINUTES) COMMANDS=$(COMMANDS) HISTORIES=$(HISTORIES) DAMAGE_CASES=$(DAMAGE_CASES) \
		QUEUE_JOBS=$(QUEUE_JOBS) tests/release-check.sh $(STEPS)

fix: ## format the code and apply clippy's suggestions
	cargo fmt --all
	cargo clippy --fix --allow-dirty --allow-staged --workspace --all-targets --all-features
	cargo fmt --all

sim: ## check the invariants on SEEDS simulation seeds, and that they catch each injected bug
	KV_SIM_SEEDS=$(SEEDS) tests/simulate.sh

explore: ## simulate random configurations, workloads and faults for MINUTES on JOBS cores; SEED=N repeats a run
	KV_SIM_MINUTES=$(MINUTES) $(if $(JOBS),KV_SIM_JOBS=$(JOBS)) $(if $(SEED),KV_SIM_SEED=$(SEED)) \
		$(LONG_TEST) --test simulation -- --exact --ignored --nocapture \
		explore::$(if $(SEED),one_seed,search::fresh_seeds_pass)

chaos: build ## inject faults into five real nodes for MINUTES; HOSTS=1 and TRANSACTIONAL=1 are variants
	KV_CHAOS_MINUTES=$(MINUTES) $(if $(SEED),KV_CHAOS_SEED=$(SEED)) $(if $(TRANSACTIONAL),KV_CHAOS_TRANSACTIONAL=1) \
		$(TEST_RELEASE) $(if $(HOSTS),--ignored chaos::a_majority_of_hosts,$(CHAOS_TESTS))

redis-check: server test-clients ## check HISTORIES per workload, COMMANDS per comparison, and QUEUE_JOBS
	@test -x "$(KV_NEWER_REDIS)" || { echo "set KV_NEWER_REDIS to the path of redis-server 7.4" >&2; exit 1; }
	KV_REQUIRE_REDIS=1 KV_HISTORIES=$(HISTORIES) KV_COMMANDS=$(COMMANDS) KV_ELEMENTS=250000 \
		KV_COMPARED_ELEMENTS=200000 KV_JOBS=$(QUEUE_JOBS) KV_CACHE_MIB=128 KV_STREAM_ENTRIES=1000000 \
		KV_DAMAGE_CASES=$(DAMAGE_CASES) $(if $(SEED),KV_SEED=$(SEED)) \
		$(TEST_RELEASE) histories:: differential:: large:: only_the_pages \
		job_queues:: a_wiped_replica_catches_up the_cost_of_an_entry damaged_files::

fuzz: ## fuzz the parsers of untrusted input for MINUTES; needs cargo-fuzz
	tests/fuzz/run.sh $(MINUTES) $(abspath $(TARGET))/fuzz

bench: build-all ## measure throughput and latency of a new local cluster (1 minute)
	@$(BIN)/kv-bench cluster --dir $(TARGET)

bench-protocols: build-all ## measure CPU per operation over the native, Redis and HTTP protocols (2 minutes)
	@$(BIN)/kv-bench protocols --dir $(TARGET)

bench-tls: build-all ## measure the cost of TLS and authentication, and latency under failed logins (3 minutes)
	@$(BIN)/kv-bench protocols --tls --dir $(TARGET)
	@$(BIN)/kv-bench unauthenticated --dir $(TARGET)

bench-join: build-all ## measure request latency and transfer speed while a node joins (3 minutes)
	@$(BIN)/kv-bench join --dir $(TARGET)

bench-overload: build-all ## measure throughput, latency, memory and recovery at twice the sustainable load (1 minute)
	@$(BIN)/kv-bench overload --dir $(TARGET)

bench-single: build-all ## run redis-benchmark on one node, and on Redis and Kvrocks if they are installed (15 minutes)
	@$(BIN)/kv-bench single --dir $(TARGET)

bench-peers: build-all ## run the same workload on Redis, Kvrocks and etcd, if they are installed (7 minutes)
	@$(BIN)/kv-bench peers --dir $(TARGET)

bench-latency: build-all ## measure the latency and the cost of one request at a time (2 minutes)
	@$(BIN)/kv-bench cost --dir $(TARGET)
	@$(BIN)/kv-bench latency --dir $(TARGET)

bench-size: build-all ## measure 3,000,000 keys in both kinds of bucket, and in Kvrocks if it is installed (15 minutes)
	@$(BIN)/kv-bench size --dir $(TARGET)

bench-regions: build-all ## measure local quorums in three zones, and recovery from a partition (9 minutes)
	@$(BIN)/kv-bench regions --dir $(TARGET)

bench-backup: build-all ## measure backups, restores, and the export and import of RDB files (2 minutes)
	@$(BIN)/kv-bench backup --dir $(TARGET)

bench-instructions: build-all ## count the instructions per request; needs valgrind (2 minutes)
	@$(BIN)/kv-bench instructions

bench-plan: build-all ## measure replica placement for 1,000 nodes
	@$(BIN)/kv-bench plan

clean-data: ## delete the local cluster's data
	rm -rf data
