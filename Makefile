# Requires only Python 3.11 or newer, make and network access; a C compiler adds the kernels.
PYTHON ?= python3
VENV ?= .venv
BIN := $(VENV)/bin
DATA ?= data
ARGS ?=
INSTALLED := $(VENV)/.installed
STAMP := $(VENV)/.compiled
KERNELS := build_kernels.py $(shell find core plugins backends transports -name '*.pyx' -o -name '*.pxd' -o -name '*.h')

# Many containers set this. Every server that a test or benchmark starts would then
# spend most of its startup compiling the editable install.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help setup tools serve test test-python test-slow test-install test-wheel test-lowest test-newest check fix docs bench targets vs-etcd growth large slow-volume bench-docs choose soak soak-fuzz soak-tests fuzz mutation proto kubernetes lock build clean

help: ## list the available targets
	@grep -E '^[a-z-]+:.*##' Makefile | sed -E 's/:.*## /\t/' | expand -t 14

# A working environment keeps its Python: running another one's venv over it would mix the two.
$(INSTALLED): pyproject.toml constraints.txt
	$(PYTHON) -c 'import sys; sys.exit("revstore needs Python 3.11 or newer") if sys.version_info < (3, 11) else None'
	$(BIN)/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install -q -U pip
	$(BIN)/python -m pip install -q -e '.[all]' --group dev -c constraints.txt
	touch $@

# Without a C compiler, the installation has built no kernel, and none is needed.
$(STAMP): $(INSTALLED) $(KERNELS)
	test -z "$$(find core -name '*.so')" || $(BIN)/python build_kernels.py
	touch $@

setup: $(STAMP) ## create the virtual environment, and compile the kernels that changed

TOOLS := $(CURDIR)/.tools/bin

tools: $(TOOLS)/etcd ## build etcd 3.7 and its tools into .tools/bin (needs Go)

$(TOOLS)/etcd: tests/tools/etcd/go.mod tests/tools/etcd/go.sum
	cd tests/tools/etcd && GOBIN=$(TOOLS) go install tool
	mv $(TOOLS)/server $@

serve: $(STAMP) ## start a single-member server (ARGS="--backend rocksdb ...")
	$(BIN)/revstore serve --data-dir $(DATA) $(ARGS)

PARALLEL := -n auto --dist worksteal
PYTEST := $(BIN)/pytest $(PARALLEL)

test: $(STAMP) ## run the quick tests of every area (ARGS="-k lease ...")
	$(PYTEST) -m "not slow" $(ARGS)

test-python: $(STAMP) ## run the quick tests without the kernels
	REVSTORE_KERNELS=0 $(PYTEST) -m "not slow" $(ARGS)

test-slow: $(STAMP) ## run all other tests: crashes, real clusters, simulation, etcd
	$(PYTEST) -m slow $(ARGS)

test-install: build ## install in fresh environments, and follow the README and the tutorial
	$(BIN)/python -m tests.tools.installs dist/*.whl $(ARGS)

WHEEL_VENV := .wheel-venv
PRINT_PINS := cat constraints.txt
PINS := $(WHEEL_VENV)/pins.txt

test-wheel: ## run the quick tests on a wheel, in a fresh environment (PYTHON=python3.14)
	$(PYTHON) -m venv --clear $(WHEEL_VENV)
	$(PRINT_PINS) >$(PINS)
	$(WHEEL_VENV)/bin/python -m pip install -q -U pip
	$(WHEEL_VENV)/bin/pip install -q --group test --group lint --group build -c $(PINS)
	REVSTORE_KERNELS=required $(WHEEL_VENV)/bin/python -m build -q --outdir $(WHEEL_VENV)/dist
	$(WHEEL_VENV)/bin/pip install -q "$$(echo $(WHEEL_VENV)/dist/*.whl)[all]" -c $(PINS)
	REVSTORE_KERNELS=required $(WHEEL_VENV)/bin/pytest $(PARALLEL) -m "not slow" $(ARGS)

test-lowest: ## run test-wheel with the lowest declared version of each dependency (needs Python 3.11)
	$(MAKE) test-wheel PRINT_PINS="$(PYTHON) -m tests.tools.lowest"

test-newest: ## run test-wheel with the newest version of each dependency, and the slow tests of their internals
	$(MAKE) test-wheel PRINT_PINS=true
	$(WHEEL_VENV)/bin/pytest $(PARALLEL) $$(grep -o 'tests/[a-z0-9_/]*\.py::[a-z0-9_]*' docs/design/internals.md | sort -u)

# cython-lint looks for pycodestyle on the PATH.
check: $(STAMP) ## check formatting, lint, types and import contracts without changing files
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	PATH="$(BIN):$$PATH" cython-lint $(filter %.pyx %.pxd,$(KERNELS))
	$(BIN)/lint-imports
	$(BIN)/mypy

fix: $(STAMP) ## format the code, fix lint errors and regenerate the synchronous library, the stubs and the reference pages
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .
	$(BIN)/python -m tests.tools.make_sync
	$(BIN)/python -m tests.tools.make_stubs
	$(BIN)/python -m tests.tools.reference
	cp docs/prometheus-alerts.yaml examples/deploy/chart/files/alerts.yaml
	$(BIN)/python -m revstore_conformance.reference docs/reference/interfaces.md

docs: $(STAMP) ## build the site into site/; a broken link fails the build
	$(BIN)/python -m tests.tools.site site

bench: $(STAMP) ## compare LMDB and RocksDB in 5 minutes (ARGS="--workload queue")
	$(BIN)/revstore bench compare lmdb rocksdb --minutes 5 $(ARGS)

targets: $(STAMP) ## check the project's performance targets (ARGS="--only get")
	$(BIN)/python -m tests.benchmarks targets --out targets.parquet $(ARGS)

vs-etcd: $(STAMP) ## run the same benchmarks on revstore and etcd 3.7 (ARGS="--minutes 5 --small")
	@test -x $(TOOLS)/etcd || ! command -v go >/dev/null || $(MAKE) tools
	@test -x $(TOOLS)/etcd || echo "Go is not installed; using etcd from PATH instead of building 3.7"
	PATH="$(TOOLS):$$PATH" $(BIN)/revstore bench vs-etcd --out vs-etcd.parquet $(ARGS)

growth: $(STAMP) ## compare stores with 10,000 to 10 million keys (ARGS="--only lmdb")
	PATH="$(TOOLS):$$PATH" $(BIN)/python -m tests.benchmarks growth --out growth.parquet $(ARGS)

large: $(STAMP) ## operate stores of 1 GB and 10 GB; needs 35 GB of disk (ARGS="--small")
	$(BIN)/python -m tests.benchmarks large --out large.parquet $(ARGS)

slow-volume: $(STAMP) ## compare write latency with etcd on volumes with a delay; needs Linux and root
	PATH="$(TOOLS):$$PATH" $(BIN)/python -m tests.benchmarks slow-volume $(ARGS)

RUNS := docs/runs/backends
SWEEP = $(BIN)/revstore bench sweep lmdb rocksdb $(ARGS)

# The minutes allow ten rounds of full length. A sweep gives its first workload several
# times the rounds of the others, so only the large stores are worth sharing.
bench-docs: $(STAMP) ## rerun the benchmarks for docs/choosing-a-backend.md; needs root and 45 minutes on an idle machine
	rm -f $(RUNS)*.parquet
	$(SWEEP) --size 200MB --workload writes-0 --minutes 1 --out $(RUNS)-writes-0.parquet
	$(SWEEP) --size 200MB --workload ranges --minutes 1 --out $(RUNS)-ranges.parquet
	$(SWEEP) --size 200MB --workload cold --minutes 1 --out $(RUNS)-cold.parquet
	$(SWEEP) --size 200MB --workload writes-20 --minutes 3.2 --out $(RUNS)-writes-20.parquet
	$(SWEEP) --size 200MB --workload crash --minutes 3.2 --out $(RUNS)-crash.parquet
	$(SWEEP) --size 200MB --workload kubernetes --minutes 3.2 --out $(RUNS)-kubernetes.parquet
	$(SWEEP) --size 200MB --workload writes-20 --disk cloud --minutes 3.2 --out $(RUNS)-cloud-writes-20.parquet
	$(SWEEP) --size 200MB --workload kubernetes --disk cloud --minutes 4.5 --out $(RUNS)-cloud-kubernetes.parquet
	$(SWEEP) --size 2GB --workload writes-100 --workload small-cache --workload small-cache-writes --minutes 12.6 --out $(RUNS)-large.parquet
	$(MAKE) choose

choose: $(STAMP) ## fill in docs/choosing-a-backend.md from the results in docs/runs
	$(BIN)/python -m tests.tools.backend_guide

soak: $(STAMP) ## run every full sweep, the Kubernetes tests and the fuzzers
	$(MAKE) -j2 soak-tests soak-fuzz

# The fuzzer counts CPU time, so it can use what the tests leave idle.
soak-fuzz:
	nice -n 19 $(MAKE) fuzz ARGS=

soak-tests: $(STAMP)
	$(MAKE) test-python ARGS=
	$(MAKE) test-install ARGS=
	$(PYTEST) -m soak --ignore=tests/plugins/postgres --long --timeout=3600 $(ARGS)
	for programs in $(or $(PGBINS),''); do PGBIN=$$programs $(PYTEST) tests/plugins/postgres --long --timeout=3600 $(ARGS) || exit; done
	$(BIN)/python -m revstore_conformance.table docs/reference/conformance.md
	git diff --exit-code docs/reference/conformance.md

FUZZ_S ?= 600

fuzz: $(STAMP) ## fuzz each kernel under the sanitizers (FUZZ_S=seconds ARGS="NAME ...")
	$(BIN)/python -m tests.system.kernels.fuzz --seconds $(FUZZ_S) $(ARGS)

mutation: $(STAMP) ## measure the conformance suite against mutants of the SQLite examples
	$(BIN)/python -m tests.conformance.mutation.run $(ARGS)

proto: ## regenerate the protobuf code with the pinned compiler version
	$(PYTHON) -m venv .proto-venv
	.proto-venv/bin/pip install -q 'grpcio-tools==1.74.0' setuptools
	PYTHONPATH=core .proto-venv/bin/python -m tests.tools.make_proto
	rm -rf .proto-venv

SAMPLED := v1/Pod,v1/Event,v1/Node,apps/v1/ControllerRevision,certificates.k8s.io/v1/CertificateSigningRequest,apiextensions.k8s.io/v1/CustomResourceDefinition

kubernetes: ## regenerate the table of Kubernetes' fields, and the samples that test it (needs Go)
	cd tests/tools/kubernetes && go build -o $(TOOLS)/kubernetes-fields .
	$(TOOLS)/kubernetes-fields >plugins/revstore_commands/render/kubernetes/fields.txt
	$(TOOLS)/kubernetes-fields -samples 4 -only $(SAMPLED) | gzip -9n >tests/plugins/commands/render/samples.jsonl.gz

lock: $(STAMP) ## refresh constraints.txt
	$(BIN)/uv pip compile pyproject.toml --all-extras --group dev --universal --no-header --no-annotate -U -o constraints.txt

build: $(STAMP) ## build the sdist and a wheel with the kernels into dist/, and check the wheel
	rm -rf dist
	REVSTORE_KERNELS=required $(BIN)/python -m build -q
	$(BIN)/check-wheel-contents dist/*.whl

clean: ## remove the virtual environment, build output and caches; keeps the data directory
	rm -rf $(VENV) $(WHEEL_VENV) dist site .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find core plugins backends transports -name '*_kernel.*.so*' -delete
