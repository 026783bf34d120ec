# The commands for work on quorate. `make` runs `make verify`, which writes only into target/.
# Each target has a line that begins with `##` above it, which `make help` prints.
# CONTRIBUTING.md says what each target needs, and how long it takes.

SHELL := bash
# The commit of the newest release: 0.2.0.
RELEASED ?= 7a7f9811
# A prefix for the commands of `verify`. .ci/run sets it to `time`.
TIMED ?=

.PHONY: verify lints test run-examples quick fix check generate sim mutants fuzz stress network \
	histories replicas cluster etcd upgrade old-programs builds measure endurance size release-check help

DEBUG = $(abspath $(or $(CARGO_TARGET_DIR),target))/debug
RELEASE = $(or $(CARGO_TARGET_DIR),target)/release
# All debug programs. Each command selects the whole workspace and its tests, so that all use the
# same features and share one build of the library.
DEBUG_PROGRAMS = cargo build --locked --quiet --workspace --bins --tests
# The optimized programs share one build too.
OPTIMIZED = --locked --release --workspace --exclude quorate --features kubernetes,program

# Some targets have parts, which ONLY selects. The part `worst` of `network` consists of the
# commands in `network.worst.build` and `network.worst.run`. STAGE=build or STAGE=run selects one of
# these, so that .ci/run and .ci/release-check can compile beside other tests. Both variables
# count only as arguments of make, because the environment may use these names for something else.
ONLY =
STAGE =
define newline


endef
# $(call require,VARIABLE,VALUES) stops make if the variable has another value.
require = $(if $(filter-out $2,$($1)),$(error `make $@` has no $1=$($1): choose from $2))
# $(call stages,NAME) is the recipe of a part.
stages = $(call require,STAGE,build run)$(foreach stage,$(or $(STAGE),build run),$($1.$(stage))$(newline))
# $(call parts,DEFAULTS,OTHERS) is the recipe of a target. Without ONLY, the defaults run.
parts = $(call require,ONLY,$(strip $1 $2))$(foreach part,$(or $(ONLY),$1),$(call stages,$@.$(part)))

## All that a change has to pass: lints, test and run-examples (the default)
verify: lints test run-examples

# Clippy first checks all code with the features for tests. Tests also enable features of dependencies, so clippy then checks the
# library alone, as applications build it: with and without the feature `node`.
# `--all-targets` leaves out the simulation, because that target has `test = false`.
# One run of rustdoc is enough: with private items, it still refuses public links to them.
## Check formatting, clippy's lints and the documentation
lints:
	$(TIMED) cargo fmt --all --check
	$(TIMED) cargo clippy --locked --workspace --features quorate/fuzz,kubernetes --all-targets -- -D warnings
	$(TIMED) cargo clippy --locked --workspace --features quorate/fuzz,kubernetes --test sim -- -D warnings
	$(TIMED) cargo clippy --locked --lib -- -D warnings
	$(TIMED) cargo clippy --locked --lib --no-default-features -- -D warnings
	$(TIMED) env RUSTDOCFLAGS='-D warnings' cargo doc --locked --no-deps --document-private-items

## Run the tests of all crates
test:
	$(TIMED) cargo test --locked --workspace
	python3 -B tests/python/two_leaders_test.py

## Run the examples
run-examples:
	cargo test --locked --quiet --workspace --no-run
	for example in quickstart leader_election distributed_lock config_reload config_layers remote_client service_discovery \
			transactions typed_map replicas shards jobs semaphore migration; do \
		$(DEBUG)/examples/$$example > target/$$example.log || exit 1; \
	done
	tests/outside/first-program $(DEBUG)/examples/first_program
	$(DEBUG)/examples/takeover 1 > target/takeover.log
	$(DEBUG_PROGRAMS)
	$(DEBUG)/quorate-example-balance > target/balance.log
	$(DEBUG)/quorate-example-placement > target/placement.log
	tests/remote/run $(DEBUG)/quorate

BASE ?= HEAD
# The top-level modules of the library that differ from BASE, as filters for its unit tests.
# If none differs, all unit tests run.
CHANGED = $(shell git diff --name-only $(BASE) -- 'src/*.rs' | sed -E 's,^src/([a-z_]+).*,\1::,' | sort -u)
## Check formatting and tests/tidy, and test the modules that differ from BASE
quick:
	cargo fmt --all --check
	cargo test --locked --workspace --lib --test tidy --no-run
	cargo test --locked --workspace --quiet --test tidy
	cargo test --locked --workspace --quiet --lib -- $(CHANGED)

## Format the sources, and apply clippy's suggestions
fix:
	cargo fmt --all
	cargo clippy --fix --allow-dirty --allow-staged --all-targets
	cargo clippy --fix --allow-dirty --allow-staged --test sim

## Check other files: scripts deploy-files etcd-messages book workflow audit
check:
	$(call parts,scripts deploy-files etcd-messages book workflow audit)

check.scripts.run = .ci/script-lints
check.deploy-files.run = .ci/deploy-files
# This builds the manual into target/book, and checks its links.
check.book.run = .ci/book
check.workflow.run = actionlint

GENERATE = cargo run --locked --quiet --manifest-path etcd/generate/Cargo.toml --target-dir target/outside/build --
define check.etcd-messages.run
rm -rf target/etcd-messages
$(GENERATE) target/etcd-messages
@diff -ru etcd/src/generated target/etcd-messages || \
	{ echo 'etcd/src/generated is outdated: run `make generate ONLY=etcd-messages`'; exit 1; }
endef

# The licences, sources, bans and advisories of the dependencies.
define check.audit.run
cargo deny check bans licenses sources
@if cargo deny fetch db; then cargo deny check advisories; \
else echo 'The advisories are NOT checked, because their database cannot be downloaded.'; fi
endef

## Write generated files: [commands] etcd-messages picture
generate:
	$(call parts,commands,etcd-messages picture)

# docs/commands.md, from the help of the command line.
generate.commands.run = WRITE_PAGE=1 cargo test --locked --workspace --bin quorate the_reference
# The Rust types of etcd's messages, from etcd/proto.
generate.etcd-messages.run = $(GENERATE) etcd/src/generated
# docs/takeover.svg, from a run of the tutorial's service.
generate.picture.build = $(DEBUG_PROGRAMS)
generate.picture.run = python3 -B examples/tutorial/picture.py $(DEBUG)/tutorial docs/takeover.svg

## Simulate SEEDS groups of a SCENARIO under faults, or one SEED: [seeds] short long
sim:
	$(call parts,seeds,short long)

# The deterministic simulation runs a whole group in one thread. It runs SEEDS seeds, beginning with seed FROM.
# With SEED, it repeats that one and prints its events. tests/sim/scenario.rs lists the scenarios.
SEEDS ?= 200
FROM ?= 0
SIM_BUILD ?= --profile sim
sim.seeds.run = $(if $(SEED),TRACE=1 SEED=$(SEED),SEEDS=$(SEEDS) FROM=$(FROM)) \
	cargo test --locked $(SIM_BUILD) --test sim -- --nocapture $(if $(SEED)$(SCENARIO),seeds)

# 20 to 100 seeds of each scenario, with the build of CI. `cargo test` would wait for a build that
# runs beside it, so this part calls the program itself.
SHORT_RUNS = takeover:40 replicas:100 auth:30 transact:30 recipes:30 anchor:50 saves:20 \
	lasting:24 failover:30 rollouts:20 slow:21 settings:20 deadlines:30 deadlines-anchor:6
define sim.short.run
set -e -o pipefail; \
program=$$(.ci/shared-build cargo test --locked --workspace --test sim --no-run --message-format json-render-diagnostics | \
	sed -n 's/.*"executable":"\([^"]*\/sim-[^"\/]*\)".*/\1/p'); \
IMAGES=100 SEEDS=20 "$$program" --nocapture --test-threads 4; \
for run in $(SHORT_RUNS); do SCENARIO=$${run%:*} SEEDS=$${run#*:} "$$program" --nocapture seeds; done
endef

# Long runs turn off openraft's validation of its state at each access, which would take an eighth
# of their time. They also accept a slower build for faster code. They need no debug info, because
# `make sim` repeats a failed seed.
LONG = cargo test --locked --profile sim --config profile.sim.incremental=false --config profile.sim.debug=false \
	--config profile.sim.codegen-units=1 --config profile.sim.package.validit.debug-assertions=false \
	--test sim -- --nocapture
LONG_RUNS ?= general:1000 takeover:10000 versions:5000 auth:5000 transact:2000 \
	recipes:5000 replicas:10000 anchor:10000 saves:4000 lasting:5000 failover:5000 rollouts:3000 slow:5000 \
	settings:3000 deadlines:5000 deadlines-anchor:2000
# The 22,000 seeds of `release-check`.
RELEASE_RUNS = general:300 takeover:1000 versions:500 auth:400 transact:200 \
	recipes:800 replicas:3500 anchor:4500 saves:1500 lasting:2000 failover:1500 rollouts:1000 slow:3000 \
	settings:500 deadlines:1000 deadlines-anchor:300
define sim.long.run
set -e; for run in $(LONG_RUNS); do SCENARIO=$${run%:*} SEEDS=$${run#*:} FROM=$(FROM) $(LONG) --exact seeds; done
endef

# The number of seeds within which the simulation must find each mutant. MUTANT selects one mutant by its name.
MUTANT_SEEDS ?= 1000
## Enable each mutant in turn, or only MUTANT, and check that the simulation finds it
mutants:
	MUTANT_SEEDS=$(MUTANT_SEEDS) $(if $(MUTANT),MUTANT=$(MUTANT)) $(LONG) mutants_are_found

# After a finding, the remaining fuzzers still run, and make fails at the end. See fuzz/README.md.
SECONDS ?= 60
FUZZERS ?= 2
## Run each fuzz target, or TARGETS, for SECONDS seconds, FUZZERS at once
fuzz:
	fuzz/run $(SECONDS) $(FUZZERS) $(TARGETS)

## Run ordinary tests for longer: thorough crash power stalls losses promotions
stress:
	$(call parts,thorough crash power stalls losses promotions)

# A part must not pass because its tests were ignored for a missing program.
stress: export REQUIRE_TOOLS = 1

# The library's tests, with more cases for the expensive ones. Property tests get a new seed, or SEED.
stress.thorough.run = THOROUGH=1 PROPTEST_RNG_SEED=$(or $(SEED),$(shell date +%s)) cargo test --locked

# KILLS and PAUSES are the numbers of kills and pauses under load. OUTSIDE is the length, in seconds, of a further run with remote
# clients. The tests also interrupt a member at each `Failpoint` of src/fault.rs.
KILLS ?= 300
PAUSES ?= 50
OUTSIDE ?= 600
stress.crash.run = KILLS=$(KILLS) PAUSES=$(PAUSES) OUTSIDE=$(OUTSIDE) HOOK=1 \
	cargo test --locked --workspace --test it crash -- --include-ignored --nocapture --test-threads 1

# The test records the disk writes of real members. It restarts them from IMAGES moments at which
# all could have lost power.
IMAGES ?= 5000
stress.power.run = IMAGES=$(IMAGES) cargo test --locked --profile sim --test sim -- --nocapture --exact power

# Three replicas go through ten minutes of a table lock in PostgreSQL, and of a missing standby.
stress.stalls.run = THOROUGH=1 cargo test --locked --workspace --test postgres eight_backends -- --nocapture

# Three replicas on PostgreSQL write all the time. LOSSES times, all are killed and lose their directories.
LOSSES ?= 50
stress.losses.run = LOSSES=$(LOSSES) cargo test --locked --workspace --test postgres all_processes_vanish -- --nocapture

# PostgreSQL fails over PROMOTIONS times. Each second time, the old primary stays writable.
PROMOTIONS ?= 20
stress.promotions.run = PROMOTIONS=$(PROMOTIONS) SEED=$(or $(SEED),$(shell date +%s)) \
	cargo test --locked --workspace --test postgres one_holder -- --nocapture

## Run real processes behind firewalls and proxies that fail: [faults] worst
network:
	$(call parts,faults,worst)

# TTL is the time to live of the sessions, in seconds. `tests/network/run --help` explains FAULTS and OPTIONS.
TTL ?= 5
FAULTS ?= all
JOBS ?= 8
NETWORK = tests/network/run $(RELEASE)/quorate-network-faults --jobs $(JOBS) $(OPTIONS)
network.faults.build = cargo build $(OPTIMIZED) --bin quorate-network-faults
network.faults.run = $(NETWORK) --ttl $(TTL) $(FAULTS)

# The three faults that look most like the exit of a process, with the build of `make verify`.
network.worst.build = $(DEBUG_PROGRAMS)
network.worst.run = $(subst /release/,/debug/,$(NETWORK)) --ttl $(TTL) --rounds 2 --roles l,hl \
	proxy:1@mesh c-proxy:7@mesh c-reset-in:7

## Have an outside checker judge transactions under real faults: [short] long released
histories:
	$(call parts,short,long released)

# $(call histories,PROGRAMS,PROCESS) is the command of a part. Its further arguments are
# SCENARIO:FAULTS:TRANSACTIONS, and tests/histories/README.md explains them. SEED repeats the faults.
histories = $1/quorate-histories --process $2 --out target/histories $(if $(SEED),--seed $(SEED))

# Each kind of fault once, and two wrong clients that have to be caught, with the build of `make verify`.
HISTORIES ?= fixed:11:1000 anchor:10:1000 stale-reads:1:300 unchecked-writes:1:300
histories.short.build = $(DEBUG_PROGRAMS)
histories.short.run = $(call histories,$(DEBUG),$(DEBUG)/quorate-histories-process) $(HISTORIES)

# 200 faults, and at least 200,000 committed transactions.
histories.long.build = cargo build $(OPTIMIZED) --bin quorate-histories --bin quorate-histories-process
histories.long.run = $(call histories,$(RELEASE),$(RELEASE)/quorate-histories-process) \
	fixed:110:120000 anchor:90:80000

# In 0.2.0, a read can show a value that the loss of all replicas takes back. The checker has to
# find that, or its silence in this version proves nothing.
SHOWS_UNSAVED = 7a7f9811
define histories.released.build
$(histories.long.build)
tests/released/build --histories $(SHOWS_UNSAVED)
endef
histories.released.run = $(call histories,$(RELEASE),target/released/histories-$(SHOWS_UNSAVED)) \
	--expect-anomaly lost-replicas:3:1000

## Update, scale, kill and watch real replicas: [rollouts] throttled crowd alerts
replicas:
	$(call parts,rollouts,throttled crowd alerts)

# `tests/replicas/run --help` explains the scenarios. The number after a colon is the number of rounds.
UPDATES ?= 34
REPLICAS ?= $(foreach size,3 10,$(foreach surge,0 25 100,roll-$(size)-$(surge):$(UPDATES))) \
	ready:5 kill:10 stop:30 scale:2 exchange:10 lost:100
replicas.rollouts.build = cargo build $(OPTIMIZED) --bin quorate-replicas
replicas.rollouts.run = tests/replicas/run $(RELEASE)/quorate-replicas $(REPLICAS)

# Three unoptimized replicas each get a fifth of a core. The profile `dev` optimizes some
# dependencies, and turns their assertions off. This one has the code of cargo's default debug
# profile, which a new project gets.
PLAIN = --profile plain $(foreach setting,inherits=\"release\" opt-level=0 debug-assertions=true \
	overflow-checks=true,--config profile.plain.$(setting))
ROLLOUTS ?= 10
replicas.throttled.build = cargo build --locked $(PLAIN) --package quorate-example-service
replicas.throttled.run = tests/replicas/throttled $(dir $(RELEASE))plain/quorate-example-service $(ROLLOUTS)

# CROWD replicas with an anchor start, roll and are lost.
CROWD ?= 50
replicas.crowd.build = cargo build $(OPTIMIZED) --bin quorate --bin quorate-example-service
replicas.crowd.run = tests/replicas/crowd $(RELEASE)/quorate-example-service $(RELEASE)/quorate $(CROWD)

# Prometheus and `quorate health` watch replicas whose work fails. CASES selects some of the cases.
replicas.alerts.build = $(DEBUG_PROGRAMS)
replicas.alerts.run = tests/alerts/run $(DEBUG) $(CASES)

# tests/cluster/README.md explains SCENARIOS, RUNS, JOBS, PROGRAMS and the other variables.
## Run the manifests of examples/kubernetes on a real Kubernetes
cluster:
	$(call stages,cluster)

define cluster.build
tests/cluster/cluster check
python3 -B tests/cluster/judge_test.py
$(if $(PROGRAMS),,cargo build $(OPTIMIZED) --bin quorate --bin quorate-example-service --bin tutorial-probes --bin check-kubernetes-anchor)
$(if $(PROGRAMS),,$(if $(filter anchor operator,$(SCENARIOS)),tests/cluster/operator/build $(RELEASE)))
endef
cluster.run = tests/cluster/run $(SCENARIOS)

## Run users of etcd against quorate-etcd: clients kubernetes patroni
etcd:
	$(call parts,clients kubernetes patroni)

# etcd's clients for Python, Node and Rust.
etcd.clients.build = etcd/clients/run install
define etcd.clients.run
$(DEBUG_PROGRAMS)
etcd/clients/run try $(DEBUG)/quorate-etcd
endef

CONSUMERS = target/etcd-consumers
# A directory with kubeadm, kubectl and the programs of the control plane. By default, micromamba installs them.
KUBERNETES_BIN ?= $(CONSUMERS)/kubernetes/bin
define etcd.kubernetes.build
$(DEBUG_PROGRAMS)
test -x $(KUBERNETES_BIN)/kube-apiserver || micromamba create --yes --quiet --prefix $(abspath $(CONSUMERS))/kubernetes \
	--channel conda-forge kubernetes-server=1.34 kubernetes-client=1.34
endef
etcd.kubernetes.run = python3 -B etcd/consumers/try_kubernetes.py $(DEBUG)/quorate-etcd $(KUBERNETES_BIN)

# Under root, Patroni runs as the user nobody, which must be able to read PATRONI_PYTHON and target/.
PATRONI_PYTHON ?= /usr/bin/python3
POSTGRES_BIN ?= $(lastword $(sort $(wildcard /usr/lib/postgresql/*/bin)))
define etcd.patroni.build
@test -x "$(POSTGRES_BIN)/initdb" || { echo 'install PostgreSQL, or set POSTGRES_BIN to the directory of its initdb'; exit 1; }
$(DEBUG_PROGRAMS)
$(PATRONI_PYTHON) -m venv $(CONSUMERS)/patroni
$(CONSUMERS)/patroni/bin/pip install --quiet --disable-pip-version-check --requirement etcd/consumers/requirements.txt
endef
etcd.patroni.run = python3 -B etcd/consumers/try_patroni.py $(DEBUG)/quorate-etcd $(CONSUMERS)/patroni/bin $(POSTGRES_BIN)

## Upgrade from the last release under writes, and refuse an older one: [rolling refusal] leaks
upgrade:
	$(call parts,rolling refusal,leaks)

# The number of tests that run side by side. Each has about five processes that write all the time.
UPGRADE_THREADS ?= 2
# $(call upgrade_tests,COMMIT) runs the tests with the program of that release as the old one.
upgrade_tests = OLD_MEMBER=$(CURDIR)/target/released/member-$1 \
	cargo test --locked --workspace --test upgrade -- --ignored --nocapture --test-threads $(UPGRADE_THREADS)
upgrade.rolling.build = tests/released/build $(RELEASED) && tests/released/build --expiring $(RELEASED)
upgrade.rolling.run = OLD_EXPIRING=$(CURDIR)/target/released/expiring-$(RELEASED) \
	$(call upgrade_tests,$(RELEASED)) --skip refusal::

# The newest release whose format level this version refuses: 0.1.5.
TOO_OLD = ed280927
upgrade.refusal.build = tests/released/build $(TOO_OLD)
upgrade.refusal.run = $(call upgrade_tests,$(TOO_OLD)) refusal::

# The search for leaks has to find those of 0.1.5, or its silence in this version proves nothing.
define upgrade.leaks.build
mkdir -p target/released/ed280927 && git archive ed280927 | tar -x -C target/released/ed280927
cargo build --locked --manifest-path target/released/ed280927/cli/Cargo.toml --target-dir target/outside/build
endef
upgrade.leaks.run = OLD_COMMAND=$(CURDIR)/target/outside/build/debug/quorate \
	cargo test --locked --workspace --test it secrecy:: -- --ignored

## Compile and run the programs in the manual of the last release with this library
old-programs:
	tests/released/programs $(RELEASED)

## Build and run as other projects do: package first-program platforms oldest
builds:
	$(call parts,package first-program platforms oldest)

# Installs the library, the adapters and both programs from packages and from git, and follows the tutorial.
builds.package.run = .ci/package
# The README's program in a new project.
builds.first-program.run = tests/outside/first-program
# The head of .ci/platforms lists the names, as in PLATFORMS='musl arm64'. This script and the next
# one compile what they run, so they have a build stage only on request.
builds.platforms.build = $(if $(STAGE),.ci/platforms --build $(PLATFORMS))
builds.platforms.run = .ci/platforms $(PLATFORMS)
# The library and the adapters with the oldest allowed dependencies.
builds.oldest.build = $(if $(STAGE),.ci/oldest --no-run)
builds.oldest.run = .ci/oldest

## Repeat measurements of the manual: takeover floors puts steady recovery readers maps expiry fleet overload shards test-groups
measure:
	$(call parts,takeover floors puts steady recovery readers maps expiry fleet overload shards test-groups)

BENCH_BUILD = cargo build $(OPTIMIZED) --bin quorate-bench

# How soon an election has a new leader, and how soon writes succeed after Raft's leader ends.
ROUNDS ?= 20
measure.takeover.build = $(BENCH_BUILD) --bin quorate-network-faults
define measure.takeover.run
for role in hf hl; do \
	$(NETWORK) --ttl 1 --rounds $(ROUNDS) --roles $$role kill:3 kill:3@mesh pod:3 stop:3 drop:3 || exit 1; \
	$(NETWORK) --ttl 5 --rounds $(ROUNDS) --roles $$role shutdown return panic kill:0 || exit 1; \
done
$(NETWORK) --ttl 1 --rounds $(ROUNDS) c-kill:3 c-kill:3@mesh c-pod:3 c-stop:3 c-drop:3
$(NETWORK) --ttl 5 --rounds $(ROUNDS) c-return c-panic
$(RELEASE)/quorate-bench compare --quick --workloads failover --peers none --heartbeat-ms 200 --rounds $(ROUNDS)
endef

# Each feature beside the raw requests that it needs. Two rows time the command line.
measure.floors.build = $(BENCH_BUILD) --bin quorate
measure.floors.run = $(RELEASE)/quorate-bench floors $(OPTIONS)
# Pages, mirrors and typed changes of large maps.
measure.maps.build = $(BENCH_BUILD)
measure.maps.run = $(RELEASE)/quorate-bench maps $(OPTIONS)
# Keys with a deadline: the rate of puts, and how soon they expire.
measure.expiry.build = $(BENCH_BUILD)
measure.expiry.run = $(RELEASE)/quorate-bench expiry $(OPTIONS)
# Puts that wait for an anchor in PostgreSQL. `quorate-bench puts --help` explains OPTIONS.
measure.puts.build = $(BENCH_BUILD)
measure.puts.run = $(RELEASE)/quorate-bench puts $(OPTIONS)

measure.steady.build = $(BENCH_BUILD)
measure.steady.run = $(RELEASE)/quorate-bench steady $(OPTIONS)
measure.recovery.build = $(BENCH_BUILD)
measure.recovery.run = $(RELEASE)/quorate-bench recovery $(OPTIONS)
measure.readers.build = $(BENCH_BUILD)
measure.readers.run = $(RELEASE)/quorate-bench readers $(OPTIONS)

# 10,000 clients stay for ten minutes, and through a kill of each member.
measure.fleet.build = $(BENCH_BUILD)
measure.fleet.run = $(RELEASE)/quorate-bench fleet --clients 10000 --idle 600 --peers none

# Half as many clients again arrive at a group that is full.
measure.overload.build = $(BENCH_BUILD)
measure.overload.run = $(RELEASE)/quorate-bench overload --heartbeat-ms 200 --clients 4000 --member-cpu 9

# How soon 10,000 shards settle on 100 clients, and how soon those of a killed member work again.
define measure.shards.run
cargo test --locked --profile sim --test recipes -- --ignored --nocapture ten_thousand_shards
cargo test --locked --test recipes -- --nocapture shards_of_each_killed
endef

# The start of a group of `quorate::testing`, a failover in it, and 200 of them at once.
measure.test-groups.run = cargo test --locked --test recipes two_hundred_groups -- --ignored --nocapture

# It needs root. OPTIONS='--mib 4096 --minutes 60' is the full size, and needs 35 GB of disk.
## Take steady writes with more data than memory, through a restart, a replacement and a mass delete
endurance:
	$(BENCH_BUILD)
	$(RELEASE)/quorate-bench endurance $(OPTIONS)

# ROWS='check debug' selects rows.
## Measure what quorate adds to the build of a program; with BESIDE, also at that commit
size:
	python3 -B tests/size/measure.py $(if $(BESIDE),--beside $(BESIDE)) $(ROWS)

## Run all that a release needs and CI leaves out, or only STEPS
release-check:
	@.ci/release-check $(STEPS)

help:
	@awk '/^## / { text = substr($$0, 4) } \
		/^[a-z-]+:/ && text { sub(/:.*/, ""); printf "%-14s%s\n", $$0, text; text = "" }' Makefile
	@echo "ONLY='A B' selects parts of a target. The default is the part in brackets, or else all."

# Scripts read variables with this.
print-%:
	@echo $($*)
