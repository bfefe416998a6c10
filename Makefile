# Everything a newcomer needs, by name. `make` alone lists it.

TARGET := $(or $(CARGO_TARGET_DIR),target)
BIN := $(TARGET)/release
SEEDS ?= 200
MINUTES ?= 10
SIMULATION := cargo test --locked --profile simulation --features mutants --test simulation --test nookeeper --

.DEFAULT_GOAL := help
.PHONY: help build install cluster run1 run2 run3 test check lint verify fix sim chaos redis-check fuzz bench bench-doors bench-join bench-locked bench-overload bench-peers bench-plan debian clean-data

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## build the programs, optimised
	cargo build --release --locked

install: ## install the programs with cargo
	cargo install --locked --path .

debian: build ## make a Debian package with programs, unit, completions and manual pages
	config/debian.sh $(BIN) $(TARGET)/debian

cluster: build ## run three nodes in the foreground; Ctrl-C stops them
	@config/cluster.sh $(BIN)/kv-server

run1: build ## run node 1 alone
	@$(BIN)/kv-server --config config/node1.toml

run2: build ## run node 2 alone
	@$(BIN)/kv-server --config config/node2.toml

run3: build ## run node 3 alone
	@$(BIN)/kv-server --config config/node3.toml

test: ## run all tests
	tests/run.sh

check: lint ## what to run again and again: format, lints, the library's own tests
	cargo test --locked --all-features --lib

lint:
	cargo fmt --check
	cargo clippy --locked --all-targets --all-features -- -D warnings

# All features is what is developed: they add to what is shipped, and change none of it. Without them nothing may be left over, and the
# client must stand without a node.
verify: lint ## check format, lints, docs and tests; changes nothing
	cargo clippy --locked --lib --bins --test scripts -- -D warnings
	cargo clippy --locked --no-default-features --features client --lib -- -D warnings
	tests/example.sh
	RUSTDOCFLAGS="-D warnings --cfg tokio_unstable" cargo doc --locked --no-deps --all-features
	RUSTDOCFLAGS="-D warnings --cfg tokio_unstable" cargo doc --locked --no-deps --lib --no-default-features --features client
	$(MAKE) test

fix: ## format, and apply what the lints suggest
	cargo fmt
	cargo clippy --fix --allow-dirty --allow-staged --all-targets --all-features
	cargo fmt

sim: ## search SEEDS simulated histories for a broken promise, then for planted faults
	KV_SIM_SEEDS=$(SEEDS) $(SIMULATION) --nocapture seeds_pass without_the_mutant caught_on_its_seed shrink
	$(SIMULATION) --nocapture --ignored every_mutant_is_found

chaos: build ## strike five real nodes for MINUTES and check the promises, then one at a time, and see how long callers wait; SEED=N brings the same faults again
	KV_BIN=$(abspath $(BIN)) KV_CHAOS_MINUTES=$(MINUTES) $(if $(SEED),KV_CHAOS_SEED=$(SEED)) cargo test --locked --all-features --test chaos -- --nocapture --test-threads 1 promises_hold callers_find_another_node

redis-check: build ## check 10,000 concurrent histories for linearizability and compare 1,000,000 replies with redis-server
	KV_BIN=$(abspath $(BIN)) KV_REQUIRE_REDIS=1 KV_HISTORIES=10000 KV_COMMANDS=1000000 $(if $(SEED),KV_SEED=$(SEED)) \
		cargo test --locked --all-features --test redis -- --nocapture --test-threads 1 histories:: differential::

fuzz: ## throw bytes at all that reads a stranger's, for MINUTES; needs cargo-fuzz
	tests/fuzz/run.sh $(MINUTES) $(abspath $(TARGET))/fuzz

bench: build ## measure a fresh local cluster on this disk; takes a minute
	@$(BIN)/kv-bench cluster --dir $(TARGET)

bench-doors: build ## measure what an operation costs the nodes by native frames, Redis's protocol and HTTP; takes a minute and a half
	@$(BIN)/kv-bench doors --dir $(TARGET)

bench-join: build ## measure what a joining node costs applications, and how fast it gets its share; takes three minutes
	@$(BIN)/kv-bench join --dir $(TARGET)

bench-locked: build ## measure what TLS and users cost, and what users notice of strangers; takes three minutes
	@$(BIN)/kv-bench doors --tls --dir $(TARGET)
	@$(BIN)/kv-bench strangers --dir $(TARGET)

bench-overload: build ## offer three nodes twice what they can carry: how much is answered and how fast, memory, recovery; takes a minute
	@$(BIN)/kv-bench overload --dir $(TARGET)

bench-peers: build ## do the same work with Redis and etcd, if they are installed; takes two minutes
	@$(BIN)/kv-bench peers --dir $(TARGET)

bench-plan: build ## work out who owns what among 1,000 nodes, and after changes
	@$(BIN)/kv-bench plan

clean-data: ## delete the local cluster's data
	rm -rf data
