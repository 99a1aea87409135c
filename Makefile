# Every target installs what it needs on its first run. `make` lists the targets.

# The most suitable Python on the PATH, used to create .venv. Override it with PYTHON=python3.12.
PYTHON ?= $(eval PYTHON := $$(shell $$(best_python)))$(PYTHON)
VENV := .venv
BIN := $(VENV)/bin
RUN := $(VENV)/.installed-run
QUICK := $(VENV)/.installed-quick
TEST := $(VENV)/.installed-test
SPHINX := $(VENV)/docs/bin/sphinx-build
SUITE ?= ../s3-tests
# Test processes. Tests spend part of their time waiting, so there are more than cores.
WORKERS ?= $(shell cores=$$(nproc); echo $$((cores * $(WORKERS_PER_CORE) > 16 ? 16 : cores * $(WORKERS_PER_CORE))))
WORKERS_PER_CORE := 3 / 2
test-gate test-system: WORKERS_PER_CORE := 2
# System-test processes that may run a cluster. A starting cluster keeps two cores busy.
CLUSTERS ?= $(shell echo $$((($$(nproc) + 1) / 2)))
# The number of parts in which `make qualify` and the GitHub workflow run the system tests.
PARTS := 6
TIMES ?= 10
DIR ?= cluster
SEED ?= 1
SEEDS ?= 1
MYSQL ?= 8.0.33 8.4.2 9.6.0
override FULL := $(filter-out 0,$(FULL))
override DRY_RUN := $(filter-out 0,$(DRY_RUN))
# Without its cache, pip writes nothing outside the checkout and the temporary directory.
PIP_OPTIONS ?= --disable-pip-version-check --no-cache-dir

# If this were set, every server process would compile ZapFS again.
export PYTHONDONTWRITEBYTECODE :=

# A pipeline fails if any of its commands fails.
SHELL := /bin/bash
.SHELLFLAGS := -o pipefail -c

.DEFAULT_GOAL := help
.NOTPARALLEL: # system packages are installed before Python packages
.PHONY: help install run cluster deb wheelhouse docs needs test test-gate test-system repeat lint bench scale chaos operators rollout setups brokers sources providers sdks kubernetes mysql vitess s3-tests clean

help: ## show this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-11s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

install: $(RUN) ## create .venv and install the server into it

run: $(RUN) ## serve S3 on 127.0.0.1:8082 with development credentials, data in ./data
	@exec $(BIN)/zapfs server --dev

cluster: $(RUN) ## run a cluster on loopback: managers, gateways, file hosts, and MariaDB if it is installed
	@exec $(BIN)/zapfs cluster --dir $(DIR)

deb: $(RUN) ## build the Debian packages in build/deb; for the other architecture: make deb ARCH=arm64
	@$(BIN)/python deploy/needs.py deb $(if $(ARCH),deb-cross)
	@$(BIN)/python -m deploy.deb $(addprefix --architecture=,$(ARCH))

wheelhouse: $(RUN) ## build wheels of ZapFS and its dependencies in build/wheelhouse, for offline installation
	@$(BIN)/python deploy/needs.py compiler
	@rm -rf build/wheelhouse
	@$(BIN)/python -m pip $(if $(filter file,$(origin PYTHON)),,--python $(PYTHON)) wheel --quiet \
		--disable-pip-version-check --constraint requirements.txt --wheel-dir build/wheelhouse \
		'.[amqp,c-parser,kafka,nats,redis]'
	@echo "make: $$(ls build/wheelhouse | wc -l) wheels are in build/wheelhouse; on a host, in a virtual environment:"
	@echo "      pip install --no-index --find-links wheelhouse zapfs"

docs: $(SPHINX) ## build the manual's site in build/site; a broken link fails the build
	@rm -rf build/site build/site-source
	@mkdir -p build/site-source
	@cp -r docs CHANGELOG.md build/site-source
	$(SPHINX) --quiet --fail-on-warning --conf-dir deploy/site --doctree-dir build/site-source/.cache build/site-source build/site
	@echo "make: open build/site/index.html"

test: $(QUICK) ## run the quick tests, with a real server and a small cluster; needs no root
	$(BIN)/python -m pytest -n $(WORKERS) --suite quick -o tmp_path_retention_policy=failed

define system_tests
@echo "make: the tests download MinIO, mc, Helm, actionlint and AWS CLI v2 from conda-forge, and MariaDB 11 from Debian 13, into $$($(BIN)/python deploy/needs.py cache)"
set -f; $(BIN)/python -m pytest -n $(WORKERS) --clusters $(CLUSTERS) --suite system --durations=20 $(1)
endef

test-gate: needs $(TEST) ## run the system tests that must pass after every change; needs root, installs Debian packages
	$(call system_tests,-m 'not outside_gate' $$(sed 's/#.*//' tests/gate.txt))

# A subject is a folder of tests/system or of tests.
SUBJECT_FOLDER = $(firstword $(wildcard tests/system/$(SUBJECT)/ tests/$(SUBJECT)/) tests/system/$(SUBJECT))
test-system: needs $(SPHINX) $(TEST) ## run all system tests, or some: make test-system SUBJECT=backup, or PART=2/6; needs root
	$(call system_tests,$(if $(SUBJECT),$(SUBJECT_FOLDER)) $(if $(PART),--part $(PART)))

repeat: $(QUICK) ## run tests ten times while every core is busy: make repeat TESTS='tests/system/http/test_tls.py'
	$(if $(TESTS),,$(error name the tests: make repeat TESTS=path))
	$(BIN)/python -m tests.support.repeat $(TIMES) $(TESTS)

# Separate targets, so that `make --keep-going lint` reports the findings of all linters.
LINTERS := lint-format lint-ruff lint-types lint-imports lint-tidy lint-ansible
.PHONY: $(LINTERS)
lint: $(LINTERS) ## run ruff, mypy, the import contracts, the rules of tests/tidy and ansible-lint
lint-format: $(TEST)
	$(BIN)/ruff format --check .
lint-ruff: $(TEST)
	$(BIN)/ruff check .
lint-types: $(TEST)
	$(BIN)/mypy
lint-imports: $(TEST)
	$(BIN)/lint-imports
lint-tidy: $(TEST)
	$(BIN)/python -m pytest -n 0 --suite tidy tests/tidy
lint-ansible: $(TEST)
	PATH="$$(cd $(BIN) && pwd):$$PATH"; cd ansible && ansible-lint --offline -q

bench: $(TEST) ## benchmark the server against 0.1.0, other object stores and nginx; writes into build/; needs root
	$(BIN)/python -m tests.bench.versions
	$(BIN)/python -m tests.bench.start
	$(BIN)/python -m tests.bench.peers
	$(BIN)/python -m tests.bench
	$(BIN)/python -m tests.bench.layouts

SCALE := scale.starts scale.healing scale.moves scale.deletions scale.checkpoints scale.jobs chaos.power_failure
scale: $(TEST) ## count the cost of starts, recoveries and background jobs at two sizes; needs root, 50 GB and an hour
	status=0; for part in $(SCALE); do $(BIN)/python -m tests.$$part || status=1; done; exit $$status

chaos: $(TEST) ## inject faults into a cluster under load and verify the data; needs root: make chaos SEED=1 SEEDS=20
	$(BIN)/python -m tests.chaos.cluster --seed $(SEED) --seeds $(SEEDS)
	@$(BIN)/python deploy/needs.py test-system
	$(BIN)/python -m tests.chaos.sick --seed $(SEED) --seeds $(SEEDS)
	$(BIN)/python -m tests.chaos.cluster.lost_zone
	$(BIN)/python -m tests.chaos.nodes

operators: $(TEST) ## run 140 seeds of operator commands and faults; needs root
	$(BIN)/python -m tests.chaos.operators

rollout: $(TEST) ## test the playbooks on systemd containers: deploy, upgrade and replace a host; needs root
	@$(BIN)/python deploy/needs.py rollout
	$(BIN)/python -m pytest -n 0 $(or $(TESTS),tests/rollout)

setups: $(TEST) ## run public projects' MinIO setups with the zapfs-minio image under podman; needs root
	@$(BIN)/python deploy/needs.py rollout
	$(BIN)/python -m pytest -n 0 tests/rollout/test_minio_image.py

brokers: $(TEST) ## test events with RabbitMQ and Kafka, and keys with Vault (downloads them)
	@$(BIN)/python deploy/needs.py brokers
	$(BIN)/python -m pytest -n 0 tests/brokers

.PHONY: zfs
zfs: $(TEST) ## test on OpenZFS in an emulated machine (builds the module once); needs root
	@$(BIN)/python deploy/needs.py zfs
	$(BIN)/python -m pytest -n 0 -rP tests/zfs

sources: $(TEST) ## test bucket migration from Garage and SeaweedFS, and takeovers of four MinIO releases (downloads them)
	$(BIN)/python -m pytest -n 0 tests/sources

providers: needs $(TEST) ## test single sign-on with Keycloak (downloads it) and a Samba domain controller; needs root
	@$(BIN)/python deploy/needs.py providers
	$(BIN)/python -m pytest -n 0 tests/providers

sdks: $(TEST) ## test MinIO's SDKs and OpenTofu (downloads them); needs Node.js 20, Go 1.25, a JDK and Maven
	$(BIN)/python -m pytest -n 0 tests/sdks tests/system/minio/test_minio_requests.py

kubernetes: $(TEST) ## test the Helm chart with real pods (downloads Kubernetes, builds images); needs root and cgroup v1
	@$(BIN)/python deploy/needs.py kubernetes
	$(BIN)/python -m pytest -n 0 tests/kubernetes

mysql: $(TEST) ## test the metadata store on MySQL (downloads it): make mysql MYSQL=8.4.2
	for version in $(MYSQL); do \
		ZAPFS_TESTS_ON=mysql-$$version $(BIN)/python -m pytest -n 0 -k mysql \
			tests/contract tests/system/server/test_sql_server.py || exit; done

vitess: $(TEST) ## test on two Vitess shards, and across a Reshard; needs Go (builds Vitess, downloads etcd and MySQL)
	ZAPFS_TESTS_ON=vitess $(BIN)/python -m pytest -n 0 -k 'test_vitess or test_mysql_locks or shards' \
		tests/contract/test_vitess*.py tests/contract/test_mysql_locks.py tests/contract/test_metadata_*.py
	ZAPFS_TESTS_ON=vitess ZAPFS_TESTS_SHARDED=1 $(BIN)/python -m pytest -n 0 tests/integration
	$(BIN)/python -m tests.chaos.resharding

s3-tests: $(TEST) ## run ceph/s3-tests against a temporary server: make s3-tests SUITE=path/to/checkout
	$(BIN)/python -m tests.integration.s3_tests $(SUITE)

.PHONY: qualify dist
# Packages are installed first, because two suites cannot run apt at the same time.
qualify: $(if $(DRY_RUN),,needs $(SPHINX)) $(TEST) ## run each suite whose files changed since its last result, and print one table: make qualify DRY_RUN=1 FULL=1 ONLY=mysql
	@[ $$(id -u) != 0 ] || [ -n "$(DRY_RUN)" ] || $(BIN)/python deploy/needs.py rollout kubernetes brokers providers zfs
	$(BIN)/python -m tests.qualify --s3-tests $(SUITE) $(if $(FULL),--full) $(if $(DRY_RUN),--dry-run) $(ONLY)

dist: $(TEST) ## build the Debian packages, wheel, source archive, chart and images in build/dist; needs Docker or Podman
	@$(BIN)/python deploy/needs.py deb deb-cross
	$(BIN)/python -m deploy.dist --helm "$$($(BIN)/python -m tests.support.helm)" $(IMAGE_OPTIONS)

clean: ## remove .venv, build output and lint caches; data is kept
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache build *.egg-info

# Replaces pip's output with a count of packages.
define install_packages
@echo "make: installing the packages of $(1) into $(VENV)"
@$(BIN)/python -m pip install $(PIP_OPTIONS) --progress-bar off --use-pep517 $(2) -r $(1) | { count=0; \
	while read -r line; do case "$$line" in \
		Collecting*) count=$$((count + 1)); [ ! -t 1 ] || printf '\r      %d fetched' $$count ;; \
		Installing\ collected*) [ ! -t 1 ] || printf ', being unpacked' ;; \
		Successfully\ installed*) [ ! -t 1 ] || printf '\r\033[K'; echo "      $$count packages installed" ;; \
	esac; done; }
endef

define best_python
type -ap $$(compgen -c python3 | grep -Ex 'python3(\.1[0-9])?' | sort -u) | while read -r each; do \
	"$$each" deploy/needs.py rank </dev/null 2>/dev/null || :; done | sort -V | tail -n 1 | cut -d ' ' -f 4-
endef

define find_python
@command -v "$(PYTHON)" >/dev/null || { \
	echo "make: $(or $(PYTHON),Python 3.11 or newer) is needed (Debian: apt-get install python3)"; exit 1; }
endef

needs:
	$(if $(wildcard $(BIN)/python),,$(find_python))
	@$(or $(wildcard $(BIN)/python),$(PYTHON)) deploy/needs.py $(if $(wildcard $(RUN)),,run) test-system

$(BIN)/python:
	$(find_python)
	@$(PYTHON) deploy/needs.py run
	@echo "make: creating the virtual environment $(VENV)"
	@$(PYTHON) -m venv $(VENV)

$(RUN): requirements.txt pyproject.toml | $(BIN)/python
	$(call install_packages,requirements.txt)
	@$(BIN)/python -m pip install $(PIP_OPTIONS) --quiet --no-deps --editable .
	@touch $@

$(QUICK): tests/requirements-quick.txt $(RUN)
	$(call install_packages,tests/requirements-quick.txt,--no-compile)
	@touch $@

$(TEST): tests/requirements.txt $(QUICK)
	@$(BIN)/python deploy/needs.py compiler
	$(call install_packages,tests/requirements.txt,--no-compile)
	@touch $@

$(SPHINX): deploy/site/requirements.txt | $(BIN)/python
	@echo "make: installing the packages of $< into $(VENV)/docs"
	@$(BIN)/python -m venv --clear --without-pip $(VENV)/docs
	@$(BIN)/python -m pip --python $(VENV)/docs/bin/python install $(PIP_OPTIONS) --quiet --no-compile -r $<
	@touch $@
