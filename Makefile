# The commands for work on quorate. `make` runs `make verify`, which writes only into target/.
# Each target has a line that begins with `##` above it, which `make help` prints.

SHELL := bash
# The commits of the released versions, the newest last: 0.1.0, 0.1.1, 0.1.2, 0.1.3 and 0.1.4.
RELEASED ?= 5fdf7b6 5570fb80 1a65871d 159d9de4 9b011ff7
# A prefix for the commands of `verify`. .ci/run sets it to `time`.
TIMED ?=

.PHONY: verify help thorough package platforms deploy-files etcd-messages etcd-messages-check \
	etcd-clients etcd-clients-install etcd-clients-try etcd-program etcd-kubernetes etcd-patroni \
	semver sim sim-auth sim-build sim-long network network-worst takeover replicas power crash fix audit bugs fuzz \
	cluster stalls shards size fleet test-groups upgrade upgrade-build upgrade-run newest-release \
	book commands picture release-check workflow oldest lints test run-examples quick overload \
	script-lints sim-short old-tests package-install first-program platforms-build oldest-build \
	network-build replicas-build alerts-build cluster-build

# All debug programs. Each command selects the whole workspace and its tests, so that all use the
# same features and share one build of the library.
DEBUG_PROGRAMS = cargo build --locked --quiet --workspace --bins --tests
DEBUG = $(abspath $(or $(CARGO_TARGET_DIR),target))/debug
# The optimized programs share one build too.
OPTIMIZED = --locked --release --workspace --exclude quorate --features kubernetes,program

## Check formatting, lints, all tests, the examples and the documentation (the default)
verify: lints test run-examples

# Clippy first checks all code with the features for tests. Tests also enable features of dependencies, so clippy then checks the
# library alone, as applications build it: with and without the feature `node`.
# `--all-targets` leaves out the simulation, because that target has `test = false`.
# One run of rustdoc is enough: with private items, it still refuses public links to them.
## First part of verify: formatting, clippy and the documentation
lints:
	$(TIMED) cargo fmt --all --check
	$(TIMED) cargo clippy --locked --workspace --features quorate/fuzz,kubernetes --all-targets -- -D warnings
	$(TIMED) cargo clippy --locked --workspace --features quorate/fuzz,kubernetes --test sim -- -D warnings
	$(TIMED) cargo clippy --locked --lib -- -D warnings
	$(TIMED) cargo clippy --locked --lib --no-default-features -- -D warnings
	$(TIMED) env RUSTDOCFLAGS='-D warnings' cargo doc --locked --no-deps --document-private-items

## Second part of verify: the tests of all crates
test:
	$(TIMED) cargo test --locked --workspace
	python3 -B tests/two_leaders_test.py

## Third part of verify: run the examples
run-examples:
	cargo test --locked --quiet --workspace --no-run
	for example in quickstart leader_election distributed_lock config_reload config_layers remote_client service_discovery \
			transactions typed_map replicas shards jobs semaphore migration; do \
		$(DEBUG)/examples/$$example > target/$$example.log || exit 1; \
	done
	tests/first-program $(DEBUG)/examples/first_program
	$(DEBUG)/examples/takeover 1 > target/takeover.log
	$(DEBUG_PROGRAMS)
	$(DEBUG)/quorate-example-balance > target/balance.log
	tests/remote/run $(DEBUG)/quorate

BASE ?= HEAD
# The top-level modules of the library that differ from BASE, as filters for its unit tests.
CHANGED = $(shell git diff --name-only $(BASE) -- 'src/*.rs' | sed -E 's,^src/([a-z_]+).*,\1::,' | sort -u)
## Check formatting and the repository's rules, and run the unit tests of the modules that differ from BASE, or else of all
quick:
	cargo fmt --all --check
	cargo test --locked --workspace --lib --test tidy --no-run
	cargo test --locked --workspace --quiet --test tidy
	cargo test --locked --workspace --quiet --lib -- $(CHANGED)

## List the targets
help:
	@awk '/^## / { text = substr($$0, 4) } /^[a-z-]+:/ { sub(/:.*/, ""); printf "%-21s %s\n", $$0, text; text = "" }' Makefile

## Run all that a release needs and CI leaves out, or only STEPS; goes on where it has stopped
release-check:
	@.ci/release-check $(STEPS)

print-%:
	@echo $($*)

## Build the manual into target/book, and check its links (needs mdBook)
book:
	.ci/book

## Write docs/commands.md from the help of the command line
commands:
	WRITE_PAGE=1 cargo test --locked --workspace --bin quorate the_reference

## Draw docs/takeover.svg from a run of the tutorial's service
picture:
	$(DEBUG_PROGRAMS)
	python3 -B examples/tutorial/picture.py $(or $(CARGO_TARGET_DIR),target)/debug/tutorial docs/takeover.svg

## Lint the Python and shell files that are newer than 0.1.4 (needs shellcheck)
script-lints:
	.ci/script-lints

## Check the workflow for GitHub (needs actionlint)
workflow:
	actionlint

## Run the library's tests, with more cases for the expensive ones, and a new seed for property tests, or SEED
thorough:
	THOROUGH=1 PROPTEST_RNG_SEED=$(or $(SEED),$(shell date +%s)) cargo test --locked

## Hold three replicas through ten minutes of a table lock, and of a missing standby (needs PostgreSQL)
stalls:
	THOROUGH=1 cargo test --locked --workspace --test postgres eight_backends -- --nocapture

## Measure the start of a group of `quorate::testing`, a failover in it, and 200 of them at once
test-groups:
	cargo test --locked --test recipes two_hundred_groups -- --ignored --nocapture

## Measure how soon 10,000 shards settle on 100 clients, and how soon those of a killed member work again
shards:
	cargo test --locked --profile sim --test recipes -- --ignored --nocapture ten_thousand_shards
	cargo test --locked --test recipes -- --nocapture shards_of_each_killed

## Install the library, the adapters and both programs from packages and from git, and follow the tutorial
package: package-install
	$(MAKE) first-program

## First step of package: install the crates, and follow the tutorial
package-install:
	.ci/package

## Second step of package: run the README's program in a new project
first-program:
	tests/first-program

## Measure what quorate adds to the build of a program; with BESIDE, also at that commit; ROWS='check debug' selects rows
size:
	python3 -B tests/size/measure.py $(if $(BESIDE),--beside $(BESIDE)) $(ROWS)

## Hold 10,000 clients for ten minutes, and through a kill of each member
fleet:
	cargo build $(OPTIMIZED) --bin quorate-bench
	$(or $(CARGO_TARGET_DIR),target)/release/quorate-bench fleet --clients 10000 --idle 600 --peers none

## Send half as many clients again to a group that is full (needs root)
overload:
	cargo build $(OPTIMIZED) --bin quorate-bench
	$(or $(CARGO_TARGET_DIR),target)/release/quorate-bench overload --heartbeat-ms 200 --clients 4000 --member-cpu 9

# The head of .ci/platforms lists the names, as in PLATFORMS='musl arm64'.
## Run replicas on musl, on arm64 and in Compose, and compile for Windows, macOS and the oldest Rust; or only PLATFORMS
platforms:
	.ci/platforms $(PLATFORMS)

## Compile for the platforms without running anything
platforms-build:
	.ci/platforms --build $(PLATFORMS)

## Test the library and the adapters with the oldest allowed dependencies (needs PostgreSQL)
oldest:
	.ci/oldest

## Build the tests of oldest without running them
oldest-build:
	.ci/oldest --no-run

## Validate the manifests, the compose file and the alert rules in examples/kubernetes
deploy-files:
	.ci/deploy-files

GENERATE = cargo run --locked --quiet --manifest-path etcd/generate/Cargo.toml --target-dir target/outside/build --
## Generate the Rust types of etcd's messages from etcd/proto
etcd-messages:
	$(GENERATE) etcd/src/generated

## Check that the committed types of etcd's messages match etcd/proto
etcd-messages-check:
	rm -rf target/etcd-messages
	$(GENERATE) target/etcd-messages
	@diff -ru etcd/src/generated target/etcd-messages || { echo 'etcd/src/generated is outdated: run `make etcd-messages`'; exit 1; }

## Run etcd's clients for Python, Node and Rust against a group of three (needs npm and protoc)
etcd-clients: etcd-clients-install
	$(MAKE) etcd-clients-try

## First step of etcd-clients: install the clients
etcd-clients-install:
	etcd/clients/run install

## Second step of etcd-clients: run the clients
etcd-clients-try: etcd-program
	etcd/clients/run try $(abspath $(or $(CARGO_TARGET_DIR),target))/debug/quorate-etcd

CONSUMERS = target/etcd-consumers
ETCD_PROGRAM = $(or $(CARGO_TARGET_DIR),target)/debug/quorate-etcd
## Build quorate-etcd for the targets that run it
etcd-program:
	$(DEBUG_PROGRAMS)

# A folder with kubeadm, kubectl and the programs of the control plane. By default, micromamba installs them.
KUBERNETES_BIN ?= $(CONSUMERS)/kubernetes/bin
## Run Kubernetes' control plane on a group that grows, loses its leader and restarts (needs etcdctl and micromamba)
etcd-kubernetes: etcd-program
	test -x $(KUBERNETES_BIN)/kube-apiserver || micromamba create --yes --quiet --prefix $(abspath $(CONSUMERS))/kubernetes \
		--channel conda-forge kubernetes-server=1.34 kubernetes-client=1.34
	python3 -B etcd/consumers/try_kubernetes.py $(ETCD_PROGRAM) $(KUBERNETES_BIN)

# Under root, Patroni runs as the user nobody, which must be able to read PATRONI_PYTHON and target/.
PATRONI_PYTHON ?= /usr/bin/python3
POSTGRES_BIN ?= $(lastword $(sort $(wildcard /usr/lib/postgresql/*/bin)))
## Run Patroni on a group that grows, loses its leader and restarts (needs etcdctl, PostgreSQL and Python's venv)
etcd-patroni: etcd-program
	@test -x "$(POSTGRES_BIN)/initdb" || { echo 'install PostgreSQL, or set POSTGRES_BIN to the folder of its initdb'; exit 1; }
	$(PATRONI_PYTHON) -m venv $(CONSUMERS)/patroni
	$(CONSUMERS)/patroni/bin/pip install --quiet --disable-pip-version-check --requirement etcd/consumers/requirements.txt
	python3 -B etcd/consumers/try_patroni.py $(ETCD_PROGRAM) $(CONSUMERS)/patroni/bin $(POSTGRES_BIN)

# A program that compiles with a released version must compile with this one. `--release-type minor` demands that whatever the
# version number is. The features `bench`, `fuzz` and `sim` are not part of the API, so they are not compared.
# The comparisons share the builds of their dependencies in one folder.
SEMVER = CARGO_BUILD_BUILD_DIR=$(CURDIR)/target/semver-build cargo semver-checks --release-type minor --default-features
# The adapters leave the version of Kubernetes to the application, and k8s-openapi needs one.
K8S_VERSION = K8S_OPENAPI_ENABLED_VERSION=1.33
## Compare the public API with that of each released version (needs cargo-semver-checks)
semver:
	@cargo semver-checks --version || { echo 'install it with `cargo install cargo-semver-checks --locked`'; exit 1; }
	$(SEMVER) -p quorate --baseline-rev 5fdf7b6 --features discover,tls
	$(SEMVER) -p quorate --baseline-rev 5570fb80 --features discover,metrics,tls
	$(SEMVER) -p quorate --baseline-rev 1a65871d --features auth,cron,discover,metrics,testing,tls
	$(SEMVER) -p quorate --baseline-rev 159d9de4 --features auth,cron,discover,metrics,testing,tls
	$(SEMVER) -p quorate --baseline-rev 9b011ff7 --features auth,cron,discover,metrics,testing,tls
	$(SEMVER) -p quorate-etcd --baseline-rev 5570fb80 --features program
	$(SEMVER) -p quorate-etcd --baseline-rev 1a65871d --features program
	$(SEMVER) -p quorate-etcd --baseline-rev 159d9de4 --features program
	$(SEMVER) -p quorate-etcd --baseline-rev 9b011ff7 --features program
	$(K8S_VERSION) $(SEMVER) -p quorate-anchors --baseline-rev 159d9de4 --features kubernetes,postgres
	$(K8S_VERSION) $(SEMVER) -p quorate-anchors --baseline-rev 9b011ff7 --features kubernetes,kubernetes-pod,postgres

# The simulation runs a whole group in one thread. It runs SEEDS seeds, beginning with seed FROM.
# tests/sim/scenario.rs lists the values of SCENARIO.
SEEDS ?= 200
FROM ?= 0
SIM_BUILD ?= --profile sim
## Simulate SEEDS groups under faults, or repeat one SEED and print its events
sim:
	$(if $(SEED),TRACE=1 SEED=$(SEED),SEEDS=$(SEEDS) FROM=$(FROM)) \
		cargo test --locked $(SIM_BUILD) --test sim -- --nocapture $(if $(SEED)$(SCENARIO),seeds)

# `cargo test` would wait for a build that runs beside it, so this target calls the program itself.
SHORT_RUNS = takeover:40 exits:20 replicas:100 auth:30 transact:30 recipes:30 anchor:50 saves:20 \
	lasting:24 slow:21 settings:20
## Simulate 20 to 100 seeds of twelve scenarios, with the build of CI
sim-short:
	set -e -o pipefail; \
	program=$$(.ci/shared-build cargo test --locked --workspace --test sim --no-run --message-format json-render-diagnostics | \
		sed -n 's/.*"executable":"\([^"]*\/deps\/sim-[^"]*\)".*/\1/p'); \
	IMAGES=100 SEEDS=20 "$$program" --nocapture --test-threads 4; \
	for run in $(SHORT_RUNS); do SCENARIO=$${run%:*} SEEDS=$${run#*:} "$$program" --nocapture seeds; done

## Simulate 5,000 groups whose users and roles change under faults
sim-auth:
	$(MAKE) sim SEEDS=5000 SCENARIO=auth

## Build the simulation without running it
sim-build:
	cargo test --locked $(SIM_BUILD) --test sim --no-run

# Long runs turn off openraft's validation of its state at each access, which would take an eighth
# of their time. They also accept a slower build for faster code. They need no debug info, because
# `make sim` repeats a failed seed.
LONG = cargo test --locked --profile sim --config profile.sim.incremental=false --config profile.sim.debug=false \
	--config profile.sim.codegen-units=1 --config profile.sim.package.validit.debug-assertions=false \
	--test sim -- --nocapture
LONG_RUNS ?= general:1000 takeover:10000 exits:2000 versions:5000 auth:5000 transact:2000 \
	recipes:5000 replicas:10000 anchor:10000 saves:4000 lasting:5000 slow:5000 settings:3000
# The 18,500 seeds of `release-check`.
RELEASE_RUNS = general:300 takeover:1000 exits:300 versions:500 auth:400 transact:200 \
	recipes:800 replicas:3500 anchor:4500 saves:1500 lasting:2000 slow:3000 settings:500
## Simulate thousands of seeds of each scenario
sim-long:
	set -e; for run in $(LONG_RUNS); do SCENARIO=$${run%:*} SEEDS=$${run#*:} FROM=$(FROM) $(LONG) --exact seeds; done

# TTL is the time to live of the sessions, in seconds. `tests/network/run --help` explains FAULTS and OPTIONS.
TTL ?= 5
FAULTS ?= all
JOBS ?= 8
NETWORK = tests/network/run $(or $(CARGO_TARGET_DIR),target)/release/quorate-network-faults --jobs $(JOBS) $(OPTIONS)
## Run real processes behind firewalls and proxies that fail (needs root, iproute2, nftables, e2fsprogs and loop devices)
network: network-build
	$(NETWORK) --ttl $(TTL) $(FAULTS)

## First step of network: build its program
network-build:
	cargo build $(OPTIMIZED) --bin quorate-network-faults

# This uses the debug build, which `make verify` has already made.
## Run the three network faults that look most like the exit of a process
network-worst:
	$(DEBUG_PROGRAMS)
	$(subst /release/,/debug/,$(NETWORK)) --ttl $(TTL) --rounds 2 --roles l,hl proxy:1@mesh c-proxy:7@mesh c-reset-in:7

ROUNDS ?= 20
## Measure how soon an election has a new leader, and how soon writes succeed after Raft's leader ends (needs the same as network)
takeover: network-build
	for role in hf hl; do \
		$(NETWORK) --ttl 1 --rounds $(ROUNDS) --roles $$role kill:3 kill:3@mesh pod:3 stop:3 drop:3 || exit 1; \
		$(NETWORK) --ttl 5 --rounds $(ROUNDS) --roles $$role shutdown return panic kill:0 || exit 1; \
		$(NETWORK) --ttl 5 --rounds $(ROUNDS) --roles $$role --detect-exits kill:2 || exit 1; \
	done
	$(NETWORK) --ttl 1 --rounds $(ROUNDS) c-kill:3 c-kill:3@mesh c-pod:3 c-stop:3 c-drop:3
	$(NETWORK) --ttl 5 --rounds $(ROUNDS) c-return c-panic
	$(NETWORK) --ttl 5 --rounds $(ROUNDS) --detect-exits c-kill:2
	cargo build $(OPTIMIZED) --bin quorate-bench
	$(or $(CARGO_TARGET_DIR),target)/release/quorate-bench \
		compare --quick --workloads failover --peers none --heartbeat-ms 200 --rounds $(ROUNDS)

# `tests/replicas/run --help` explains the scenarios. The number after a colon is the number of rounds.
UPDATES ?= 34
REPLICAS ?= $(foreach size,3 10,$(foreach surge,0 25 100,roll-$(size)-$(surge):$(UPDATES))) \
	ready:5 kill:10 stop:30 scale:2 exchange:10 lost:100
## Update, scale and kill real replicas under writes and an election (needs root, iproute2 and Python)
replicas: replicas-build
	tests/replicas/run $(or $(CARGO_TARGET_DIR),target)/release/quorate-replicas $(REPLICAS)

## First step of replicas: build its program
replicas-build:
	cargo build $(OPTIMIZED) --bin quorate-replicas

# The profile `dev` optimizes some dependencies, and turns their assertions off. This one has the
# code of cargo's default debug profile, which a new project gets.
PLAIN = --profile plain $(foreach setting,inherits=\"release\" opt-level=0 debug-assertions=true \
	overflow-checks=true,--config profile.plain.$(setting))
ROLLOUTS ?= 10
.PHONY: throttled
## Roll three unoptimized replicas that each get a fifth of a core (needs PostgreSQL and Python)
throttled:
	cargo build --locked $(PLAIN) --package quorate-example-service
	tests/replicas/throttled $(or $(CARGO_TARGET_DIR),target)/plain/quorate-example-service $(ROLLOUTS)

CROWD ?= 50
.PHONY: crowd
## Start, roll and lose CROWD optimized replicas with an anchor (needs PostgreSQL and Python)
crowd:
	cargo build $(OPTIMIZED) --bin quorate --bin quorate-example-service
	tests/replicas/crowd $(addprefix $(or $(CARGO_TARGET_DIR),target)/release/,quorate-example-service quorate) $(CROWD)

# The program is also built against version 0.1.4, in the way of `upgrade-build`.
WITHOUT_REPORTS = target/released/9b011ff7
.PHONY: alerts
## Let Prometheus and `quorate health` watch replicas whose work fails, or only CASES (needs PostgreSQL and Prometheus)
alerts: alerts-build
	$(DEBUG_PROGRAMS)
	tests/alerts/run $(DEBUG) target/outside/build/debug $(CASES)

## First step of alerts: build its service against version 0.1.4
alerts-build:
	mkdir -p $(WITHOUT_REPORTS)/target
	git archive 9b011ff7 | tar -x -C $(WITHOUT_REPORTS)
	cp -pr tests/alerts $(WITHOUT_REPORTS)/target
	echo '[workspace]' >> $(WITHOUT_REPORTS)/target/alerts/Cargo.toml
	cp $(WITHOUT_REPORTS)/Cargo.lock $(WITHOUT_REPORTS)/target/alerts
	CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=false cargo build --quiet \
		--manifest-path $(WITHOUT_REPORTS)/target/alerts/Cargo.toml --target-dir target/outside/build

# tests/cluster/README.md explains SCENARIOS, RUNS, JOBS, PROGRAMS and the other variables.
## Run the manifests of examples/kubernetes on a real Kubernetes (needs root and cgroup v1)
cluster: cluster-build
	tests/cluster/run $(SCENARIOS)

## First step of cluster: check the host, and build the programs
cluster-build:
	tests/cluster/cluster check
	python3 -B tests/cluster/judge_test.py
	$(if $(PROGRAMS),,cargo build $(OPTIMIZED) --bin quorate --bin quorate-example-service --bin tutorial-probes --bin check-kubernetes-anchor)
	$(if $(PROGRAMS),,$(if $(filter anchor operator,$(SCENARIOS)),tests/cluster/operator/build $(or $(CARGO_TARGET_DIR),target)/release))

# The test records the disk writes of real members. An image is the content of their disks at one moment of a recording.
IMAGES ?= 5000
## Restart groups from IMAGES moments at which all members could have lost power
power:
	IMAGES=$(IMAGES) \
		cargo test --locked --profile sim --test sim -- --nocapture --exact power

# KILLS and PAUSES are the numbers of kills and pauses under load. OUTSIDE is the length, in seconds, of a further run with remote
# clients. The tests also interrupt a member at each `Point` of src/fault.rs.
KILLS ?= 300
PAUSES ?= 50
OUTSIDE ?= 600
## Kill and pause real members under load, for longer than the ordinary tests do
crash:
	KILLS=$(KILLS) PAUSES=$(PAUSES) OUTSIDE=$(OUTSIDE) HOOK=1 \
		cargo test --locked --workspace --test it crash -- --include-ignored --nocapture --test-threads 1

## Format the sources, and apply clippy's suggestions
fix:
	cargo fmt --all
	cargo clippy --fix --allow-dirty --allow-staged --all-targets
	cargo clippy --fix --allow-dirty --allow-staged --test sim

## Check the licences, sources, bans and advisories of the dependencies (needs cargo-deny)
audit:
	cargo deny check bans licenses sources
	@if cargo deny fetch db; then cargo deny check advisories; \
	else echo 'The advisories are NOT checked, because their database cannot be downloaded.'; fi

# The number of seeds within which the simulation must find each bug. BUG selects one bug by its name.
BUG_SEEDS ?= 1000
## Enable each known bug in turn, and check that the simulation finds it
bugs:
	BUG_SEEDS=$(BUG_SEEDS) $(if $(BUG),BUG=$(BUG)) $(LONG) bugs_are_found

# After a finding, the remaining fuzzers still run, and make fails at the end. See fuzz/README.md.
SECONDS ?= 60
FUZZERS ?= 2
## Run each fuzz target, or TARGETS, for SECONDS seconds, FUZZERS at once (needs a C++ compiler)
fuzz:
	fuzz/run $(SECONDS) $(FUZZERS) $(TARGETS)

# The program in tests/released/member is built against each release, with the lock file of that version. Its manifest expects the
# library three folders up, so it is copied to this path in the tree of each version.
MEMBER = target/released/member
# A shell pattern for the versions that have neither replicas nor users.
BEFORE_0_1_2 = 5fdf7b6|5570fb80
# The same for the versions that have neither anchors nor `App`.
BEFORE_0_1_3 = $(BEFORE_0_1_2)|1a65871d
# The number of tests that run side by side. Each has about five processes that write all the time.
UPGRADE_THREADS ?= 2
## Upgrade a group of each released version to this one under writes, and downgrade it again
upgrade: upgrade-build
	$(MAKE) upgrade-run

## First step of upgrade: build a member of each released version
upgrade-build:
	set -e; for version in $(RELEASED); do \
		git cat-file -e $$version^{commit} 2> /dev/null || \
			{ echo "The released version $$version is not in this clone. Get it with: git fetch --unshallow"; exit 1; }; \
		old=target/released/$$version; \
		mkdir -p $$old/target/released; \
		git archive $$version | tar -x -C $$old; \
		rm -rf $$old/$(MEMBER); \
		cp -r tests/released/member $$old/target/released; \
		cat tests/released/member/released.toml >> $$old/$(MEMBER)/Cargo.toml; \
		cp -r tests/kit $$old/tests; \
		cp $$old/Cargo.lock $$old/$(MEMBER); \
		case $$version in \
			$(BEFORE_0_1_2)) features=;; \
			$(BEFORE_0_1_3)) features=since-0-1-2;; \
			159d9de4) features=since-0-1-3;; \
			*) features=since-0-1-4;; \
		esac; \
		CARGO_PROFILE_DEV_OPT_LEVEL=0 cargo build --manifest-path $$old/$(MEMBER)/Cargo.toml \
			--no-default-features --features "$$features" --target-dir target/outside/build; \
		cp target/outside/build/debug/released-member target/released/member-$$version; \
	done

## Second step of upgrade: run the test
upgrade-run:
	set -e; for version in $(RELEASED); do \
		echo "from $$version:"; \
		case $$version in \
			$(BEFORE_0_1_2)) skip='--skip=replicas_without_volumes --skip=since_0_1_';; \
			$(BEFORE_0_1_3)) skip=--skip=since_0_1_3;; \
			*) skip=;; \
		esac; \
		OLD_MEMBER=$(CURDIR)/target/released/member-$$version \
			cargo test --locked --workspace --test upgrade -- --ignored --nocapture --test-threads $(UPGRADE_THREADS) $$skip; \
	done

# `tests/old/run --help` explains ONLY, as in ONLY='tests/recipes config::'.
## Run the tests and examples of each release since 0.1.3 against this library (needs PostgreSQL)
old-tests:
	tests/old/run $(if $(ONLY),--only '$(ONLY)') $(RELEASED)

## Print the commit of the newest released version
newest-release:
	@echo $(lastword $(RELEASED))
