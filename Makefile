# `make` lists the targets. All except `demo`, `install`, `bench` and the packages use the same profile and target directory, and --workspace:
# Cargo resolves features over the selected packages, so another selection would compile the dependencies again. What is installed
# selects only its own packages, which keeps the features of tests out of it.

SHELL := /bin/bash
# Use a target directory outside the clone if there is one (kept by CI, or shared by several clones).
export CARGO_TARGET_DIR ?= $(shell if [ -d /var/cache/rn/target ]; then echo /var/cache/rn/target; else echo $(CURDIR)/target; fi)
# ccache first: the objects of RocksDB are the same in every profile and clone, so they are compiled only once.
export PATH := /usr/lib/ccache:$(HOME)/.cargo/bin:$(PATH)
BIN := $(CARGO_TARGET_DIR)/debug
RELEASE := $(CARGO_TARGET_DIR)/release
PROGRAMS := --bin rnd --bin rn-shim --bin rnctl --bin rn-cni
# Programs that the tests and benchmarks run.
STARTED := $(PROGRAMS) --bin rn-testd --bin rn-test-plugin
# The programs of the cluster tests.
SUBJECTS := containers docker network operations services swarm
# Tests that cannot run on this machine are listed here. With RN_REQUIRE=1 they fail if the machine could run them.
SKIPS := $(CARGO_TARGET_DIR)/skipped
# Output directory of `deb`, `rpm` and `dist`.
PACKAGES := $(CARGO_TARGET_DIR)/packages
# RocksDB, built once for all targets.
ROCKSDB := $(CARGO_TARGET_DIR)/rocksdb
PREFIX ?= /usr/local
DESTDIR ?=
# Cluster tests mostly wait, so there are more at a time than CPUs.
JOBS ?= $(shell echo $$((2 * $$(nproc) + 1)))
NEXTEST = cargo nextest run --workspace --config-file cluster-tests/nextest.toml --test-threads $(JOBS)
# Installs a subcommand of Cargo if it is missing: name, version.
cargo-tool = command -v cargo-$1 >/dev/null || env -u RUSTC_WORKSPACE_WRAPPER cargo install --locked --debug cargo-$1@$2

# With LINTED_BUILD=1 clippy is the compiler, so that `check` and `test` share one pass over the code and its dependencies.
ifdef LINTED_BUILD
export RUSTC_WORKSPACE_WRAPPER := clippy-driver
export CLIPPY_ARGS := -Dwarnings
CLIPPY := cargo build --workspace --all-targets
else
CLIPPY := cargo clippy --workspace --all-targets -- -D warnings
endif

# The linter, the type checker and the browser driver for the page of `rnctl ui`. Building needs none of them.
PAGE_TOOLS := rnctl/page/node_modules/.package-lock.json

# The network between the hosts of `demo`, `test`, `test-kernel`, `chaos` and `borders`: lan, cloud, vpn, thin, vpc, two-nics, ipv6-only, homes or front.
ifdef SITE
export RN_TEST_SITE := $(SITE)
endif

# With OPTIMISED=1 the slow tests run the programs of the packages, which saves most on emulated processors.
ifdef OPTIMISED
test-kernel test-vm test-upgrade test-clients chaos takeovers builds hosts diagnoses borders: export RN_PROGRAMS := $(PACKAGES)/build/release
test-kernel test-vm test-upgrade test-clients chaos takeovers builds hosts diagnoses borders: packaged-programs
endif

.DEFAULT_GOAL := help
.PHONY: help deps build-deps build test test-kernel test-vm test-upgrade test-clients sim chaos takeovers builds hosts diagnoses borders fuzz check fmt demo demo-down bench bench-kernel bench-release release-check install packaged-programs dist deb rpm clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

deps: ## install missing Debian packages, and Rust with rustup
	@deploy/scripts/deps.sh --tests
	@deploy/scripts/rocksdb.sh $(ROCKSDB) --for-tests

# Without the tests' packages: on a machine that runs a cluster, nobody wants their services (a registry, Prometheus, a resolver).
build-deps:
	@deploy/scripts/deps.sh
	@deploy/scripts/rocksdb.sh $(ROCKSDB) --for-cargo

$(PAGE_TOOLS): rnctl/page/package-lock.json
	@command -v npm >/dev/null || { echo "the checks of the page need Node.js 26: https://nodejs.org/en/download" >&2; exit 1; }
	cd rnctl/page && npm ci --engine-strict --include=dev --no-audit --no-fund

build: ## build the programs for development; `install` builds optimised ones
	@deploy/scripts/deps.sh
	@deploy/scripts/rocksdb.sh $(ROCKSDB) --for-tests
	cargo build --workspace $(PROGRAMS)

# Most who try the demo build nothing else, so it goes without what only pays in later builds or under load.
demo: export CARGO_INCREMENTAL := 0
demo: export CARGO_PROFILE_DEV_DEBUG := 0
demo: deps ## run a swarm of three hosts with a service that answers on every node (KEEP=1 keeps it running; SITE=cloud: behind NAT)
	cargo build --workspace --no-default-features --bin rnd --bin rn-shim --bin rnctl --bin rn-testd --bin rn-demo
	$(BIN)/rn-demo $(if $(KEEP),--keep)

demo-down: ## stop a demo that was started with KEEP=1
	$(BIN)/rn-demo --down

test: deps $(PAGE_TOOLS) ## build and run every test (needs root; ONLY=text: those with it in their name; SITE=name: on that network)
	@command -v chromium >/dev/null || deploy/scripts/deps.sh chromium
	@$(call cargo-tool,nextest,0.9.155)
	cargo build --workspace $(STARTED) --tests
	$(if $(ONLY),,cargo test --workspace --doc --quiet)
	@rm -f $(SKIPS)
	@RN_SKIPS=$(SKIPS) $(NEXTEST) $(ONLY); status=$$?; \
	if [ -s $(SKIPS) ]; then echo "$$(wc -l <$(SKIPS)) tests were skipped:"; sort $(SKIPS); fi; exit $$status

# Builds Debian's kernel, with ESP, netem, ipvlan, 802.1q and so on, as user-mode Linux (x86-64), and runs test programs on it.
# `libraries` stands for the crates' own tests; the other names are modules of the cluster tests.
TESTS ?= libraries lossy_links encrypted ipvlan macvlan old_hosts sctp takeover transparency wireguard
test-kernel bench-kernel: export RN_KERNEL = $(CARGO_TARGET_DIR)/kernel/linux
test-kernel bench-kernel: export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER = $(CURDIR)/cluster-tests/kernel/run.sh
test-kernel: deps ## run tests that need features this machine's kernel lacks, on Debian's (TESTS="sctp logs": only these; ONLY=name: only such functions)
	@deploy/scripts/deps.sh flex bison bc
	@cluster-tests/kernel/build.sh $(dir $(RN_KERNEL))
	@# That kernel has no network, so what its tests would download is fetched here.
	@deploy/scripts/unpack.sh $(PACKAGES) nginx nginx-common docker.io containerd runc
	cargo build --workspace $(STARTED) --tests
	$(if $(ONLY),,$(if $(filter libraries,$(TESTS)),cargo test --workspace --no-fail-fast --lib -- --test-threads=1 conformance:: ::encrypted::))
	cargo test --workspace --no-fail-fast $(addprefix --test ,$(SUBJECTS)) -- --test-threads=1 \
		$(if $(ONLY),--include-ignored $(ONLY),$(addsuffix ::,$(TESTS)))

# Slower than all other tests together, and each machine takes a full CPU. THEME: alone, confinement, swarm, firewalls, doctor, encrypted, shutdown, takeover, packages.
# `packages` tests the packages, which are only built if this theme is named.
test-vm: deps $(if $(filter packages,$(THEME)),deb rpm) ## test reboots, power failures and network failures on virtual machines (THEME=name: only some; DEBIAN=trixie: that release)
	@deploy/scripts/deps.sh qemu-system-x86 mmdebstrap e2fsprogs kmod cpio xz-utils
	@cluster-tests/vm/image.sh $(CARGO_TARGET_DIR)/vm $(DEBIAN)
	cargo build --workspace $(STARTED) --bin rn-vm
	cargo test --workspace --test vm -- --ignored --nocapture --test-threads=1 $(THEME)

# The released commits are built once for all clones. A new line in cluster-tests/data/releases also gets its frozen fixtures.
test-upgrade bench-release: export RN_RELEASES ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/rn/releases
test-upgrade: export RN_RELEASE = $(COMMIT)
test-upgrade: deps ## take swarms from each released version to this build and back, under traffic (COMMIT=id: only from this one)
	@deploy/scripts/releases.sh $(RN_RELEASES)
	cargo build --workspace $(STARTED)
	cargo test --workspace --no-fail-fast --test operations -- --ignored --nocapture --test-threads=1

test-clients: BUILDX := $(CARGO_TARGET_DIR)/clients/buildx
test-clients: deps ## let docker-py, bollard, Traefik, compose, buildx, Ansible and dockerd judge rnd (needs root, PyPI, crates.io, conda-forge)
	cargo build --workspace $(STARTED)
	@deploy/scripts/test-clients.sh $(BIN)
	@[ -e $(BUILDX) ] || micromamba create -y -q -p $(BUILDX) -c conda-forge docker-buildx docker-compose >/dev/null
	@command -v buildkitd >/dev/null || echo "SKIPPED: the container rn-buildkit, for want of a buildkitd on the PATH"
	PATH=$(BUILDX)/bin:$$PATH cargo test --workspace --test docker -- --ignored buildx::$$(command -v buildkitd >/dev/null || echo running)

# Each simulation runs a whole cluster in one process, on a simulated network, disk and clock. The same seed gives the same run.
sim: deps ## simulate clusters with faults: SEEDS=n runs n seeds (100), SEED=k runs one and prints its trace, NODES=n counts the work among n nodes; OPTIMISED=1 for thousands
	cargo build --workspace $(if $(OPTIMISED),--release) --bin rn-sim
	$(if $(OPTIMISED),$(RELEASE),$(BIN))/rn-sim \
		$(if $(NODES),--quiet --nodes $(NODES),$(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),100) --first $(or $(FIRST),0)))

# A seed determines the steps, not their timing. The logs of a failed seed are kept in the target directory, below `chaos`.
chaos: deps ## run real daemons under random commands and faults: SEEDS=n runs n seeds (10), SEED=k runs one and prints its steps; KEEP=1 halts at a failure; SITE=name instead of the seed's
	cargo build --workspace $(STARTED) --bin rn-chaos
	$(BIN)/rn-chaos $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),10) --first $(or $(FIRST),0)) --rounds $(or $(ROUNDS),3) $(if $(KEEP),--keep)

# The logs of a failed seed are kept in the target directory, below `takeovers`.
takeovers: deps ## take generated Docker swarms over and back: SEEDS=n runs n seeds (10), SEED=k runs one and prints its commands
	cargo build --workspace $(STARTED) --bin rn-takeovers
	$(BIN)/rn-takeovers $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),10) --first $(or $(FIRST),0) --jobs $$(nproc))

builds: deps ## compare the images of generated Dockerfiles with dockerd's: SEEDS=n runs n seeds (100), SEED=k runs one
	cargo build --workspace $(STARTED) --bin rn-builds
	$(BIN)/rn-builds $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),100) --first $(or $(FIRST),0) --jobs $$(nproc))

hosts: deps ## compare generated hosts' routing with and without rn: SEEDS=n runs n seeds (20), SEED=k runs one
	cargo build --workspace $(STARTED) --bin rn-hosts
	$(BIN)/rn-hosts $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),20) --first $(or $(FIRST),0) --jobs $$(nproc))

diagnoses: deps ## let doctor judge generated stacks, healthy and with one fault: SEEDS=n runs n seeds (40), SEED=k runs one
	cargo build --workspace $(STARTED) --bin rn-diagnoses
	$(BIN)/rn-diagnoses $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),40) --first $(or $(FIRST),0) --jobs $$(nproc))

# The logs of a failed seed are kept in the target directory, below `borders`.
borders: deps ## compare packets with a model of generated rules for ports and ways out: SEEDS=n runs n seeds (12), SEED=k runs one; SITE=name instead of the seed's
	cargo build --workspace $(STARTED) --bin rn-borders
	$(BIN)/rn-borders $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),12) --first $(or $(FIRST),0) --jobs $$(nproc))

# Without a sanitizer, since that would need the nightly toolchain. cluster-tests/fuzz/ is a workspace of its own;
# it starts from the product's lock file, so that the versions which are shipped are the ones that are fuzzed.
fuzz: $(if $(TARGET),build-deps) ## fuzz a parser: TARGET=name, RUNS=n (1000000), DURATION=seconds; without TARGET, list the targets
	@$(call cargo-tool,fuzz,0.13.2)
	@cd cluster-tests/fuzz && if [ -z "$(TARGET)" ]; then cargo fuzz list; else \
	  cp --update ../../Cargo.lock . && mkdir -p corpus/$(TARGET) seeds/$(TARGET) && \
	  cargo fuzz run --sanitizer none $(TARGET) corpus/$(TARGET) seeds/$(TARGET) -- \
	    -runs=$(or $(RUNS),1000000) -max_total_time=$(or $(DURATION),0) -max_len=$(or $(MAX_LEN),65536) -rss_limit_mb=1024 -timeout=10; fi

# Each benchmark is a program that prints its results (BENCHES=name: only one). If one fails, the others still run.
# `nodes` has three parts: itself, `hollow` and `detector`. It comes last, because it enlarges the kernel's neighbour table, which is
# slower to read until the next boot. RocksDB is linked as in `install`, since that decides the memory figures.
BENCHES := containers published docker_api convergence throughput round_trips counting border names footprint readiness scale failover starved updates \
           probes edge sandbox volumes backends kernel raft_writes control_plane nodes

ifdef QUICK
bench: bench-release
else
bench: export RN_DOCKERD_SUITE ?= trixie
bench: build-deps ## run the benchmarks, each with a baseline (needs root; about two hours; QUICK=1: only bench-release)
	@deploy/scripts/deps.sh --tests keepalived
	cargo build --workspace --release $(STARTED) --bench '*'
	@failed=; for bench in $(patsubst nodes,nodes hollow detector,$(BENCHES)); do \
	  cargo bench -q --workspace --bench $$bench || failed="$$failed $$bench"; done; \
	if [ -n "$$failed" ]; then echo "could not measure:$$failed" >&2; exit 1; fi
endif

bench-kernel: build-deps ## the same on Debian's kernel, as in test-kernel (BENCHES=throughput, which then includes IPVS)
	@deploy/scripts/deps.sh flex bison bc ipvsadm
	@cluster-tests/kernel/build.sh $(dir $(RN_KERNEL))
	@$(MAKE) --no-print-directory bench BENCHES="$(if $(filter command%,$(origin BENCHES)),$(BENCHES),throughput)"

bench-release: build-deps ## print the headline figures as ratios to those of the last release (four minutes, after both are built)
	@deploy/scripts/deps.sh --tests
	@deploy/scripts/releases.sh $(RN_RELEASES)/optimised --last-optimised
	cargo build --workspace --release $(STARTED) --bench release
	RN_RELEASES=$(RN_RELEASES)/optimised cargo bench -q --workspace --bench release

release-check: ## run every check on this commit and print a table; goes on where it was interrupted (CHECKS="sim chaos": only these)
	@deploy/scripts/release-check.sh $(CARGO_TARGET_DIR) $(CHECKS)

check: deps $(PAGE_TOOLS) ## check formatting, lints, dependencies and licences without changing anything
	cargo fmt --all --check
	@deploy/scripts/deps.sh shellcheck flake8
	shellcheck deploy/scripts/{lint-packages,message-decisions,package,release-check,releases,unused-deps}.sh cluster-tests/data/old-nft/nft cluster-tests/clients/tools/{*.sh,start-postgres}
	@if command -v actionlint >/dev/null; then actionlint; else echo "SKIPPED: actionlint is not installed"; fi
	flake8 --max-line-length 150 cluster-tests/clients
	cd rnctl/page && npm run --silent check
	@$(call cargo-tool,machete,0.10.1)
	deploy/scripts/unused-deps.sh
	deploy/scripts/message-decisions.sh
	$(CLIPPY)
	@if cargo deny --version >/dev/null 2>&1; then cargo deny check licenses bans sources; \
	 else echo "SKIPPED: cargo deny is not installed (cargo install cargo-deny)"; fi

fmt: $(PAGE_TOOLS) ## format the code
	cd rnctl/page && npm run --silent fmt
	cargo fmt --all

install: build-deps ## build optimised programs and install them with the systemd unit below PREFIX (/usr/local)
	cargo build --release $(subst --bin,--package,$(PROGRAMS))
	@deploy/scripts/install.sh $(RELEASE) '$(DESTDIR)' $(PREFIX)
	@echo "installed; start it, or replace the old one, with: systemctl daemon-reload && systemctl enable rnd && systemctl restart rnd"

# Uses a build directory of its own, because the C++ library is linked statically.
packaged-programs:
	@deploy/scripts/deps.sh
	@deploy/scripts/package.sh programs $(PACKAGES) $(ROCKSDB)

dist: packaged-programs ## build an archive for other machines: programs, manual pages, systemd unit, deploy/scripts/install.sh
	@deploy/scripts/package.sh archive $(PACKAGES) $(ROCKSDB)

deb: packaged-programs ## build a package for Debian and Ubuntu
	@deploy/scripts/package.sh deb $(PACKAGES) $(ROCKSDB)

rpm: packaged-programs ## build a package for RHEL, its relatives and Amazon Linux
	@deploy/scripts/deps.sh rpm
	@deploy/scripts/package.sh rpm $(PACKAGES) $(ROCKSDB)

clean: ## remove the build directory
	rm -rf $(CURDIR)/target
