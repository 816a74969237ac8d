# Every target installs what it needs, keeps it outside the repository (KHACTL_CACHE, by default
# ~/.cache/khactl), says what it is doing, and is quick the second time.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help setup setup-build setup-test rocksdb kube node-binaries build cargo-config lab-build lab test-binaries test test-e2e test-all test-bench test-build test-long test-rollout test-upgrade test-releases lint lint-rust lint-others audit verify fix bench bench-clients bench-failover bench-load bench-balancer bench-backup bench-operations bench-leader-changes bench-nodes bench-routed chaos conformance fuzz soak sim package package-arm64 release release-test test-arm64 docs machine-test machine-test-node machine-test-recipe vagrant-test

ENV := source scripts/env
NEXTEST := cargo nextest run --locked --workspace
# With the targets that a plain `cargo test` leaves out, as in scripts/test.
EVERY_TEST := --lib --bins --test '*'
# Downloads run beside the compiler.
SIDE_BY_SIDE := --no-print-directory --jobs
# Tests in these binaries need root, namespaces or whole control planes.
PRIVILEGED := binary(/^(root_|e2e$$)/)
# End-to-end tests that only `make test-all` runs. docs/internals/testing.md says why.
ROLLOUT := (binary(e2e) and test(/^rollout::/))
UPGRADE := (binary(e2e) and test(/^upgrade::/))
QUICK := not ($(ROLLOUT) or $(UPGRADE) or test(/(^|::)long_/))
# These clusters take three to six minutes each, which CI cannot spare. `make test-long` runs them.
BEYOND_CI := (binary(e2e) and test(/^(bundle|impaired|leave|manifests|monitoring|operations|transfer|workers)::/))
# These simulations try every step of every operation, or every pair of operations, and take a minute each.
EXHAUSTIVE := (binary(plan) and test(/^(engine::(every_operation_(survives|can_be_paused)|an_abort_at_each)|conflicts::every_pair)/))
# The only cluster of `make test`.
BASICS := (binary(e2e) and test(=cluster::three_hosts_form_a_cluster_lose_one_and_are_restored_from_a_backup))
# `make test-all` runs test-long in these groups, so that an interrupted run loses less.
DATA := test(/^(backup|built_in|grown|histories|last_copy|lineage|rehearsal|repair|restore|restore_in_place|year)::/)
GROUP_unit := not binary(e2e)
GROUP_data := binary(e2e) and $(DATA)
GROUP_lifecycle := binary(e2e) and test(/^lifecycle::/)
GROUP_nodes := binary(e2e) and test(/^nodes::/)
GROUP_cluster := binary(e2e) and not ($(DATA) or test(/^(lifecycle|nodes)::/))
IN_GROUP = $(if $(GROUP),$(or $(GROUP_$(GROUP)),$(error GROUP must be unit, data, lifecycle, nodes or cluster)),all())
# What depends most on the release: flags, health endpoints, log lines and leader election.
PER_RELEASE := test(/^(cluster|supervision|config)::/)
# Long tests that run on the other releases too.
ALSO_PER_RELEASE := test(/^(config|external|resume|takeover)::|^lineage::long_a_range/)
# Lab nodes and workers need Kubernetes 1.32 or newer.
ANY_RELEASE := binary(e2e) and $(if $(BRIEF),$(PER_RELEASE),not test(/^(nodes|workers|lifecycle::upgrade)::/)) and ($(QUICK) or $(ALSO_PER_RELEASE))
# Scripts that are newer than the check.
SHELLCHECKED := .ci/run scripts/rustc-wrapper scripts/test scripts/kubeadm scripts/bench \
  scripts/vocabulary scripts/machine-image scripts/vagrant \
  $(filter-out %.py %.txt %/fetch/mirror %/hosts,$(wildcard scripts/*/*)) \
  packaging/check-libraries packaging/label-bundles packaging/keep-firewalld-services \
  packaging/fence-agent ansible/roles/khactl/files/import ansible/roles/khactl/files/refuse-old-agent \
  tests/bmc/recipe.sh tests/storage/prepare.sh tests/conformance/*.sh \
  tests/tests/e2e/firewalld.sh tests/tests/e2e/nodes/registries.sh tests/tests/e2e/rollout/*.sh \
  crates/lab/src/node/*.sh crates/lab/src/routed/*.sh \
  vagrant/docker/boot vagrant/docker/install-packages
KHACTL_NODES ?= $(or $(KHACTL_WORKERS),2)
RELEASES ?= v1.30.3 v1.31.4 v1.32.3 v1.33.4

##@ Getting started

help: ## list the targets
	@sed -n 's/^##@ \(.*\)/\n\1/p; s/^\([a-z0-9-]*\):.*## \(.*\)/  make \1\t\2/p' Makefile | expand -t 26

lab-build:
	@$(MAKE) $(SIDE_BY_SIDE) build node-binaries COMPILE_STAGE='scripts/build/stage build "compiling khad, khavip, khanode, khactl and the lab; the last few steps take longest"'

lab: lab-build ## start three hosts and two nodes, kill the VIP holder, the leader and a node, print the outage of the API and of a web application
	@$(ENV); "$$KHACTL_PROGRAMS/khactl" lab demo --nodes $(KHACTL_NODES)

test: ## unit and property tests, and one cluster that loses a host and is restored from a backup (as root)
	@$(MAKE) $(SIDE_BY_SIDE) test-binaries kube
	@scripts/test --no-root-tests '$(QUICK) and (not (binary(e2e) or $(EXHAUSTIVE)) or $(BASICS))'

##@ Developing

setup: setup-build
	@scripts/build/stage setup-tests "installing the tools for the tests" scripts/setup

setup-test: setup-build
	@scripts/build/stage setup-tests "installing the test runner" scripts/setup test

setup-build:
	@scripts/build/stage setup "installing the missing system packages" scripts/setup build

rocksdb: setup-build
	@scripts/build/stage rocksdb "fetching RocksDB, or compiling it where micromamba is not installed (once)" scripts/build/rocksdb

kube: setup-build ## fetch Kubernetes 1.34.3 and the newest etcd 3.5, as a bundle in the cache
	@scripts/build/stage kube "fetching Kubernetes and etcd (once)" scripts/kube

node-binaries: kube
	@[ $(KHACTL_NODES) = 0 ] || scripts/build/stage nodes "fetching the kubelet, containerd and the images (once)" scripts/fetch/node-binaries

# Naming a test, a small one, gives the dependencies the features that they have in the tests' build, so that neither build repeats the other.
build: rocksdb ## compile khad, khavip, khanode, khactl and khactl-lab
	@$(ENV); $(COMPILE_STAGE) cargo build --locked --workspace --bin khad --bin khavip --bin khanode --bin khactl --bin khactl-lab --test root_realtime

cargo-config: rocksdb ## let plain cargo and editors use the cache's RocksDB and build directory, through .cargo/config.toml
	@mkdir -p .cargo
	@$(ENV); set -o noclobber; printf '[build]\ntarget-dir = %s\n\n[env]\nROCKSDB_LIB_DIR = %s\nROCKSDB_STATIC = "1"\n' \
	  "$$(jq -n env.CARGO_TARGET_DIR)" "$$(jq -n env.ROCKSDB_LIB_DIR)" >.cargo/config.toml

test-binaries: setup-test rocksdb
	@$(ENV); scripts/build/stage tests "compiling the tests" $(NEXTEST) --exclude khactl-bench $(EVERY_TEST) --no-run

test-build: setup
	@$(MAKE) $(SIDE_BY_SIDE) test-binaries node-binaries

fix: rocksdb ## format the code, apply automatic lint fixes and regenerate docs/reference
	@$(ENV); cargo clippy --fix --workspace --all-targets --allow-dirty --allow-staged
	@$(ENV); cargo clippy --fix --workspace --test '*' --allow-dirty --allow-staged
	@$(ENV); cargo fmt --all

	@$(ENV); KHACTL_WRITE_REFERENCE=1 cargo test --locked --quiet --workspace --test documents -- reference

lint: rocksdb ## read-only checks: format, lints, workflows, dependencies, docs and their book, playbooks
	@scripts/setup verify
	@$(MAKE) $(SIDE_BY_SIDE) lint-rust lint-others

lint-rust:
	@echo "lint: Rust's format and lints"
	@$(ENV); cargo fmt --all --check
	@$(ENV); cargo clippy --locked --workspace --all-targets -- -D warnings
	@$(ENV); cargo clippy --locked --workspace --test '*' -- -D warnings
	@echo "lint: dependencies"
	@$(ENV); cargo deny --locked --log-level warn check bans licenses sources
	@$(ENV); if compgen -G "$${CARGO_HOME:-$$HOME/.cargo}/advisory-dbs/*/crates" >/dev/null; then cargo deny --locked check --disable-fetch advisories; \
	  else echo "lint: advisories are skipped until 'make audit' has downloaded their database"; fi
	@$(ENV); scripts/layers
	@echo "lint: Rust's docs"
	@$(ENV); RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --document-private-items --quiet

lint-others:
	@echo "lint: scripts, workflows and the manual"
	@shellcheck --external-sources $(SHELLCHECKED)
	@scripts/lint/python packaging/sbom.py packaging/licenses.py scripts/benchmarks/backup.py scripts/machine/writer.py crates/lab/src/impair/delay.py tests/src/grown/evict.py tests/bmc/simulator.py tests/storage/driver.py ansible/plugins/filter/node_settings.py $(patsubst %,ansible/tests/%_test.py,confirm context fencing join node node_settings private_spec routed) tests/conformance/*.py
	@python3 -B tests/conformance/report_test.py --quiet
	@scripts/vocabulary
	@scripts/harness/browser lint
	@scripts/lint/monitoring
	@scripts/lint/workflows
	@scripts/build/book
	@echo "lint: rollout"
	@scripts/harness/ansible lint
	@scripts/vagrant check

audit: ## download the RustSec database, and check the dependencies for security advisories
	@scripts/setup verify
	@$(ENV); cargo deny --locked check advisories

verify: lint ## run lint and the tests that do not need root
	@echo "verify: tests that do not need root"
	@$(ENV); $(NEXTEST) --exclude khactl-bench --profile ci --run-ignored all

docs: setup ## build the documentation as a book into book/ in the cache
	@scripts/setup docs
	@scripts/build/book

##@ Packaging

package: setup-build ## build the release .deb, RPM and tarball, and the lab's archive, into packages/ in the cache
	@scripts/build/rocksdb-source
	@echo "package: compiling the release build (about 45 minutes on two slow cores, the first time)"
	@KHACTL_ROCKSDB=source $(ENV); cargo build --locked --release -p khactl-agent -p khactl-vip -p khactl-node -p khactl -p khactl-lab-cli --bins
	@packaging/build

package-arm64: ## cross-compile the packages for arm64 into arm64/packages/ in the cache
	@scripts/setup arm64
	@scripts/build/arm64 package

# A wrong tag or a missing changelog section fails before the build.
release: ## write the packages, a bill of materials, checksums and release notes into release/ in the cache
	@scripts/release/files notes >/dev/null
	@$(MAKE) --no-print-directory package
	@scripts/release/files collect

release-test: setup node-binaries ## install the files of `make release` on test hosts, create a cluster from a local mirror and check it (as root)
	@scripts/release/test

##@ Longer tests

test-e2e: test-build ## the root tests, the exhaustive simulations, and clusters that go through the main paths; CI runs it after `make test` (as root)
	@scripts/test '$(QUICK) and ($(PRIVILEGED) or $(EXHAUSTIVE)) and not ($(BASICS) or $(BEYOND_CI))'

test-all: ## everything: test-long, test-bench, test-upgrade, test-rollout and a few end-to-end tests on each other release; resumes if interrupted
	@scripts/suites/parts $(foreach group,unit data lifecycle nodes cluster,'test-long GROUP=$(group)') test-bench test-upgrade test-rollout \
	  $(foreach release,$(RELEASES),'test-releases RELEASES=$(release) BRIEF=1')

test-long: setup rocksdb kube ## the tests of `make test` and `make test-e2e` with repetitions and every variation, and Kubernetes 1.20
	@scripts/setup browser
	@scripts/harness/browser setup
	@scripts/harness/oidc setup
	@scripts/harness/bmc setup
	@scripts/setup storage
	@KHACTL_ALL=1 KHACTL_SIM_SEEDS=$${KHACTL_SIM_SEEDS:-100000} KHACTL_SIM_SECONDS=$${KHACTL_SIM_SECONDS:-180} \
	  KHACTL_LIFECYCLE_SEEDS=$${KHACTL_LIFECYCLE_SEEDS:-100} scripts/test '$(IN_GROUP) and not ($(ROLLOUT) or $(UPGRADE))'

test-bench: setup rocksdb ## unit tests of the benchmarks, which `make test` does not compile
	@$(ENV); $(NEXTEST) --profile ci -E 'package(khactl-bench)'

test-upgrade: setup rocksdb kube ## upgrade clusters of 0.7.0 one host at a time and back, and one of 0.1.0 with khad stopped
	@scripts/fetch/released
	@scripts/harness/bmc setup
	@scripts/test '$(UPGRADE)'

test-rollout: setup rocksdb kube ## test the packages, the playbooks and the manual's installation on hosts with systemd
	@scripts/fetch/released 161d3b75
	@scripts/test '$(ROLLOUT)'

test-releases: setup rocksdb ## run the end-to-end tests with other Kubernetes releases (RELEASES), twenty minutes each
	@$(ENV); for release in $(RELEASES); do scripts/kube "$$release"; \
	  KHACTL_NODES=0 KHACTL_BUNDLE="$$KHACTL_CACHE/kube/bundles/$$release" scripts/test '$(ANY_RELEASE)'; done

test-arm64: build package-arm64 ## run three arm64 agents under qemu-user (as root)
	@scripts/build/arm64 test

soak: build kube ## long-running tests: a thousand crashes, a kill at every step, every VIP fault twenty times
	@scripts/fetch/released
	@scripts/setup browser
	@scripts/harness/browser setup
	@scripts/harness/oidc setup
	@scripts/harness/bmc setup
	@scripts/setup storage
	@KHACTL_SOAK=1 KHACTL_CRASH_ROUNDS=1000 KHACTL_SIM_SEEDS=10000000 NEXTEST_PROFILE=soak scripts/test '$(PRIVILEGED) or test(/^simulation::/)'

chaos: setup build kube ## random faults and commands under a writer and the VIP oracle (KHACTL_CHAOS_MINUTES, KHACTL_SEED; as root)
	@scripts/harness/bmc setup
	@$(ENV); cargo build --locked --workspace --bin khactl-chaos --test root_realtime
	@$(ENV); "$$CARGO_TARGET_DIR/debug/khactl-chaos" --logs "$$KHACTL_CACHE/chaos"

conformance: setup build kube ## run upstream's 1.20 conformance tests on labs with nodes (FOCUS, PROCESSES, KUBE_ROUTER; as root)
	@FOCUS='$(subst ','\'',$(value FOCUS))' scripts/suites/conformance

fuzz: ## fuzz each of our parsers for five minutes (KHACTL_FUZZ_SECONDS, TARGETS)
	@scripts/setup fuzz
	@scripts/suites/fuzz $(TARGETS)

sim: setup ## simulate the lease with five million seeds, and the life cycle with 100,000 (KHACTL_SIM_SEEDS, KHACTL_LIFECYCLE_SEEDS, KHACTL_SIM_FIRST)
	@$(ENV); KHACTL_SIM_SEEDS=$${KHACTL_SIM_SEEDS:-5000000} cargo nextest run --locked --profile soak -p khactl-lease --no-capture -E 'test(/^simulation::no_seed/)'
	@$(ENV); KHACTL_LIFECYCLE_SEEDS=$${KHACTL_LIFECYCLE_SEEDS:-100000} cargo test --locked --release -p khactl-plan --test plan -- --nocapture lifecycle::

machine-test: rocksdb machine-test-node machine-test-recipe machine-test-cluster ## tests that need a Debian kernel: the next three, VLANs, bonds, the cgroup CPU controller
	@scripts/setup vagrant
	@scripts/machine/kernel-tests test

machine-test-node: $(if $(KHACTL_PROGRAMS),,build) kube ## join a QEMU machine with systemd and containerd 2 from the .deb; check its memory, metrics, reboot and reset (as root)
	@scripts/setup machine
	@scripts/machine/node

machine-test-recipe: $(if $(KHACTL_PROGRAMS),,build) kube ## run the README's commands for real hosts on such a machine; check a reboot, its CPU shares and reset (as root)
	@scripts/setup machine
	@scripts/machine/recipe

machine-test-cluster: $(if $(KHACTL_PROGRAMS),,build) kube ## put three hosts with their own kernels through power cuts, a reboot and clock steps under writers (as root)
	@scripts/setup cluster
	@scripts/machine/cluster

vagrant-test: $(if $(KHACTL_PROGRAMS),,package) kube ## start three hosts with Vagrant (libvirt, or Docker without KVM), halt the VIP's holder and replace a host (as root)
	@scripts/setup vagrant
	@scripts/vagrant test

##@ Benchmarks

bench: build kube package bench-balancer ## benchmark the release build and its balancer against manually started components; writes bench/results
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/bench khactl-bench --into bench/results
	@echo "bench: client impact of a killed API server; bench-failover covers all faults"
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" KHACTL_BENCH_ROUNDS="$${KHACTL_BENCH_ROUNDS:-5}" \
	  scripts/bench khactl-bench-failover --contenders khactl-lan,khactl-fast \
	  --only apiserver-killed,apiserver-killed-loopback --fresh --journal "$$KHACTL_CACHE/bench-failover/bench.jsonl"

bench-clients: build kube package ## compare the client impact of a lost host with keepalived and haproxy (about an hour); writes bench/results
	@scripts/setup failover
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/bench khactl-bench-failover clients --into bench/results

bench-failover: build kube package ## compare failover with keepalived and haproxy, twenty rounds per fault (about two hours); writes bench/results
	@scripts/setup failover
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/bench khactl-bench-failover --into bench/results

bench-load: build kube package ## check that the VIP does not move under CPU load and disk stalls (ten minutes per profile)
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/bench khactl-bench-failover load --into bench/results

bench-balancer: build package ## compare the balancer's release build with haproxy (about five minutes); writes bench/results
	@scripts/setup balancer
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/bench khactl-bench-balancer --into bench/results

bench-backup: build kube package ## measure backup, restore, segment lag and khad's memory at 200 MiB and 2 GiB against the manual procedure
	@$(ENV); for mib in 200 2048; do KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/benchmarks/backup "$$mib"; done

bench-operations: build kube package ## measure what every routine operation costs writers and watches, with 50, 500 and 1,500 MiB in etcd (about an hour, and 20 GiB of memory)
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/bench khactl-bench-operations

bench-leader-changes: build kube package ## measure how long writers wait when etcd's leader is interrupted, and when its leadership is moved, beside 0.7.0 (twenty minutes)
	@scripts/fetch/released 161d3b75
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/bench khactl-bench-leader-changes

bench-nodes: build kube package ## measure a node's join, its idle agent, a Pod's watch over a lost host, and 1,000 simulated node agents
	@scripts/harness/bmc setup
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/bench khactl-bench-nodes

bench-routed: setup build kube package ## measure a routed VIP's outage after a lost holder and in a handover, with and without BFD; writes docs/benchmarks.md
	@$(ENV); KHACTL_PROGRAMS="$$CARGO_TARGET_DIR/release" scripts/bench khactl-bench-failover routed --into docs/benchmarks.md
