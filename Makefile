# make run [ARGS="algorithm=sgd hardware=cpu"]   make test   make test-ci   make test-slice   make test-all   make check   make docs
PYTHON ?= python3
ARGS ?= algorithm=hogwild hardware=numa2
# The build of torch in a new .venv: auto for the one that fits the NVIDIA driver and the GPUs, cpu, cuda, or cu126 etc.
TORCH = auto
PIP := .venv/bin/python -m pip --disable-pip-version-check
PACKAGING := pyproject.toml setup.py hydra_plugins/twinclock_sweeper.py

.PHONY: run test test-ci test-slice test-all check docs

run: .venv/run
	.venv/bin/python run.py $(ARGS)

# three processes on two cores, since many tests wait; after a restart xdist would run a crashed test again, or hang
test: .venv/test
	.venv/bin/python -m pytest -n 3 --dist loadfile --max-worker-restart 0 $(ARGS_TEST)

test-ci: .venv/ci
	.venv/bin/python -m pytest -n 2 --max-worker-restart 0 $(ARGS_TEST) -m 'ci and not (slow or numa or gpu or netns)'

# The commit chooses the slice; without git, the sources do. SLICE_S limits its seconds.
SLICE = $(shell git rev-parse HEAD 2> /dev/null || cat */*.py */*/*.py | cksum | cut -d ' ' -f 1)
test-slice: .venv/ci
	.venv/bin/python -m pytest -p slow_slice --slice $(SLICE) $(if $(SLICE_S),--slice-seconds $(SLICE_S)) -n 2 --dist worksteal --max-worker-restart 0 $(ARGS_TEST) -m 'slow and not (numa or gpu or netns)'

test-all: .venv/ci
	.venv/bin/python -m pytest -n 3 --dist loadfile --max-worker-restart 0 $(ARGS_TEST) -m ''

check: .venv/dev
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/mypy

# The manual as a site, build/site/index.html. A broken link or anchor fails, and so does a page that docs/index.md lacks.
docs: .venv/docs
	rm -rf build/site
	.venv/bin/python -m sphinx --quiet --fail-on-warning --conf-dir docs/site . build/site

.venv/bin/python:
	$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11) and "Twinclock needs Python >= 3.11, this is " + sys.version.split()[0])'
	$(PYTHON) -m venv .venv

# A build that TORCH names is compared with the installed one every time.
.PHONY: named-torch
.venv/torch: .venv/bin/python constraints.txt $(if $(filter auto,$(TORCH)),,named-torch)
	.venv/bin/python -P harness/environment/install_torch.py constraints.txt --build '$(TORCH)' $(if $(TORCH_INDEX),--index '$(TORCH_INDEX)')
	$(if $(filter-out named-torch,$?),touch $@)

.venv/run: .venv/torch $(PACKAGING)
	$(PIP) install --quiet -c constraints.txt -e .
	touch $@

.venv/test: .venv/torch $(PACKAGING)
	$(PIP) install --quiet -c constraints.txt -e '.[test]'
	touch $@

.venv/docs: .venv/torch $(PACKAGING)
	$(PIP) install --quiet -c constraints.txt -e '.[docs]'
	touch $@

.venv/dev: .venv/torch $(PACKAGING)
	$(PIP) install --quiet -c constraints.txt -e '.[dev]'
	touch .venv/run .venv/test .venv/docs $@  # it has what they have

.venv/ci: .venv/test
	$(PIP) install --quiet -c constraints.txt -e '.[ci]'
	touch $@
