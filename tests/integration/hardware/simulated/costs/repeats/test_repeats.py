"""Equal calls are priced once, and all charges and values are exactly those of the meter that prices every call."""

import itertools
import os
import shutil
from dataclasses import replace
from functools import cache

import pytest
import torch
from changing_work import STEPS, WORKS
from composed import config, execution

from hardware.simulated.costs.compute import Roofline
from hardware.simulated.costs.repeats import mode, native
from hardware.simulated.costs.repeats.mode import KnownPrices
from harness.environment.torch_versions import is_tried
from harness.settings.build import build

CORE = Roofline(
    *("none", False, {"float32": 1e9, "float64": 5e8, "bfloat16": 2e9, "tf32": 4e9}, 1e10, 1e-5, None),
    backward_overhead_s=1e-6,
    backward_start_s=3e-5,
    warm_up_s=1e-3,
    operator_launch_s={"addmm": 2e-6},
    operator_row_s={"elementwise": 1e-8},
    own_phase_s={"optimizer_step": 4e-5},
)
DEVICES = {
    "core": lambda: CORE,
    "core_with_views": lambda: replace(CORE, view_s=1e-6),
    "gpu": cache(lambda: build(config("hardware=sim_pcie_a100").hardware.compute, "hardware.compute")),
}


@pytest.fixture(autouse=True)
def library():
    if not (is_tried() and shutil.which(os.environ.get("CXX", "g++"))):
        pytest.skip("needs a C++ compiler, and a version of torch that was tried")
    assert native.native() is not None


def metered(work, compute, repeats):
    """Return the charges and the host's reads in their order, the results of the steps, and the unpriced operators."""
    events = []
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(0)
        step = work()
        meter = compute.watch(lambda *seconds: events.append(seconds), lambda: events.append("read"), bool)
        with repeats.of(compute, meter):
            results = [step(number) for number in range(STEPS)]
    return events, [each.item() for each in results], meter.unpriced


@pytest.mark.parametrize("device", [pytest.param("core", marks=pytest.mark.slow), "core_with_views", "gpu"])
@pytest.mark.parametrize("work", WORKS)
def test_cached_prices_give_the_meters_charges_and_values_when_the_work_changes(work, device):
    compute = DEVICES[device]()
    assert metered(work, compute, KnownPrices([compute])) == metered(work, compute, KnownPrices())


def adding():
    ones = torch.ones(4)
    return lambda number: ones.add(ones, alpha=number / 2 + 0.25).sum()


@pytest.fixture
def priced(monkeypatch):
    """The names of the operators that have been priced."""
    names, operator_s = [], Roofline.operator_s
    monkeypatch.setattr(Roofline, "operator_s", lambda *call: names.append(str(call[1])) or operator_s(*call))
    return names


def test_meters_of_one_run_price_an_operator_signature_once_and_charge_every_call(priced):
    repeats = KnownPrices([CORE])
    metered(adding, CORE, repeats)
    assert 1 <= priced.count("aten.add.Tensor") <= 2  # the first call of a process only makes the operator known
    priced.clear()
    assert len(metered(adding, CORE, repeats)[0]) == 2 * STEPS and not priced


def test_kinds_of_devices_do_not_share_prices():
    slower = replace(CORE, memory_bytes_per_s=1e3)
    repeats = KnownPrices([CORE, slower])
    assert metered(adding, CORE, repeats) != metered(adding, slower, repeats) == metered(adding, slower, KnownPrices())


def test_evicted_prices_are_computed_again(monkeypatch):
    monkeypatch.setattr(mode, "KEPT_PRICES", 3)
    assert metered(WORKS[0], CORE, KnownPrices([CORE])) == metered(WORKS[0], CORE, KnownPrices())


def test_a_subclass_of_roofline_prices_every_call():
    class ByValue(Roofline):
        def operator_s(self, operator, inputs, options, output):
            return float(output.sum())

    compute = ByValue("none", False, {}, 1.0, 0.0, None)
    events, results, _ = metered(adding, compute, KnownPrices([compute]))
    assert [run_s for _, run_s in events[1::2]] == results


@pytest.mark.parametrize("error", [ValueError, KeyboardInterrupt])
def test_an_error_while_charging_reaches_the_caller_and_the_operator_has_run_once(error):
    def charge(launch_s, run_s):
        if (charged := next(calls)) == 5:
            raise error(charged)

    calls, total = itertools.count(1), torch.zeros(())
    with KnownPrices([CORE]).of(CORE, CORE.watch(charge, int, bool)):
        with pytest.raises(error, match="5"):
            while True:
                total.add_(1)
        total.add_(1)
    assert total == 6


@pytest.mark.parametrize(("script", "tries"), [(None, 0), ("echo 'a.cpp: error: no' >&2; exit 1", 1), ("exit 4", 2)])
def test_the_operator_meter_works_without_its_compiled_library(monkeypatch, tmp_path, script, tries):
    """A compiler that refuses the source is not asked again; one that fails for another reason is."""
    compiler, log = tmp_path / "compiler", tmp_path / "log"
    log.touch()
    if script is not None:
        compiler.write_text(f"#!/bin/sh\necho >> {log}\n{script}\n")
        compiler.chmod(0o755)
    monkeypatch.setenv("CXX", str(compiler))
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path))
    monkeypatch.setattr(mode, "native", native.native.__wrapped__)
    for _ in range(2):
        assert len(metered(adding, CORE, KnownPrices([CORE]))[0]) == 2 * STEPS
    assert len(log.read_text()) == tries


RUNS = [
    "algorithm=all_reduce hardware=sim_ethernet",
    "algorithm=all_reduce hardware=sim_ethernet hardware.compute.jitter=exponential",
    "algorithm=gossip hardware=sim_dgx algorithm/optimizer=adamw",
    "algorithm=hogwild hardware=sim_cpu algorithm.batch_size=16",
    "algorithm=local_sgd hardware=sim_ethernet",
    "algorithm=ad_psgd hardware=sim_here",
    "algorithm=ddp hardware=sim_dgx",
    "algorithm=fsdp hardware=sim_ethernet",
    "algorithm=pipeline hardware=sim_dgx",
]


@pytest.mark.parametrize("run", [*RUNS[:1], *(pytest.param(each, marks=pytest.mark.slow) for each in RUNS[1:])])
def test_a_run_has_the_same_times_and_weights_without_the_compiled_library(monkeypatch, priced, run):
    def outcome():
        priced.clear()
        small = "problem=digits_mlp hardware.num_workers=2 budget.epochs=0.2 budget.observations=2"
        done = execution(*run.split(), *small.split())
        assert done.failure is None
        return (done.workers, [(seen.time_s, seen.parameters.tolist()) for seen in done.observations]), len(priced)

    with_library, few = outcome()
    monkeypatch.setattr(mode, "native", lambda: None)
    without, many = outcome()
    assert with_library == without and few < many
