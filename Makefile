# `make lab` brings up a five-host cluster on this machine; `make test` runs the tests. Both install what is missing.
# `make help` lists the everyday targets.
SHELL := /bin/bash
VENV ?= .venv
# Prefer the distribution's interpreter: it has optimisations that a self-compiled one usually lacks, which make the
# managers up to a sixth faster.
PYTHON ?= $$(for python in /usr/bin/python3 python3 python3.1{3,2,1}; do $$python -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
  2>/dev/null && echo $$python && break; done || echo python3)
PY := $(VENV)/bin/python
TOP_LEVEL_PACKAGES := $(shell sed -n 's/^PACKAGES = //p' proto/packages.py | tr -d '(",)')
export PATH := $(abspath $(VENV))/bin:$(PATH)
# Tests and labs start thousands of processes, and each would compile all it imports.
unexport PYTHONDONTWRITEBYTECODE

IS_ROOT := $(filter 0,$(shell id -u))

ifdef SUDO_UID
# sudo removes the proxy variables that apt and pip need, but its own process still has them.
SUDO_ENVIRON := /proc/$(shell sed -n 's/^PPid:\s*//p' /proc/$$PPID/status)/environ
from_sudo = $(shell sed -zn 's/^$(1)=//p' $(SUDO_ENVIRON) 2>/dev/null | tr -d '\0')
$(foreach name,http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY,\
  $(if $(value $(name)),,$(if $(call from_sudo,$(name)),$(eval export $(name) := $$(call from_sudo,$(name))))))
ifeq ($(shell [ -O . ] || id -u),0)
# Root builds in another user's clone. The prerequisites of these targets inherit the shell.
build dev lab lab-down test: SHELL := deploy/sudo-shell.sh .venv build .hypothesis .pytest_cache tests toplevel $(TOP_LEVEL_PACKAGES)
endif
endif

# An ordinary user can run these: deploy/install-prerequisites.sh then names missing packages and continues.
dev docs-site package update-pins $(if $(IS_ROOT),,lab lab-down test): export PREREQUISITES ?= optional

# For steps of a few seconds that Ctrl-C would end with a traceback, or with incomplete files that look up to date.
UNINTERRUPTED = trap '' INT;
# $(STEP) TITLE COMMAND prints one line, and the command's output only if it fails.
STEP = deploy/step.sh
# The lock lists every dependency. Without --no-deps, Debian 12's pip ignores a pin if another package asks for its extra.
INSTALL_OPTIONS = --quiet --disable-pip-version-check --no-deps
PIP_INSTALL = $(PY) -m pip install $(INSTALL_OPTIONS)
# $(call beside,BACKGROUND,COMMAND) runs both at once and waits for both, also after Ctrl-C. It has the status of COMMAND.
beside = trap : INT; $(1) & $(2); status=$$?; trap '' INT; wait; exit $$status

# Install what a node needs into .venv.
.PHONY: build
build: $(VENV)/.ready
	@deploy/turn-off-services.sh
	@$(UNINTERRUPTED) $(PY) proto/generate.py
	@$(UNINTERRUPTED) $(PY) -m compileall -q toplevel $(TOP_LEVEL_PACKAGES)

.PHONY: help
help:
	@sed -n 's/^\([a-z0-9%-]*\):.*## /\1\t/p' Makefile | sed 's/%/NAME/' | expand -t 16
	@echo; echo 'CONTRIBUTING.md has the targets for releases, and docs/contributing/testing.md the other suites.'

# Created again when it no longer works, as when its Python was removed. It names the interpreter by its real path, so that
# an upgrade of the distribution does not change the Python of a running node.
$(VENV)/pyvenv.cfg: FORCE
	@$(PY) -c 'import pip' 2>/dev/null || \
	  { deploy/install-prerequisites.sh && rm -f $(VENV)/bin/python* && \
	    ($(UNINTERRUPTED) $$(realpath $$(command -v $(PYTHON))) -m venv --without-pip $(VENV)); }

.PHONY: FORCE

# The locked pip reads an index three times as fast as Debian 12's. Python's own pip installs it, and runs from its wheel for
# that, so it also repairs an interrupted installation. The folder is the distribution's, or else that of `ensurepip`.
PYTHONS_PIP = $$($(PY) -c 'import ensurepip, glob, sysconfig; \
  folders = sysconfig.get_config_var("WHEEL_PKG_DIR"), ensurepip.__path__[0] + "/_bundled"; \
  print([wheel for folder in folders if folder for wheel in glob.glob(folder + "/pip-*.whl")][0])')/pip
$(VENV)/.has-pip: $(VENV)/pyvenv.cfg requirements.lock
	@$(PY) deploy/package/locked.py --only pip setuptools > $(VENV)/pip.lock
	@$(STEP) 'Installing pip' $(PY) $(PYTHONS_PIP) install $(INSTALL_OPTIONS) --no-compile -r $(VENV)/pip.lock
	@touch $@

# pip uses one core, so bytecode is compiled beside it. As with pip, a file that does not compile is no error here.
COMPILE = nice $(PY) -m compileall -qq -j 0
# PySyncObj has no wheel. In isolation, pip would build it with a setuptools whose hash it has not checked.
$(VENV)/.ready: export INSTALL_DEPENDENCIES = $(call beside,$(COMPILE) $(TOP_LEVEL_PACKAGES),\
  $(PIP_INSTALL) --no-compile --no-build-isolation -r $(VENV)/sdist.lock && $(PIP_INSTALL) --no-compile -r $(VENV)/node.lock)
$(VENV)/.ready: export INSTALL_PYSWARM = \
  $(call beside,$(COMPILE) -x '/site-packages/(pip|setuptools)/' $(VENV)/lib,$(PIP_INSTALL) --no-build-isolation -e .)

# An ordinary user may have built without a compiler. Root installs one and builds again.
REBUILD := $(if $(wildcard manager/store/_untrack.*.so),,$(if $(IS_ROOT),FORCE))
$(VENV)/.ready: $(REBUILD) $(VENV)/.has-pip pyproject.toml setup.py proto/packages.py requirements.lock agent_runtime/kernel/_executor.c agent_runtime/kernel/_init.c \
  agent_runtime/kernel/_unlocked.c manager/store/_untrack.c
	@deploy/install-prerequisites.sh
	@$(PY) deploy/package/locked.py grpcio-tools > $(VENV)/node.lock
	@$(PY) deploy/package/locked.py --only pysyncobj > $(VENV)/sdist.lock
	@$(STEP) 'Installing Python packages' bash -c "$$INSTALL_DEPENDENCIES"
	@$(UNINTERRUPTED) $(PY) proto/generate.py
	@mkdir -p build/tree/pyswarm && for package in $(TOP_LEVEL_PACKAGES); do ln -sfn ../../../$$package build/tree/pyswarm/$$package; done
	@ln -sfn ../../../toplevel/__init__.py build/tree/pyswarm/__init__.py
	@$(STEP) 'Building pyswarm' bash -c "$$INSTALL_PYSWARM"
	@touch $@

# xterm.js, for the dashboard's terminal. `make lab` and `make dev` go on without it; packages and browser tests need it.
XTERM = $(PY) -m pyswarm.deploy.package.xterm
.PHONY: xterm
xterm: build
	@command -v npm > /dev/null || deploy/install-prerequisites.sh npm
	@$(XTERM)

# `build` installs what a node and a lab need. This adds what tests, benchmarks and lint need.
.PHONY: dev
dev: build $(VENV)/.ready-for-tests  ## Install pyswarm into .venv, with what tests and lint need
	@$(UNINTERRUPTED) $(PY) proto/generate.py
	@$(UNINTERRUPTED) $(PY) -m compileall -q tests
	@$(XTERM) --optional

$(VENV)/.ready-for-tests: $(VENV)/pyvenv.cfg requirements.lock | $(VENV)/.ready
	@$(PY) deploy/package/locked.py '[test]' '[dev]' > $(VENV)/dev.lock
	@$(PIP_INSTALL) -r $(VENV)/dev.lock
	@touch $@ $(VENV)/.ready-for-quick-tests

$(VENV)/.ready-for-quick-tests: $(VENV)/pyvenv.cfg requirements.lock | $(VENV)/.ready
	@[ -w $(VENV) ] || { echo "$(VENV) belongs to another user. Run: sudo make test" >&2; exit 1; }
	@$(PY) deploy/package/locked.py '[test]' > $(VENV)/test.lock
	@$(PIP_INSTALL) --no-compile -r $(VENV)/test.lock
	@touch $@

# What only long tests need: Playwright, and moto and cfn-lint, which replace AWS.
.PHONY: long-prerequisites
long-prerequisites: test-prerequisites xterm $(VENV)/.ready-for-long-tests

$(VENV)/.ready-for-long-tests: $(VENV)/pyvenv.cfg requirements.lock | $(VENV)/.ready-for-tests
	@$(PIP_INSTALL) --no-compile -r requirements.lock
	@touch $@

# A tarball and a .deb for each of ARCH, the archive for Windows workers, wheels and an sdist: docs/reference/installing.md.
# Compilers and the bundled parts are fetched into build/package. Python 3.13 always gets wheels.
ARCH = amd64 arm64
WHEELS = 3.11 3.12
.PHONY: package update-pins
package: build  ## Build the .deb files, tarballs and wheels in dist/; ARCH=amd64 selects one architecture
	@$(PY) -m pyswarm.deploy.package --windows $(ARCH:%=--arch %) $(WHEELS:%=--wheel %)

# Pin the newest Python, OpenSSL and restic for the packages.
update-pins: build
	@$(PY) -m pyswarm.deploy.package.bundle.update_pins

# Needs RELEASE_URL and SIGNING_KEY: docs/contributing/releasing.md.
.PHONY: release
# Build and sign a release of this commit in dist/VERSION.
release:
	@release/build.sh

# --- a lab cluster on this machine: three managers, two workers, a registry, the example stack

MANAGERS ?= 3
WORKERS ?= 2
# With UPLINK=no the lab is sealed: docs/guides/lab.md.
UPLINK ?= yes
UPLINK_FLAG_yes = --uplink
UPLINK_FLAG_no = --no-uplink

# Unless a number is given, an existing lab keeps its hosts.
HOSTS = $(if $(filter-out file,$(origin MANAGERS) $(origin WORKERS)),--managers $(MANAGERS) --workers $(WORKERS))

UPLINK_FLAG = $(or $(UPLINK_FLAG_$(UPLINK)),$(error UPLINK must be yes or no, not "$(UPLINK)"))

# Before the build, so that apt runs only once, and an ordinary user gets one list of all that is missing.
.PHONY: lab-prerequisites lab lab-down
lab-prerequisites:
	@$(if $(IS_ROOT),deploy/install-prerequisites.sh --node --lab --tutorial,deploy/lab/prepare-machine.sh --check)

# xterm.js comes before the lab, whose hosts would report files that change after their boot.
lab: lab-prerequisites build  ## Start a cluster of five hosts on this machine
	@$(XTERM) --optional
	@pyswarm lab up $(HOSTS) $(UPLINK_FLAG)

lab-down: build  ## Stop that cluster and delete its data
	@pyswarm lab down --if-exists

# --- tests; docs/contributing/testing.md describes each target

# The wrapper removes what an interrupted run leaves on the machine.
PYTEST = $(PY) tests/run_with_cleanup.py $(PY) -m pytest
# Two workers for each core, up to eight: many tests wait. tests/conftest.py groups the tests.
TEST_WORKERS ?= $(shell cores=$$(nproc); echo $$((cores < 4 ? 2 * cores : 8)))
PARALLEL = -n $(TEST_WORKERS) --dist loadgroup
# Each worker collects and runs only its own files: tests/lib/harness/sharding_plugin.py.
test: PARALLEL = -n $(TEST_WORKERS) --dist each --max-worker-restart 0

# For all suites and benchmarks but `test`.
.PHONY: test-prerequisites
test-prerequisites: dev
	@deploy/install-prerequisites.sh --node --lab --tests --long-tests

TESTS ?= tests
.PHONY: test test-long test-all lint
test: build $(VENV)/.ready-for-quick-tests  ## Run the quick tests and one journey on a lab; TESTS=PATH selects some
	@deploy/install-prerequisites.sh --node --lab --tests
	@$(PYTEST) -q -rfE $(PARALLEL) $(TESTS) -m quick

# Tests that are slow or need large packages, each feature's journey on a lab, and the property tests with all their examples.
test-long: long-prerequisites prepare-migration  ## Run the slower tests, which CI runs too
	@$(PYTEST) -q $(PARALLEL) $(TESTS) -m "long or (quick and hypothesis)"

# One test at a time. tests/suites.mk installs what some folders need besides.
test-all: long-prerequisites  ## Run the tests of all tiers in TESTS=PATH; OPTIONS go to pytest
	$(if $(filter tests tests/,$(TESTS)),$(error All tests together take days. Name some, as in TESTS=tests/e2e/routes))
	@$(PYTEST) -q $(TESTS) $(OPTIONS)

# The two tables of tests/suites.toml. OPTIONS=--help lists the options. The release check installs everything first:
# the guest of test-cgroup2 runs on this machine's files, which must not change meanwhile.
RUN_SUITES = set -f; exec $(PY) tests/run_suites.py
SUITE_OPTIONS = $(ONLY) $(if $(filter command line,$(origin SEED)),--seed $(SEED)) $(OPTIONS)
.PHONY: release-check test-nightly
release-check: long-prerequisites  ## Run what a release must pass besides CI; continues after an interruption
	@deploy/install-prerequisites.sh $(CGROUP2_PACKAGES) $(VM_PACKAGES)
	@$(RUN_SUITES) release-check --jobs $$(nproc) $(SUITE_OPTIONS)

# Run the long suites in full; ONLY=NAME selects some.
test-nightly: long-prerequisites
	@$(RUN_SUITES) nightly $(SUITE_OPTIONS)

# A node in a virtual machine with Debian, systemd and cgroup v2 alone: docs/contributing/virtual-machine.md. Not part of `make test`.
VM_PACKAGES = drbd-utils kmod mmdebstrap qemu-system-x86 qemu-system-arm
.PHONY: vm-test
vm-test: prepare-vm  ## Test a node under systemd in a virtual machine
	@$(PYTEST) -q $(TESTS) -m vm $(OPTIONS)

# An sdist has no tests.
-include tests/suites.mk

lint: dev  ## Run ruff, mypy and the import contracts
	@ruff check .
	@ruff format --check --quiet .
	@mypy
	@$(PY) tests/architecture/client_types.py
	@PYTHONPATH=build/tree lint-imports --no-cache
	@$(PY) -m pytest -q tests/architecture/test_purity.py

# Generated reference pages: commands and their flags, keys of stack files, fields of Docker's API.
.PHONY: docs
docs: dev  ## Regenerate the reference pages
	@$(PY) docs/generate.py
	@$(PY) tests/peers/docker_api/fields.py --write-page

# The documentation site, in build/site/html.
.PHONY: docs-site
docs-site: $(VENV)/.ready-for-docs
	@command -v npm > /dev/null || deploy/install-prerequisites.sh npm
	@$(PY) docs/build_site.py

$(VENV)/.ready-for-docs: $(VENV)/pyvenv.cfg requirements.lock | $(VENV)/.ready
	@$(PY) deploy/package/locked.py '[docs]' > $(VENV)/docs.lock
	@$(PIP_INSTALL) -r $(VENV)/docs.lock
	@touch $@

# Each prints a table, and as its last line one JSON object of named figures. Its script describes its peer and options.
BENCH_PACKAGES_volumes = rsync
BENCH_PACKAGES_sync-volumes = qemu-system-x86
BENCH_PACKAGES_encryption = qemu-system-x86 wireguard-tools
BENCH_PACKAGES_routes = wrk
BENCH_PACKAGES_failover = vde-switch vde-wirefilter
BENCH_PACKAGES_scheduler = golang-go golang-google-grpc-dev $(patsubst %,golang-github-%-dev,docker-go-events docker-go-metrics \
  gogo-protobuf hashicorp-go-memdb pkg-errors sirupsen-logrus stretchr-testify)
# mmdebstrap and patchelf fetch the peers from Debian 13.
bench-%: test-prerequisites FORCE  ## Run the benchmark tests/bench/NAME.py, such as bench-scheduler
	@deploy/install-prerequisites.sh mmdebstrap patchelf $(BENCH_PACKAGES_$*)
	@$(PY) tests/run_with_cleanup.py $(PY) tests/bench/$(subst -,_,$*).py $(OPTIONS)

.PHONY: lock
# Update requirements.lock from pyproject.toml.
lock: $(VENV)/.has-pip
	@$(PY) -m pip install --quiet pip-tools
	@pip-compile --quiet --all-extras --generate-hashes --no-emit-index-url --no-emit-trusted-host \
	  --no-emit-find-links --allow-unsafe --strip-extras -o requirements.lock pyproject.toml

.PHONY: clean
clean:  ## Remove everything that make has built
	rm -rf $(VENV) build dist cli/dashboard/terminal/xterm *.egg-info proto/_version.py proto/v1/*_pb2.py proto/v1/*_pb2.pyi proto/v1/*_pb2_grpc.py proto/v1/*_pb2_grpc.pyi
