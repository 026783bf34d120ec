# One door to everything. `make verify` writes nothing but target/; `make fix` may change the sources.

SHELL := bash
# The commits of the released versions: 0.1.0 and 0.1.1.
RELEASED ?= 5fdf7b6 5570fb80
# .ci/run sets it to `time`.
TIMED ?=

# How long `make fuzz` stays with each target.
SECONDS ?= 60

.PHONY: verify etcd-messages etcd-clients etcd-clients-install etcd-clients-try thorough package platforms deploy-files semver upgrade upgrade-build upgrade-run sim sim-build sim-long takeover network network-worst power bugs crash fix audit fuzz

# Selected together, they share one build of their dependencies.
OTHER_CRATES = -p quorate-bench -p quorate-cli -p quorate-etcd -p quorate-example-balance -p quorate-example-service \
	-p quorate-network-faults

# Clippy checks all code once with all test features, and then the library as applications build it: as a member and as a
# remote client, without the features that tests enable in dependencies.
verify:
	$(TIMED) cargo fmt --all --check
	$(TIMED) cargo clippy --locked --workspace --features quorate/sim,quorate/fuzz --all-targets -- -D warnings
	$(TIMED) cargo clippy --locked --lib -- -D warnings
	$(TIMED) cargo clippy --locked --lib --no-default-features -- -D warnings
	$(TIMED) cargo test --locked
	$(TIMED) cargo test --locked --no-default-features --lib
	$(TIMED) cargo test --locked $(OTHER_CRATES)
	for example in quickstart leader_election distributed_lock config_reload remote_client service_discovery \
			transactions typed_map; do \
		cargo run --locked --quiet --example $$example > target/$$example.log || exit 1; \
	done
	cargo run --locked --quiet --example takeover -- 1 > target/takeover.log
	cargo build --locked --quiet $(OTHER_CRATES) --bins --tests
	$(or $(CARGO_TARGET_DIR),target)/debug/quorate-example-balance > target/balance.log
	$(TIMED) env RUSTDOCFLAGS='-D warnings' cargo doc --locked --no-deps
	$(TIMED) env RUSTDOCFLAGS='-D warnings' cargo doc --locked --no-deps --document-private-items

# The same tests, where the expensive ones try more cases.
thorough:
	THOROUGH=1 cargo test --locked

# Installs the crate in a small service, from a package and from a git address, and runs the service.
package:
	.ci/package

# Compiles with the oldest supported Rust, and for Windows and macOS. It needs rustup or micromamba.
platforms:
	.ci/platforms

# Validates the manifests, the compose file and the alert rules of examples/kubernetes.
deploy-files:
	.ci/deploy-files

# Generates the messages of etcd's protocol from etcd/proto.
etcd-messages:
	cargo run --locked --quiet --manifest-path etcd/generate/Cargo.toml --target-dir target/outside/build

# Tries clients of etcd for Python, Node and Rust against a group of three.
etcd-clients: etcd-clients-install
	$(MAKE) etcd-clients-try

etcd-clients-install:
	etcd/clients/run install

etcd-clients-try:
	cargo build --locked --quiet $(OTHER_CRATES) --bins --tests
	etcd/clients/run try $(abspath $(or $(CARGO_TARGET_DIR),target))/debug/quorate-etcd

# Programs that were written against a released version have to compile with this one, whatever its number says. The
# features that are not named here are exempt from all promises.
semver:
	@cargo semver-checks --version || { echo 'install it with `cargo install cargo-semver-checks --locked`'; exit 1; }
	cargo semver-checks -p quorate --baseline-rev 5fdf7b6 --release-type minor --default-features --features tls,discover
	cargo semver-checks -p quorate --baseline-rev 5570fb80 --release-type minor --default-features --features tls,discover,metrics

# Whole groups in one thread, under faults: SEEDS of them, or again the one that is SEED, saying what happens.
# tests/sim/scenario.rs has the values of SCENARIO.
SEEDS ?= 200
FROM ?= 0
sim:
	$(if $(SEED),TRACE=1 SEED=$(SEED),SEEDS=$(SEEDS) FROM=$(FROM)) \
		cargo test --locked --profile sim --features sim --test sim -- --nocapture $(if $(SEED)$(SCENARIO),seeds)

sim-build:
	cargo test --locked --profile sim --features sim --test sim --no-run

# The seeds that are due before a release. They run without openraft's check of its own state at each access, which takes an
# eighth of the time.
LONG = cargo test --locked --profile sim --config profile.sim.incremental=false \
	--config profile.sim.package.validit.debug-assertions=false --features sim --test sim -- --nocapture --exact seeds
sim-long:
	SEEDS=1000 $(LONG)
	SEEDS=10000 SCENARIO=takeover $(LONG)
	SEEDS=2000 SCENARIO=exits $(LONG)
	SEEDS=5000 SCENARIO=versions $(LONG)

# Real processes under the faults of a real network, with sessions of TTL seconds. It needs root, iproute2 and nftables.
# `tests/network/run --help` explains the values of FAULTS, and the further OPTIONS.
TTL ?= 5
FAULTS ?= all
JOBS ?= 8
NETWORK = tests/network/run $(or $(CARGO_TARGET_DIR),target)/release/quorate-network-faults --jobs $(JOBS) $(OPTIONS)
network:
	cargo build --locked --release -p quorate-network-faults
	$(NETWORK) --ttl $(TTL) $(FAULTS)

# The three scenarios in which a network imitates the end of a process best. The program is the one of `make verify`.
network-worst:
	cargo build --locked --quiet $(OTHER_CRATES) --bins --tests
	$(subst /release/,/debug/,$(NETWORK)) --ttl $(TTL) --rounds 2 --roles l,hl proxy:1@mesh c-proxy:7@mesh c-reset-in:7

# How soon another process leads, and how soon the group accepts writes again after the end of its leader.
ROUNDS ?= 20
takeover:
	cargo build --locked --release -p quorate-network-faults
	for role in hf hl; do \
		$(NETWORK) --ttl 1 --rounds $(ROUNDS) --roles $$role kill:3 kill:3@mesh pod:3 stop:3 drop:3 || exit 1; \
		$(NETWORK) --ttl 5 --rounds $(ROUNDS) --roles $$role shutdown return panic kill:0 || exit 1; \
		$(NETWORK) --ttl 5 --rounds $(ROUNDS) --roles $$role --detect-exits kill:2 || exit 1; \
	done
	$(NETWORK) --ttl 1 --rounds $(ROUNDS) c-kill:3 c-kill:3@mesh c-pod:3 c-stop:3 c-drop:3
	$(NETWORK) --ttl 5 --rounds $(ROUNDS) c-return c-panic
	$(NETWORK) --ttl 5 --rounds $(ROUNDS) --detect-exits c-kill:2
	cargo run --locked --release -p quorate-bench -- \
		compare --quick --workloads failover --peers none --heartbeat-ms 200 --rounds $(ROUNDS)

# The power goes on all members of a group at once, at so many moments of so many recordings of real members.
IMAGES ?= 5000
power:
	IMAGES=$(IMAGES) \
		cargo test --locked --profile sim --features sim --test sim -- --nocapture --exact power

# Real processes that are killed and stopped under load, so often, then for so many seconds under clients from outside, and
# at every named point of the code.
KILLS ?= 300
PAUSES ?= 50
OUTSIDE ?= 600
crash:
	KILLS=$(KILLS) PAUSES=$(PAUSES) OUTSIDE=$(OUTSIDE) \
		cargo test --locked --features sim --test it crash -- --nocapture --test-threads 1

fix:
	cargo fmt --all
	cargo clippy --fix --allow-dirty --allow-staged --all-targets

# Needs cargo-deny. `cargo deny check advisories` is apart, because it needs a database from the network.
audit:
	cargo deny check bans licenses sources

# Puts known bugs back, one at a time, and has them found within so many seeds.
BUG_SEEDS ?= 400
bugs:
	BUG_SEEDS=$(BUG_SEEDS) $(if $(BUG),BUG=$(BUG)) \
		cargo test --locked --profile sim --features sim --test sim -- --nocapture bugs_are_found

# Needs a nightly compiler and cargo-fuzz; see fuzz/README.md. Goes on after a finding, and fails in the end.
fuzz:
	cd fuzz && cargo +nightly fuzz build
	cd fuzz && failed=; for target in $$(cargo +nightly fuzz list); do \
		mkdir -p corpus/$$target; \
		cargo +nightly fuzz run $$target corpus/$$target ../tests/corpus/$$target -- \
			-max_total_time=$(SECONDS) -timeout=30 -print_final_stats=1 || failed="$$failed $$target"; \
	done; test -z "$$failed" || { echo "findings in:$$failed"; exit 1; }

# Members of each released version are upgraded to this one, one by one under writes, and back. The same program is built
# against each version, with that version's lock file. In each version its manifest finds the library three folders above.
MEMBER = target/released/member
UPGRADE_TEST = cargo test --manifest-path $(MEMBER)/Cargo.toml --features levels --target-dir target/outside/build
upgrade: upgrade-build
	$(MAKE) upgrade-run

upgrade-build:
	set -e; for version in $(RELEASED); do \
		git cat-file -e $$version^{commit} 2> /dev/null || \
			{ echo "The released version $$version is not in this clone. Get it with: git fetch --unshallow"; exit 1; }; \
		old=target/released/$$version; \
		mkdir -p $$old/target/released; \
		git archive $$version | tar -x -C $$old; \
		rm -rf $$old/$(MEMBER); \
		cp -r tests/released/member $$old/target/released; \
		cp $$old/Cargo.lock $$old/$(MEMBER); \
		cargo build --manifest-path $$old/$(MEMBER)/Cargo.toml --target-dir target/outside/build; \
		cp target/outside/build/debug/released-member target/released/member-$$version; \
	done
	rm -rf $(MEMBER)
	cp -r tests/released/member target/released
	cp Cargo.lock $(MEMBER)
	$(UPGRADE_TEST) --no-run

upgrade-run:
	set -e; for version in $(RELEASED); do \
		echo "from $$version:"; \
		OLD_MEMBER=$(CURDIR)/target/released/member-$$version \
			$(UPGRADE_TEST) -- --nocapture --test-threads 1; \
	done
