# `make lab` brings up a five-host cluster on this machine; `make test` runs the tests. Both install what is missing.
SHELL := /bin/bash
VENV ?= .venv
# Prefer the distribution's interpreter: it has optimisations that a self-compiled one usually lacks, which make the
# managers up to a sixth faster.
PYTHON ?= $$(for python in /usr/bin/python3 python3; do $$python -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
  2>/dev/null && echo $$python && break; done || echo python3)
PY := $(VENV)/bin/python
export PATH := $(abspath $(VENV))/bin:$(PATH)
# Tests and labs start thousands of processes, and each would compile all it imports.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: build
build: $(VENV)/.ready
	@deploy/turn-off-services.sh
	@$(PY) proto/generate.py
	@$(PY) -m compileall -q proto common cli engine manager worker agent_runtime deploy

# Created again when it no longer works, as when its Python was removed. It names the interpreter by its real path, so that
# an upgrade of the distribution does not change the Python of a running node.
$(VENV)/pyvenv.cfg: FORCE
	@$(PY) -c 'import pip' 2>/dev/null || \
	  { deploy/install-prerequisites.sh && rm -f $(VENV)/bin/python* && $$(realpath $$(command -v $(PYTHON))) -m venv $(VENV); }

.PHONY: FORCE

$(VENV)/.ready: $(VENV)/pyvenv.cfg pyproject.toml setup.py requirements.lock agent_runtime/kernel/_executor.c agent_runtime/kernel/_init.c \
  agent_runtime/kernel/_unlocked.c manager/raft/disk/_disk_writer.c manager/store/_untrack.c manager/_huge_pages.c
	@deploy/install-prerequisites.sh
	@$(PY) deploy/package/locked.py grpcio-tools > $(VENV)/node.lock
	@$(PY) -m pip install --quiet --disable-pip-version-check -r $(VENV)/node.lock
	@$(PY) proto/generate.py
	@mkdir -p build/tree/pyswarm && for package in proto common cli engine manager worker agent_runtime deploy; do ln -sfn ../../../$$package build/tree/pyswarm/$$package; done
	@$(PY) -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation -e .
	@touch $@

# xterm.js, for the dashboard's terminal. `make lab` and `make dev` go on without it; packages and browser tests need it.
XTERM = $(PY) -m pyswarm.deploy.package.xterm
.PHONY: xterm
xterm: build
	@command -v npm > /dev/null || deploy/install-prerequisites.sh npm
	@$(XTERM)

# `build` installs what a node and a lab need. This adds what tests, benchmarks and lint need.
.PHONY: dev
dev: build $(VENV)/.ready-for-tests
	@$(PY) proto/generate.py
	@$(PY) -m compileall -q tests
	@$(XTERM) --optional

$(VENV)/.ready-for-tests: $(VENV)/pyvenv.cfg requirements.lock | $(VENV)/.ready
	@$(PY) deploy/package/locked.py '[dev]' > $(VENV)/dev.lock
	@$(PY) -m pip install --quiet --disable-pip-version-check -r $(VENV)/dev.lock
	@touch $@

# What only long tests need: Playwright, and moto and cfn-lint, which replace AWS.
.PHONY: long-prerequisites
long-prerequisites: test-prerequisites xterm $(VENV)/.ready-for-long-tests

$(VENV)/.ready-for-long-tests: $(VENV)/pyvenv.cfg requirements.lock | $(VENV)/.ready-for-tests
	@$(PY) -m pip install --quiet --disable-pip-version-check --no-compile -r requirements.lock
	@touch $@

# A wheel, a pure wheel for macOS and Windows, an sdist, and for each of PYTHONS a tarball and a .deb, in dist/: docs/guides/installing.md.
# With micromamba, also the archive for Windows workers.
PYTHONS ?= $(abspath $(PY))
.PHONY: package
package: build xterm $(VENV)/.ready-for-packages
	@deploy/install-prerequisites.sh binutils
	@$(PY) -m pyswarm.deploy.package --windows $(PYTHONS)

# This pip is run by each of PYTHONS, and Debian 12's fails under 3.12 and later.
$(VENV)/.ready-for-packages: $(VENV)/pyvenv.cfg requirements.lock | $(VENV)/.ready
	@$(PY) deploy/package/locked.py pip > $(VENV)/package.lock
	@$(PY) -m pip install --quiet --disable-pip-version-check -r $(VENV)/package.lock
	@touch $@

# --- a lab cluster on this machine: three managers, two workers, a registry, the example stack

MANAGERS ?= 3
WORKERS ?= 2

.PHONY: lab lab-down
lab: build
	@deploy/install-prerequisites.sh --lab
	@$(XTERM) --optional
	@pyswarm lab up --managers $(MANAGERS) --workers $(WORKERS)

lab-down: build
	@pyswarm lab down --if-exists

# --- tests; docs/testing.md describes each target

# The wrapper removes what an interrupted run leaves on the machine.
PYTEST = $(PY) tests/run_with_cleanup.py $(PY) -m pytest
# More workers than the two cores that the times are stated for: many tests wait. tests/conftest.py groups the tests.
PARALLEL = -n 4 --dist loadgroup

.PHONY: test-prerequisites
test-prerequisites: dev
	@deploy/install-prerequisites.sh --node --lab --tests

TESTS ?= tests
.PHONY: test test-long test-quick test-e2e lint
test: test-prerequisites
	@$(PYTEST) -q $(PARALLEL) $(TESTS) -m "not long"

# Tests that take more than about two seconds, and most end-to-end tests. CI runs them.
test-long: long-prerequisites
	@$(PYTEST) -q $(PARALLEL) $(TESTS) -m "long and not thorough"

test-quick: test-prerequisites
	@$(PYTEST) -q $(PARALLEL) $(TESTS) -m "not kernel and not e2e and not long"

test-e2e: test-prerequisites
	@$(PYTEST) -q tests/e2e

# The end-to-end suites that have targets of their own. A failing suite does not stop the others.
E2E_SUITES = test-upgrade test-volumes test-routes test-kubernetes test-identity test-operations test-windows walks
.PHONY: test-e2e-all
test-e2e-all:
	@$(MAKE) --keep-going --jobs=1 $(E2E_SUITES)

# The procedures of docs/guides/operating-managers.md after 120 days, on new disks and full ones; needs the git history.
.PHONY: walks
walks: test-prerequisites
	@$(PYTEST) -q tests/e2e/walks.py $(OPTIONS)

# A lab of the last release, built from the repository's history, is upgraded node by node under load.
.PHONY: test-upgrade
test-upgrade: test-prerequisites
	@$(PYTEST) -q tests/e2e/upgrade.py $(OPTIONS)

# Users, contexts, the audit log, external CAs and root rotation on labs, with the real cfssl, OpenSSH and Docker client.
.PHONY: test-identity
test-identity: test-prerequisites
	@$(PYTEST) -q tests/e2e/identity/*.py $(OPTIONS)

# Remote exec, statistics, the dashboard, metrics and autoscaling on labs, with the real psql, Chromium and Prometheus.
.PHONY: test-operations
test-operations: long-prerequisites
	@$(PYTEST) -q tests/e2e/operations/*.py $(OPTIONS)

# Manifests on labs, with the real Helm, Kustomize, etcd and PostgreSQL. Helm and Kustomize need micromamba.
.PHONY: test-kubernetes
test-kubernetes: long-prerequisites
	@$(PY) tests/lib/manifest_tools.py
	@$(PYTEST) -q tests/e2e/kubernetes/*.py $(OPTIONS)

# PostgreSQL and SQLite through moves, failovers and the loss of all machines; real S3 and Blob servers. Needs micromamba.
.PHONY: test-volumes
test-volumes: test-prerequisites
	@$(PY) tests/lib/backup_stores.py
	@$(PYTEST) -q tests/e2e/volumes/*.py $(OPTIONS)

# Routes on labs, with the real HAProxy, Pebble and Helm. Helm needs micromamba.
.PHONY: test-routes
test-routes: test-prerequisites
	@$(PY) tests/lib/manifest_tools.py
	@$(PYTEST) -q tests/e2e/routes/*.py $(OPTIONS)

# Workers that use Docker Engine: on Linux, and with the Windows archive under Wine. Needs micromamba.
.PHONY: test-windows
test-windows: test-prerequisites
	@deploy/install-prerequisites.sh binutils wine wine64
	@$(PYTEST) -q tests/e2e/windows/*.py $(OPTIONS)

# The README's picture of the dashboard, from a lab: about two minutes, most of it waiting for usage history.
.PHONY: screenshot
screenshot: long-prerequisites
	@deploy/install-prerequisites.sh fonts-inter
	@$(PY) tests/run_with_cleanup.py $(PY) tests/screenshot.py

# The tests that are too slow for CI, both simulators with new seeds, and both modes of the nemesis in full.
.PHONY: test-thorough
test-thorough: long-prerequisites
	@$(PYTEST) -q $(PARALLEL) $(TESTS) -m thorough
	@$(MAKE) sim sim-cluster SEED=$$(date +%s)
	@$(MAKE) nemesis OPTIONS='--chunk 50 --minutes 10'
	@$(MAKE) nemesis-gray

# Seeded sequences of commands and faults around a site with PostgreSQL: 1,000 steps. `make test-long` includes a short run.
.PHONY: test-lifecycle
test-lifecycle: test-prerequisites
	@$(PY) tests/run_with_cleanup.py $(PY) tests/e2e/lifecycle.py $(OPTIONS)

# Inject faults into real managers and check their clients' histories. `make test-long` includes a short run.
ROUNDS ?= 1000
JOBS ?= 4
.PHONY: nemesis
nemesis: test-prerequisites
	@$(PY) tests/e2e/nemesis.py --rounds $(ROUNDS) --managers $(MANAGERS) --jobs $(JOBS) $(OPTIONS)

# Half-broken nodes on a lab: each must be repaired or reported within 30 s. The short form has one fault of each kind
# but clocks, which tests/e2e/test_clones_and_clocks.py covers.
.PHONY: nemesis-gray nemesis-gray-short
nemesis-gray: test-prerequisites
	@$(PY) tests/run_with_cleanup.py $(PY) tests/e2e/nemesis.py --gray --rounds 17 $(OPTIONS)

nemesis-gray-short:
	@$(MAKE) nemesis-gray OPTIONS='--rounds 6 --kinds stop-runtime,disk-full,sysctl-forwarding,link-bridge,route-overlay,clone'

# The consensus code on a virtual clock, network and disk: SEEDS runs, starting at SEED.
SEEDS ?= 2000
SEED ?= 0
.PHONY: sim
sim: dev
	@$(PY) tests/sim/run.py --seeds $(SEEDS) --first $(SEED) $(OPTIONS)

# Whole clusters on a virtual clock: deaths, blips, leader changes, updates.
.PHONY: sim-cluster
sim-cluster: dev
	@$(PY) tests/sim/run_cluster.py --seeds $(SEEDS) --first $(SEED) $(OPTIONS)

# Kill the runtime daemon at each step of a container's lifecycle, and its spawner at random. CI runs a few rounds.
.PHONY: kills
kills: test-prerequisites
	@KILL_ROUNDS=$(ROUNDS) $(PYTEST) -q -s --timeout 0 tests/agent_runtime/container/test_killed_anywhere.py

# The same at each step of a build, a commit and a prune of the build cache.
.PHONY: kills-build
kills-build: test-prerequisites
	@KILL_PLACES=0 $(PYTEST) -q -s -m long --timeout 0 tests/agent_runtime/builder/test_killed_builds.py

# Damaged layer archives and any config.json, many more than `make test` tries.
EXAMPLES ?= 20000
.PHONY: fuzz
fuzz: test-prerequisites
	@FUZZ_EXAMPLES=$(EXAMPLES) $(PYTEST) -q --timeout 0 tests/agent_runtime/image/layers/test_extract_fuzz.py \
	  tests/agent_runtime/bundle/test_config_validation.py

# A node in a virtual machine with Debian, systemd and cgroup v2 alone: docs/guides/virtual-machine.md. Not part of `make test`.
VM_PACKAGES = mmdebstrap qemu-system-x86 qemu-system-arm gcc-aarch64-linux-gnu libc6-dev-arm64-cross
.PHONY: vm-test
vm-test: test-prerequisites
	@deploy/install-prerequisites.sh $(VM_PACKAGES)
	@$(PYTEST) -q tests/vm $(OPTIONS)

# `pyswarm deploy` on mocks of AWS and Azure, whose machines are virtual ones here: docs/guides/cloud-machines.md.
.PHONY: cloud-test
cloud-test: long-prerequisites
	@deploy/install-prerequisites.sh binutils mmdebstrap qemu-system-x86 openssh-client
	@$(PYTEST) -q -s tests/cloud $(OPTIONS)

# What `make package` builds, installed in throw-away Debians, by pip, and under systemd in a virtual machine. Debian 13
# needs a Python 3.13 among PYTHONS. The short form, for CI: the .deb on a copy of this machine in memory.
.PHONY: test-package test-package-short
test-package: test-prerequisites package
	@deploy/install-prerequisites.sh mmdebstrap slirp4netns
	@PYSWARM_PACKAGES=$(CURDIR)/dist PYTHONS="$(PYTHONS)" $(PYTEST) -q tests/package tests/vm/test_package.py $(OPTIONS)

test-package-short: test-prerequisites xterm
	@$(PYTEST) -q tests/package -k "checksums or copy-deb or data_files"

# HEAD on newly installed Debian 12, 13 and testing, then under QEMU with AppArmor and on arm64. The short form, for CI:
# `make lab` and some of the tests on Debian 13.
.PHONY: test-platforms test-platforms-short
PLATFORM_PACKAGES ?= $(CURDIR)/build/platforms/$(shell git rev-parse --short HEAD)
test-platforms: test-prerequisites xterm
	@deploy/install-prerequisites.sh slirp4netns $(VM_PACKAGES)
	@$(PY) tests/run_with_cleanup.py $(PY) tests/platforms/build_packages.py $(PLATFORM_PACKAGES)
	@PYSWARM_PACKAGES=$(PLATFORM_PACKAGES) $(PYTEST) -v tests/platforms tests/package/test_distribution_upgrade.py \
	  tests/vm/test_debian_13.py tests/vm/test_arm_worker.py -k "not short_run" $(OPTIONS)

test-platforms-short: test-prerequisites
	@deploy/install-prerequisites.sh mmdebstrap slirp4netns
	@$(PYTEST) -q tests/platforms -k short_run

# The test suites of crun, runc and podman, run on our runtime, and Docker commands compared with runc.
SUITES ?= crun runc podman docker
.PHONY: test-peers
test-peers: test-prerequisites
	@set -e; for suite in $(SUITES); do $(PY) tests/peers/$${suite}_suite.py $(OPTIONS); done

# Builds compared with dockerd's, images to and from docker, podman and skopeo, SIGKILL at each step. `make test-long`
# runs a sample. DOCKERFILES=FOLDER also compares our parser with BuildKit's on those files.
.PHONY: test-images
test-images: test-prerequisites
	@ALL_IMAGES=1 $(PYTEST) -q tests/peers/images tests/agent_runtime/image/test_killed_image_store.py \
	  tests/agent_runtime/builder/test_killed_builds.py $(OPTIONS)
	@$(if $(DOCKERFILES),$(PY) tests/peers/images/dockerfiles.py $(DOCKERFILES))

# Docker's real clients against our engine, compared with dockerd's recorded answers. OPTIONS=--short is CI's part.
.PHONY: test-clients
test-clients: test-prerequisites
	@$(PY) tests/peers/docker_api/run.py $(OPTIONS)

lint: dev
	@ruff check .
	@ruff format --check --quiet .
	@mypy
	@$(PY) tests/architecture/client_types.py
	@lint-imports --no-cache

# Generated reference pages: commands and their flags, keys of stack files, fields of Docker's API.
.PHONY: docs
docs: dev
	@$(PY) docs/generate.py
	@$(PY) tests/peers/docker_api/fields.py --write-page

# --- benchmarks: each prints a table, and as its last line one JSON object of named figures

# Compared with SwarmKit, compiled from Debian's source of docker.io; the script names the packages that this needs.
.PHONY: bench-scheduler
bench-scheduler: dev
	@$(PY) tests/bench/scheduler.py $(OPTIONS)

# Compared with etcd; needs the Debian packages etcd-server, golang-go and golang-etcd-server-dev.
.PHONY: bench-consensus
bench-consensus: dev
	@$(PY) tests/bench/consensus.py $(OPTIONS)

# Deaths and blips on a lab of six hosts: OPTIONS='--kills 50 --blips 100' for the figures of docs/reference.
.PHONY: bench-failover
bench-failover: test-prerequisites
	@$(PY) tests/bench/failover.py $(OPTIONS)

# Compared with Docker Swarm.
.PHONY: bench-convergence
bench-convergence: test-prerequisites
	@$(PY) tests/bench/convergence.py $(OPTIONS)

# Three real managers, simulated agents on the real protocol; OPTIONS='--agents 100 --tasks 3000' for one small size.
.PHONY: bench-scale
bench-scale: dev
	@$(PY) tests/bench/scale.py $(OPTIONS)

# The leader of 1,000 agents stalls while the cluster fills, and busy loops take the processors for 90 s.
.PHONY: bench-overload
bench-overload: dev
	@$(PY) tests/bench/overload.py $(OPTIONS)

# A root rotation with 1,000 simulated agents.
.PHONY: bench-rotation
bench-rotation: dev
	@$(PY) tests/bench/rotation.py $(OPTIONS)

# Remote exec, compared with a local one and with plain gRPC; the cost of usage samples.
.PHONY: bench-operations
bench-operations: test-prerequisites
	@$(PY) tests/bench/operations.py $(OPTIONS)

# Snapshots, standbys, moves, backups and restores, compared with rsync, btrfs send, a restart and restic by hand.
.PHONY: bench-volumes
bench-volumes: test-prerequisites
	@deploy/install-prerequisites.sh rsync
	@$(PY) tests/run_with_cleanup.py $(PY) tests/bench/volumes.py $(OPTIONS)

# Requests through a route, compared with HAProxy configured by hand and with Traefik, which needs micromamba.
.PHONY: bench-routes
bench-routes: test-prerequisites
	@deploy/install-prerequisites.sh wrk
	@$(PY) tests/run_with_cleanup.py $(PY) tests/bench/routes.py $(OPTIONS)

# Translating 1,000 and 10,000 Kubernetes objects, compared with only loading their YAML.
.PHONY: bench-kubernetes
bench-kubernetes: test-prerequisites
	@$(PY) tests/bench/kubernetes.py $(OPTIONS)

# Everyday commands, compared with Docker's CLI on the same node.
.PHONY: bench-cli
bench-cli: test-prerequisites
	@$(PY) tests/bench/cli.py $(OPTIONS)

# Steps of every decider and parser at three sizes; OPTIONS='--largest 150000' goes up to the clusters that are promised.
.PHONY: bench-growth
bench-growth: dev
	@$(PY) tests/bench/growth.py $(OPTIONS)

.PHONY: bench-store
bench-store: dev
	@$(PY) tests/bench/store_scale.py $(OPTIONS)

# Compared with crun, runc, podman and Docker.
.PHONY: bench-runtime
bench-runtime: test-prerequisites
	@$(PY) tests/bench/runtime.py $(OPTIONS)

# Compared with Docker's overlay network, on two nodes each.
.PHONY: bench-network
bench-network: test-prerequisites
	@$(PY) tests/bench/network.py $(OPTIONS)

# Docker's client against our engine and against dockerd.
.PHONY: bench-engine
bench-engine: test-prerequisites
	@$(PY) tests/bench/engine.py $(OPTIONS)

# Pull, push, save and build compared with Docker and podman; twenty nodes compared with a registry; shared layers.
.PHONY: bench-images
bench-images: test-prerequisites
	@$(PY) tests/bench/images.py $(OPTIONS)

# A manager's cost of sending 100,000 endpoints to 5,000 nodes.
.PHONY: bench-network-news
bench-network-news: dev
	@$(PY) tests/bench/network_news.py $(OPTIONS)

# A task's log from another node, in a lab of two hosts.
.PHONY: bench-logs
bench-logs: test-prerequisites
	@$(PY) tests/bench/logs.py $(OPTIONS)

.PHONY: lock
lock: $(VENV)/pyvenv.cfg
	@$(PY) -m pip install --quiet pip-tools
	@pip-compile --quiet --all-extras --generate-hashes --no-emit-index-url --no-emit-trusted-host \
	  --no-emit-find-links --allow-unsafe --strip-extras -o requirements.lock pyproject.toml

.PHONY: clean
clean:
	rm -rf $(VENV) build dist cli/dashboard/terminal/xterm *.egg-info proto/_version.py proto/v1/*_pb2.py proto/v1/*_pb2.pyi proto/v1/*_pb2_grpc.py proto/v1/*_pb2_grpc.pyi
