"""Measures messages and collectives between workers of this machine, by size and number of workers.

Both are timed as runs use them: one after the other, between steps of a small model, and overlapped with such steps.
Messages and all-reduces give the constants that all exchanges have in common. Each other kind of collective then gets a
setup time of its own.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

from hardware.real.transport.choice import Transport
from hardware.simulated.machine import Simulated
from harness.calibration import exchange_kinds, loops, step_kinds, steps, twins
from harness.calibration.constant import MeasuredConstant
from harness.calibration.fit import NOTHING, Fit, Seconds

SIZES_BYTES = (8192, 131_072, 1_048_576)
MANY_STEPS = 6  # steps between two collectives, in the case that measures how far workers drift apart
MOST_WORKERS = 8  # a fit simulates the workers many times, so more would take minutes
# The kinds of exchanges are methods of `Exchanges`. Those of `COMMON` are fitted together, and the `OTHERS` one by one.
COMMON = ("swap", "push", "ask", "ask_server", "swap_beside", "all_reduce", "all_reduce_beside")
OTHERS = ("all_gather", "reduce_scatter", "broadcast", "reduce", "barrier")
STEP, BYTE = "step_s", "byte_s"  # seconds per step and per byte; only the fit uses them, since times are linear in them
BANDWIDTH = "network.bandwidth_bytes_per_s"
SHARES = {"protocol.core_share": 0.5, "protocol.message_share": 0.5}  # guesses of the constants that are at most 1
GUESS = {STEP: 3e-4, BYTE: 3e-10, "network.latency_s": 2e-5, "protocol.call_s": 2e-5, "protocol.skew": 0.05}
GUESS |= {"protocol.after_computing_s": 5e-5, **SHARES}


def crews(num_cores: int) -> list[int]:
    """Return the numbers of workers to measure: 2, and the largest even number within the cores and `MOST_WORKERS`."""
    return sorted({2, max(2, min(num_cores // 2 * 2, MOST_WORKERS))})


def cases(
    num_workers: int, kinds: Sequence[str] = COMMON + OTHERS, stepping: loops.Loop | None = None
) -> dict[str, loops.Loop]:
    """Return the benchmark loop of each case by its name. A case is a kind of exchange, a size and a number of steps.

    Args:
        stepping: the loop that runs between exchanges; None for the steps of a small model.
    """
    stepping = stepping or make_small_steps()
    by_name = step_cases(num_workers, stepping) if "swap" in kinds else {}
    for kind in kinds:
        for size_bytes, num_steps in _list_variants(kind, num_workers):
            noun = "step" if num_steps == 1 else "steps"
            name = f"{kind} of {size_bytes:,} bytes among {num_workers} with {num_steps} {noun}"
            turn = getattr(exchange_kinds.Exchanges, kind)
            by_name[name] = partial(exchange_kinds.loop, turn, size_bytes, num_steps, stepping)
    return by_name


def step_cases(num_workers: int, stepping: loops.Loop | None = None) -> dict[str, loops.Loop]:
    """Return the benchmark loops that only take steps, without communication."""
    return {f"steps among {num_workers}, {number}": stepping or make_small_steps() for number in range(3)}


def make_small_steps() -> loops.Loop:
    """Return the loop that takes the steps of a small model."""
    return partial(step_kinds.loop, step_kinds.whole, twins.small_network(1, steps.UNITS))


def _list_variants(kind: str, num_workers: int) -> list[tuple[int, int]]:
    """Return the (size, steps per exchange) pairs that are measured for a kind of exchange."""
    small = SIZES_BYTES[0]
    large = SIZES_BYTES[-1]
    if kind == "barrier":
        return [(small, 1)]
    if num_workers > 2:
        return [(small, 1), (large, 1)] if kind in ("swap", "all_reduce", *OTHERS) else []
    without_steps = [] if kind.endswith("beside") else [(small, 0)]
    with_many_steps = [(small, MANY_STEPS // 2), (small, MANY_STEPS)] if kind == "all_reduce" else []
    return [*without_steps, *((size, 1) for size in SIZES_BYTES), *with_many_steps]


def fitted(
    rounds: Sequence[Seconds], crews: Sequence[int], cores: int | None = None, transport: Transport = "gloo"
) -> Iterator[MeasuredConstant]:
    """Fit the constants so that simulated exchanges take as long as the real ones, for the worker counts in `crews`."""

    def fit(kinds: Sequence[str], guess: Mapping[str, float], fixed: Mapping[str, float], passes: int) -> Fit:
        def simulated(costs: Mapping[str, float]) -> Seconds:
            machines = {crew: replace(_make_twin(crew, {**fixed, **costs}, transport), cores=cores) for crew in crews}
            times_s: dict[str, float] = {}
            for crew, twin in machines.items():
                times_s |= loops.seconds(twin, cases(crew, kinds, draw_batches), loops.STATELESS)
            return times_s

        return loops.fitted(rounds, simulated, guess, most=dict.fromkeys(SHARES, 1.0), passes=passes)

    common = fit(COMMON, GUESS | _guess_own_costs("all_reduce"), {}, loops.PASSES)
    yield from describe_costs(common)
    for kind in OTHERS:
        yield from fit([kind], _guess_own_costs(kind), common.constants, passes=1).described()


def describe_costs(fit: Fit) -> Iterator[MeasuredConstant]:
    """Yield a fit's constants as settings of hardware: `BYTE` becomes a bandwidth, and `STEP` is left out."""
    for constant in fit.described():
        if constant.name == BYTE:
            yield replace(constant, name=BANDWIDTH, value=_convert_to_rate(constant.value))
        elif constant.name != STEP:
            yield constant


def _guess_own_costs(kind: str) -> dict[str, float]:
    """Return a first guess of the constants that are specific to one kind of collective."""
    setup = {f"protocol.own_setup_s.{kind}": 5e-5}
    return setup if kind == "barrier" else setup | {f"protocol.own_byte_s.{kind}": 1e-10}


def _make_twin(num_workers: int, costs: Mapping[str, float], transport: Transport) -> Simulated:
    return apply_costs(twins.simulated(num_workers, twins.FREE, transport), costs)


def apply_costs(machine: Simulated, costs: Mapping[str, float]) -> Simulated:
    """Return a machine with a fit's costs. It charges a step's time per batch, so that a fit need not compute steps."""
    constants = dict(costs)
    constants[BANDWIDTH] = _convert_to_rate(constants.pop(BYTE))
    constants["seconds_per_sample"] = constants.pop(STEP) / loops.BATCH
    return twins.changed(machine, constants)


def _convert_to_rate(byte_s: float) -> float:
    """Convert seconds per byte to bytes per second. A fit to disturbed times may give 0 seconds per byte."""
    return 1 / max(byte_s, NOTHING * GUESS[BYTE])


def draw_batches(bench: loops.Bench) -> loops.Turn:
    """Prepare a loop that only draws batches. It reads the clock, which charges each batch's simulated time."""
    return partial(bench.take, lambda batch: bench.worker.clock.now())
