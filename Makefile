# make run [ARGS="algorithm=sgd hardware=cpu"]   make test   make test-ci   make test-slow   make test-all   make check   make docs
PYTHON ?= python3
# The Python for which the packages of constraints.txt are pinned.
PYTHON_VERSION := 3.15
ARGS ?= algorithm=hogwild hardware=numa2
# The build of torch in a new .venv: auto for the one that fits the NVIDIA driver and the GPUs, cpu, cuda, or cu126 etc.
TORCH = auto
# The second torch of `make test-slow`.
OTHER_TORCH := 2.15.0
PIP := .venv/bin/python -m pip --disable-pip-version-check
# CI installs with uv, which is several times as quick. Users get pip, whose settings may name their mirror.
INSTALLER = pip
INSTALL_pip := $(PIP) install
INSTALL_uv := $(PIP) install --quiet -c constraints.txt uv && .venv/bin/uv pip install --python .venv/bin/python
INSTALL = $(INSTALL_$(INSTALLER)) --quiet -c constraints.txt
PACKAGING := pyproject.toml setup.py twinclock.py hydra_plugins/twinclock_sweeper.py

.PHONY: run test test-ci test-slow test-all check lint types docs

run: .venv/run
	.venv/bin/python run.py $(ARGS)

# After a restart xdist would run a crashed test again, or hang.
PYTEST = .venv/bin/python -m pytest --dist loadfile --no-loadscope-reorder --max-worker-restart 0
QUICK := tests/families tests/unit

test: .venv/run
	$(MAKE) --jobs 2 .venv/test .venv/usual-kernels
	$(PYTEST) -n 2 $(QUICK) $(ARGS_TEST)

# The other folders, in three processes on two cores, since many of their tests wait.
test-ci: .venv/ci .venv/all-kernels
	$(PYTEST) -n 3 $(addprefix --ignore=,$(QUICK)) $(ARGS_TEST)

test-slow: .venv/ci .venv/docs .venv/all-kernels
	$(PYTEST) -n 3 -m 'slow and not (gpu or numa or netns)' --first-cases $(ARGS_TEST)
	.ci/torch $(OTHER_TORCH)

test-all: .venv/ci .venv/docs .venv/all-kernels
	$(PYTEST) -n 3 -m '' -o faulthandler_timeout=3600 $(ARGS_TEST)
	.ci/torch $(OTHER_TORCH)

check: lint types

lint: .venv/lint
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .

types: .venv/dev
	.venv/bin/mypy

# The manual as a site, build/site/index.html. A broken link or anchor fails, and so does a page that docs/index.md lacks.
docs: .venv/docs
	rm -rf build/site
	.venv/bin/python -m sphinx --quiet --fail-on-warning --conf-dir docs/site . build/site

# .venv is made anew if its Python is not PYTHON_VERSION, or if the command line names another one.
describe = $(shell $(1) -c 'import os, sys; print("%d.%d" % sys.version_info[:2], os.path.realpath(sys.base_prefix))' 2> /dev/null)
INSTALLED := $(call describe,.venv/bin/python)
WANTED := $(if $(filter command line,$(origin PYTHON)),$(call describe,$(PYTHON)),$(INSTALLED))
ifneq ($(if $(filter $(PYTHON_VERSION),$(INSTALLED)),$(INSTALLED),unusable),$(WANTED))
.PHONY: .venv/bin/python
endif
# The Pythons of Colab and Debian come without ensurepip. Their own pip can install into .venv instead.
ADD_PIP = .venv/bin/python -I -m ensurepip --default-pip > /dev/null 2>&1 || $(PYTHON) -m pip --disable-pip-version-check --python .venv/bin/python install --quiet pip
.venv/bin/python:
	@$(PYTHON) -c 'import sys; v = "%d.%d" % sys.version_info[:2]; sys.exit(None if v == "$(PYTHON_VERSION)" else "error: PYTHON=$(PYTHON) is Python " + v + ", but the pinned packages need $(PYTHON_VERSION): name it, as in make run PYTHON=python$(PYTHON_VERSION)")'
	@$(PYTHON) -B -c 'import harness'  # refuses Windows
	$(PYTHON) -m venv --clear --without-pip .venv || { rm -rf .venv; false; }
	@$(ADD_PIP) || { rm -rf .venv; echo "error: PYTHON=$(PYTHON) has no ensurepip, and no pip that can replace it: add ensurepip, as with apt install python3-venv" >&2; false; }

# A build that TORCH names is compared with the installed one every time.
.PHONY: named-torch
.venv/torch: .venv/bin/python constraints.txt $(if $(filter auto,$(TORCH)),,named-torch)
	.venv/bin/python -P harness/environment/install_torch.py constraints.txt --build '$(TORCH)' $(if $(TORCH_INDEX),--index '$(TORCH_INDEX)')
	$(if $(filter-out named-torch,$?),touch $@)

# Another torch for .ci/torch. === leaves out VERSION+cpu: this is the build that a plain `pip install torch` takes.
.venv/torch-%/installed: .venv/bin/python
	.venv/bin/python -m venv --clear --without-pip $(@D)
	$(PIP) --python $(@D)/bin/python install --quiet --no-compile 'torch===$*'
	touch $@

.venv/lint: .venv/bin/python constraints.txt
	$(INSTALL) ruff
	touch $@

.venv/run: .venv/torch $(PACKAGING)
	$(INSTALL) -e .
	touch $@

.venv/test: .venv/torch $(PACKAGING)
	$(INSTALL) -e '.[test]'
	touch .venv/run $@

.venv/docs: .venv/torch $(PACKAGING)
	$(INSTALL) -e '.[docs]'
	touch $@

.venv/dev: .venv/torch $(PACKAGING)
	$(INSTALL) -e '.[dev]'
	touch .venv/run .venv/test .venv/docs $@  # it has what they have

.venv/ci: .venv/test
	$(INSTALL) -e '.[ci]'
	touch $@

KERNELS := tests/support/compile_kernels.py $(wildcard harness/kernels/*.py hardware/simulated/shared_memory/*.py)
.venv/usual-kernels .venv/all-kernels: .venv/%-kernels: $(KERNELS) | .venv/run
	PYTHONPATH=.$${PYTHONPATH:+:$$PYTHONPATH} .venv/bin/python tests/support/compile_kernels.py $*
	touch .venv/usual-kernels $@
