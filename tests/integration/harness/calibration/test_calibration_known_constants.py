"""Calibrations find the constants of a machine that has them: a simulated one stands in for this one."""

from dataclasses import replace

import pytest

from hardware.simulated.costs.compute import Roofline
from harness.calibration import loops, messages, operator_calls, operators, sharing, steps, twins, waking
from harness.calibration.fit import fit

CORE = Roofline("none", False, {"float32": 1e11, "float64": 5e10}, 1e10, 7e-6, None, cached_bytes_per_s={1e6: 5e10})
MACHINE = twins.simulated(2, CORE)
EXACTLY = 0.01  # relative: a fit is linear between two points of a model that is linear in pieces


def values(constants):
    return {constant.name: constant.value for constant in constants}


@pytest.mark.slow
def test_dispatch_overhead_is_fitted_from_steps():
    known = {"operator_overhead_s": 9e-6, "backward_overhead_s": -3e-6, "view_s": 2e-6}
    known |= {"backward_start_s": 6e-5, "batch_overhead_s": 4e-5}
    measured = loops.seconds(twins.changed(MACHINE, known), steps.cases(steps.PLAIN))
    assert values(steps.plain([measured], MACHINE)) == pytest.approx(known, rel=EXACTLY)


@pytest.mark.slow
def test_library_overheads_are_fitted_from_steps():
    phases = dict(ddp=2e-4, optimizer_step=5e-5, pipeline_step=2.5e-4, pipeline_pass=1.5e-4, gpipe_pass=3e-5)
    known = {"phase_s": 9e-5} | {f"own_phase_s.{kind}": cost for kind, cost in phases.items()}
    measured = loops.seconds(twins.changed(MACHINE, known), steps.cases(steps.LIBRARIES))
    assert values(steps.phases([measured], MACHINE)) == pytest.approx(known, rel=EXACTLY)


@pytest.mark.slow
def test_communication_costs_are_fitted_on_two_and_four_workers(monkeypatch):
    monkeypatch.setattr(messages, "SIZES_BYTES", (1024, 262_144))
    monkeypatch.setattr(messages, "OTHERS", ("all_gather",))
    own = {"call_s": 3e-5, "skew": 0.08, "after_computing_s": 4e-5, "core_share": 0.9, "message_share": 0.3}
    own |= {"own_setup_s.all_reduce": 7e-5, "own_setup_s.all_gather": 3e-5}
    own |= {"own_byte_s.all_reduce": 2e-10, "own_byte_s.all_gather": 4e-10}
    known = {f"protocol.{name}": value for name, value in own.items()}
    known |= {"network.latency_s": 2.3e-5, "network.bandwidth_bytes_per_s": 3.1e9}
    measured = {}
    for crew in (2, 4):
        machine = twins.changed(twins.simulated(crew, CORE), known)
        measured |= loops.seconds(machine, messages.cases(crew, messages.COMMON + messages.OTHERS))
    assert values(messages.fitted([measured], [2, 4])) == pytest.approx(known, rel=EXACTLY)


@pytest.mark.parametrize(("cores", "crews"), [(2, [2]), (3, [2]), (7, [2, 6]), (64, [2, 8])])
def test_communication_is_measured_among_pairs_of_workers(cores, crews):
    assert messages.crews(cores) == crews


@pytest.mark.slow
@pytest.mark.parametrize("efficiency", [1.8, 0.3])  # convolutions outrun matmuls on some processors of AMD
def test_per_operator_costs_are_fitted(efficiency):
    passes = operator_calls.recorded()
    known = {"operator_launch_s.convolution": 2e-5, "operator_efficiency.convolution": efficiency}
    known |= {"operator_byte_s.gelu": 2e-10, "operator_byte_s.mm": 1e-10}
    known |= {"operator_row_s.elementwise": 8e-9, "operator_row_s._log_softmax": 1e-7}
    core = twins.changed(MACHINE, known).compute
    measured = {
        case: core.operator_overhead_s + core.operator_launch_s.get(call.name, 0.0) + call.seconds(core)
        for calls in passes
        for case, call in calls.items()
    }
    assert values(operators.fitted([measured], passes, CORE)) == pytest.approx(known, rel=EXACTLY)


@pytest.mark.slow
def test_the_overlap_of_contended_misses_is_fitted_from_kernels(monkeypatch):
    monkeypatch.setattr(sharing, "SAMPLES", 1000)
    machine = replace(twins.changed(MACHINE, {"nonzero_s": 2e-9}), memory=twins.option("hardware/memory/cascade_lake"))
    known = {"outstanding_clashes": 4.0, "outstanding_atomics": 1.6}
    measured = sharing.seconds(twins.changed(machine, known))
    assert values(sharing.fitted([measured], machine)) == pytest.approx(known, rel=0.1)  # updates change their order


def test_a_calibration_loop_without_communication_takes_the_mean_time_of_its_workers():
    cases = steps.cases({"steps": steps.PLAIN["steps"]})
    doubled = {case: 2 * seconds for case, seconds in loops.seconds(MACHINE, cases).items()}
    assert loops.seconds(replace(MACHINE, stragglers={1: 3.0}), cases) == pytest.approx(doubled)


def test_loops_keep_their_ratios_if_the_machine_slows_down_meanwhile(monkeypatch):
    cases = steps.cases({"steps": steps.PLAIN["steps"]})
    measure = twins.measured
    found = {}

    def find_ratios(machine):
        monkeypatch.setattr(
            twins, "measured", lambda _, *arguments: found.update(measure(machine, *arguments)) or found
        )
        times = loops.seconds(twins.real(1), cases, loops.Length(first=0, blocks=2, untimed=0, timed=1))
        total_s = sum(times.values())
        return total_s, [times[case] / total_s for case in cases]

    steady = replace(MACHINE, num_workers=1)
    total_s, ratios = find_ratios(steady)
    slower_s, slower_ratios = find_ratios(replace(steady, slowdowns={0: {20 * found[f"{loops.PROBE} 1_mean"]: 1.5}}))
    assert 1.2 < slower_s / total_s < 1.45
    assert slower_ratios == pytest.approx(ratios, rel=0.11)  # the block in which the speed changes is uncertain


def test_slow_rounds_count_but_a_stalled_round_is_capped_at_twice_the_usual_time():
    found = fit([{"step": seconds} for seconds in (1.0, 1.0, 1.0, 1.5, 100.0)], dict, {"step": 1.0})
    assert found.constants["step"] == pytest.approx(1.3)


def test_operators_of_all_kinds_of_layers_are_timed():
    forward = {"addmm", "convolution", "embedding", "gelu", "native_group_norm", "native_layer_norm", "relu"}
    timed = {call.name for calls in operator_calls.recorded() for call in calls.values()}
    assert forward | {"convolution_backward", "mm", "threshold_backward", "topk"} <= timed


def line(constants, sizes=(1, 10, 100)):
    return {str(size): constants["first"] + constants["each"] * size for size in sizes}


def test_a_fit_reports_its_spread_and_its_residual():
    rounds = [
        {case: factor * value for case, value in line({"first": 2.0, "each": 0.5}).items()} for factor in (0.9, 1, 1.1)
    ]
    found = fit(rounds, line, {"first": 1.0, "each": 1.0})
    assert found.constants == pytest.approx({"first": 2.0, "each": 0.5}, rel=EXACTLY)
    assert found.spreads == pytest.approx({"first": 0.1, "each": 0.1}, rel=0.02)  # as the middle half of the rounds
    bent = fit([line({"first": 2.0, "each": 0.5}) | {"10": 70.0}], line, {"first": 1.0, "each": 1.0})
    assert bent.worst == "10" and bent.errors["10"] < -0.3


def test_a_constant_on_which_nothing_depends_stays_as_it_was():
    found = fit([line({"first": 2.0, "each": 0.5})], line, {"first": 1.0, "each": 1.0, "idle": 3.0})
    assert found.constants == pytest.approx({"first": 2.0, "each": 0.5, "idle": 3.0}, rel=EXACTLY)


def test_a_fit_stays_within_its_bounds():
    found = fit([line({"first": -0.2, "each": 2.0})], line, {"first": 1.0, "each": 1.0})
    assert found.constants["first"] == 0 and found.spreads["first"] is None
    found = fit([line({"first": 2.0, "each": 2.0})], line, {"first": 1.0, "each": 1.0}, most={"each": 1.5})
    assert found.constants["each"] == pytest.approx(1.5)


def test_start_warm_up_and_barrier_times_are_recovered():
    machine = replace(twins.simulated(3, replace(CORE, warm_up_s=0.1)), start_s=5e-5, meeting_s=2e-4)
    known = {"start_s": 5e-5, "meeting_s": 2e-4, "warm_up_s": 0.1}
    assert values(waking.found(machine)) == pytest.approx(known, rel=EXACTLY)  # making the model takes 0.1 ms more
