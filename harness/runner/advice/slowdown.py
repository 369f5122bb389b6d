"""Explains why a parallel run was slower than its sequential baseline, from the measurements of both.

Each cause has a cost: the speedup from removing it alone. The workers' time consists of communication, waiting and
work. A cause is also charged the waiting that it imposes on other workers. The work is compared with the same algorithm
on one worker, which in turn is compared with the baseline. `remedies.py` has the command against the largest cause.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import hypot, inf
from statistics import fmean
from typing import NamedTuple

from algorithms.parts.federation.clients import WithClients
from harness.records.metrics import Summary
from harness.records.noise import SELF_MARGIN, Noise
from harness.records.time_scale import find_median_factor, scale_times
from harness.runner.advice.remedies import REPLICAS, Kind, format_command, merge_overrides, suggest_remedy
from harness.runner.baselines.references import References
from harness.runner.defaults.notes import find_default_problem
from harness.runner.setup import Setup
from harness.settings.default_problem import choose_default_problem
from harness.terminal.calls import TRY, find_changes
from harness.terminal.summary import written

NOTABLE = 1.2  # a cause other than the largest is named only if it costs at least this factor
SWAMPED = 0.4  # if other programs take this fraction of the time, the other measurements mean nothing
SATURATED = 0.5  # a link or server that is busy for this fraction of a run is named as its bottleneck
_FEW_CORES = "the workers took turns on too few cores"
_ONE_WORKER = "it has only one worker beside its servers, so no samples are trained in parallel"


class Cause(NamedTuple):
    """A reason for a slow run, and the factor by which it slows the run down."""

    cost: float
    kind: Kind
    sentence: str


@dataclass
class _Shares:
    """The fractions of the workers' time that are still unexplained. The `_charge_*` functions lower them."""

    comm: float
    idle: float
    data: float  # waiting for batches
    work: float  # all the remaining time

    @classmethod
    def of(cls, run: Summary) -> _Shares:
        """Return the fractions that a run has measured."""
        comm, idle, data = (run.get(f"perf/{name}_frac", 0.0) for name in ("comm", "idle", "data"))
        return cls(comm, idle, data, work=1 - comm - idle - data)


def explain_slowdown(setup: Setup, summary: Summary, references: References) -> Summary:
    """Return why a run was slower than its baseline, and what to try; {} if it was not slower.

    The keys are `speedup/cause` and `speedup/command`.
    """
    is_sequential = setup.num_workers == 1 and not setup.num_servers
    if is_sequential or not references.baseline or not references.are_whole:
        return {}
    target = setup.settings.target
    summary = scale_times(summary, find_median_factor(summary))
    baseline = references.baseline.retarget(target).summary
    alone = summary  # a run with one worker and its servers has no other run to compare with
    if setup.num_workers > 1:
        if not references.alone or not references.alone.rows:
            return {}
        alone = references.alone.retarget(target).summary
    has_lost = is_slower(summary, baseline)
    if not (has_lost and summary.get("perf/samples_per_s") and alone.get("perf/samples_per_s")):
        return {}
    return _summarize_slowdown(setup, summary, baseline, alone)


def _summarize_slowdown(setup: Setup, summary: Summary, baseline: Summary, alone: Summary) -> Summary:
    """Return the causes of a slow run and the command to try. `alone` summarizes its run with one worker."""
    main_cause, *other_causes = find_causes(setup, summary, baseline, alone)
    sentences = [main_cause.sentence] + [cause.sentence for cause in other_causes if cause.cost >= NOTABLE]
    if setup.num_workers == 1:
        sentences.insert(0, _ONE_WORKER)
    reached = "target/time_s" in summary or "target/time_s" not in baseline  # or the baseline has missed it too
    is_faster_alone = is_slower(summary, alone) or summary.get("speedup/self", 1) < 1
    settings = suggest_remedy(main_cause.kind, setup, reached, is_faster_alone, main_cause.cost, summary)
    advice: Summary = {}
    if "algorithm.sharing=replica_per_worker" in settings:
        sentences.append(f"replicas avoid that, but more than {REPLICAS} of them must merge often")
    if settings:
        settings += _keep_problem(setup, settings)
        advice["speedup/command"] = format_command(setup, settings)
        overrides = setup.invocation.overrides
        advice[TRY] = find_changes(overrides, merge_overrides(overrides, settings))
    return {"speedup/cause": "; ".join(sentences)} | advice


def _keep_problem(setup: Setup, settings: Sequence[str]) -> list[str]:
    """Return the override that names a run's default problem, if new settings would give it another one; else []."""
    default = find_default_problem(setup)
    if default is None:
        return []
    overrides = merge_overrides(setup.invocation.overrides, settings)
    algorithm = setup.choices["algorithm"]
    for setting in settings:
        if setting.startswith("algorithm="):
            algorithm = setting.removeprefix("algorithm=")
    return [] if choose_default_problem(algorithm, overrides).name == default.name else [f"problem={default.name}"]


def is_slower(run: Summary, other: Summary) -> bool:
    """Return whether a run took longer than another to the target or, if neither reached it, per sample."""
    if other.get("target/time_s"):
        return run.get("target/time_s", run["time/run_s"]) > other["target/time_s"]
    return not run.get("target/time_s") and run.get("perf/samples_per_s", 0) < other.get("perf/samples_per_s", 0)


def find_causes(setup: Setup, run: Summary, baseline: Summary, alone: Summary) -> list[Cause]:
    """Return the causes of a slow run, the most costly first."""
    disturbed_frac = run.get("perf/disturbed_frac", 0.0)
    sentence = f"other programs took {disturbed_frac:.0%} of a worker's time"
    disturbance = Cause(_estimate_gain(disturbed_frac), "disturbance", sentence)
    if disturbed_frac >= SWAMPED:
        return [disturbance, *_describe_epochs(run, baseline)]
    if run.get("speedup/throughput_over") == "target":
        # The run with one worker has no target, so its first steps are taken to be as slow as the baseline's.
        alone = _take_rate_to_target(alone, run if alone is run else baseline)
        run = _take_rate_to_target(run, run)
        baseline = _take_rate_to_target(baseline, baseline)
    causes = [disturbance, *_describe_epochs(run, baseline), *_explain_time(setup, run, baseline, alone)]
    if run.get("target/exchange_s"):  # removing another cause leaves this time as it is, and so gains less
        share = run["target/exchange_s"] / run["target/time_s"]
        causes = [cause._replace(cost=1 / (share + (1 - share) / cause.cost)) for cause in causes if cause.cost]
        sentence = f"averaging the workers' models at the end took {share:.0%} of the time to the target"
        causes.append(Cause(_estimate_gain(share), "exchange", sentence))
    return sorted(causes, reverse=True)


def _take_rate_to_target(summary: Summary, timed: Summary) -> Summary:
    """Return `summary` with its throughput scaled by that of `timed` up to the target, over its overall throughput."""
    training_frac = 1 - timed.get("target/exchange_s", 0.0) / timed["target/time_s"]
    factor = timed["target/samples_per_s"] / training_frac / timed["perf/samples_per_s"]
    return summary | {"perf/samples_per_s": factor * summary["perf/samples_per_s"]}


def _explain_time(setup: Setup, run: Summary, baseline: Summary, alone: Summary) -> Iterator[Cause]:
    """Yield the causes of a low throughput. A ratio of two runs' timings counts only if it exceeds their noise.

    Per sample, `overhead` is the compute time of one worker over the baseline's, and `contention` is the run's over
    that of one worker. Stragglers, slow devices and time in Python are taken out first, so that nothing counts twice.
    """
    shares = _Shares.of(run)
    yield from _charge_interruptions_(shares, run)
    overhead = max(1.0, _compare_work(alone, baseline))
    contention = _compare_work(run, baseline) / overhead  # so both multiply to the ratio behind the printed throughput
    spread = hypot(Noise.from_throughput(run).timing or 0.0, run.get(SELF_MARGIN, 0.0))
    factors = _list_rank_slowdowns(setup)
    if max(factors) > 1:
        excess = max(1.0, min(fmean(factors), contention))  # a slowdown may have lasted for only a part of the run
        contention /= excess
        share = _charge_slow_work_(shares, factors, excess)
        yield Cause(_estimate_gain(share), "stragglers", f"stragglers cost {share:.0%} of the workers' time")
    factors = _list_device_slowdowns(setup)
    if max(factors) > 1:
        excess = max(1.0, min(fmean(factors), contention * overhead))
        overhead *= contention / excess  # the short run with one worker has trained other clients
        contention = 1.0
        share = _charge_slow_work_(shares, factors, excess)
        sentence = f"clients with slow devices cost {share:.0%} of the workers' time"
        yield Cause(_estimate_gain(share), "devices", sentence)
    if "oversubscribed" in run["run/tags"] and setup.hardware.known_settings.network is None:
        # Waiting for a worker that has no core is measured as communication.
        yield Cause(setup.num_workers, "oversubscription", _FEW_CORES)
        return
    if setup.hardware.clock_kind == "wall" and setup.algorithm.releases_gil(setup.problem):
        contention *= _find_kernel_frac(run) / _find_kernel_frac(alone)
        share = shares.work * (1 - _find_kernel_frac(run))
        shares.work -= share
        sentence = f"workers spent {share:.0%} of their time outside the native kernel"
        yield Cause(_estimate_gain(share), "overhead", f"{sentence}, in Python, which runs in one thread at a time")
    # Idle workers wait for whatever the busy ranks do, and one rank can hold up at most all the others.
    busy = max(shares.comm + shares.data + shares.work, 1e-9)
    weight = min(1 + shares.idle / busy, setup.num_workers + setup.num_servers)
    yield Cause(_estimate_gain(weight * shares.comm), "communication", _describe_communication(run))
    waiting = "in pipeline bubbles" if "pipeline/bubble_frac" in run else "waiting"
    sentence = f"workers spent {shares.idle:.0%} of their time {waiting}{_describe_busy_servers(run)}"
    yield Cause(_estimate_gain(shares.idle), "waiting", sentence)
    if shares.data:
        sentence = f"workers spent {shares.data:.0%} of their time waiting for data"
        yield Cause(_estimate_gain(weight * shares.data), "data", sentence)
    overhead_sentence = f"even one worker computes {written(overhead, 2)}x as long per sample as the baseline"
    if overhead > 1 + spread and "speedup/baseline_age_s" not in run:  # an old time may have had another speed
        yield Cause(_estimate_gain(weight * shares.work * (1 - 1 / overhead)), "overhead", overhead_sentence)
    cost = _estimate_gain(weight * shares.work * (1 - 1 / contention))
    if "oversubscribed" in run["run/tags"] or (setup.hardware.known_settings.cores or inf) < setup.num_workers:
        yield Cause(cost, "oversubscription", _FEW_CORES)
    elif contention > 1 + spread:
        longer = f"a sample took {written(contention, 2)}x as much compute time as with one worker"
        yield Cause(cost, "contention", longer + _explain_contention(setup))


def _charge_interruptions_(shares: _Shares, run: Summary) -> list[Cause]:
    """Return the costs of checkpoints and faults, and take their time out of `shares`."""
    if "goodput/frac" not in run:
        return []
    save_frac = run["goodput/save_s"] / run["time/run_s"]
    fault_frac = 1 - run["goodput/frac"] - save_frac
    # The workers' fractions leave out what faults have cost. A save is idle time or, for real, partly work.
    shares.comm *= 1 - fault_frac
    shares.data *= 1 - fault_frac
    shares.idle = max(0.0, shares.idle * (1 - fault_frac) - save_frac)
    shares.work = max(0.0, run["goodput/frac"] - shares.comm - shares.data - shares.idle)
    saves = Cause(_estimate_gain(save_frac), "checkpoints", f"saving checkpoints took {save_frac:.0%} of the time")
    sentence = f"restarts and the work that they repeated took {fault_frac:.0%} of the time"
    return [saves, Cause(_estimate_gain(fault_frac), "faults", sentence)]


def _charge_slow_work_(shares: _Shares, factors: list[float], excess: float) -> float:
    """Take the extra work of slow devices, and the waiting for it, out of `shares`, and return their sum.

    Args:
        factors: the slowdown of each device, at least 1.
        excess: the factor by which they have lengthened the work.
    """
    extra = shares.work * (1 - 1 / excess)
    in_lockstep = extra * (max(factors) - fmean(factors)) / (fmean(factors) - 1)  # waiting for the slowest device
    idle = min(shares.idle, in_lockstep)
    shares.work -= extra
    shares.idle -= idle
    return extra + idle


def _list_rank_slowdowns(setup: Setup) -> list[float]:
    hardware = setup.hardware.known_settings
    return [
        max(1.0, hardware.stragglers.get(rank, 1.0) * max([1.0, *hardware.slowdowns.get(rank, {}).values()]))
        for rank in range(setup.num_workers)
    ]


def _list_device_slowdowns(setup: Setup) -> list[float]:
    algorithm = setup.algorithm
    if not isinstance(algorithm, WithClients):
        return [1.0]
    return [algorithm.devices.slowdown(client, setup.settings.seed) for client in range(algorithm.num_clients)]


def _describe_communication(run: Summary) -> str:
    sentence = f"communication took {run.get('perf/comm_frac', 0.0):.0%} of the workers' time"
    if run.get("sim/busiest_link_frac", 0.0) >= SATURATED:
        return f"{sentence}, limited by the bandwidth of {run['sim/busiest_link']}"
    return sentence


def _describe_busy_servers(run: Summary) -> str:
    """Return a clause about servers that may have kept the workers waiting; "" if they seldom computed."""
    busy_frac = run.get("perf/server_compute_frac", 0.0)
    return f", while the servers computed for {busy_frac:.0%} of theirs" if busy_frac >= SATURATED else ""


def _describe_epochs(run: Summary, baseline: Summary) -> Iterator[Cause]:
    if baseline_epochs := baseline.get("stat/epochs_to_target"):
        epochs = run.get("stat/epochs_to_target", run["progress/epoch"])
        took = f"{'' if run['target/reached'] else 'more than '}{epochs:.3g} epochs"
        sentence = f"the target needed {took}, against {baseline_epochs:.3g} for the baseline"
        yield Cause(epochs / baseline_epochs, "epochs", sentence)


def _compare_work(run: Summary, other: Summary) -> float:
    """Return a run's compute time per sample over another's; 1 if either has measured none."""
    is_measured = min(_compute_work_s(run), _compute_work_s(other)) > 0
    return _compute_work_s(run) / _compute_work_s(other) if is_measured else 1.0


def _find_kernel_frac(run: Summary) -> float:
    """Return the fraction of the work of real threads that was done inside native kernels."""
    in_kernels = run.get("perf/compute_frac", 0.0)
    in_python = run.get("perf/other_frac", 0.0) - run.get("perf/disturbed_frac", 0.0)
    in_python -= run.get("goodput/save_s", 0.0) / run["time/run_s"]
    return in_kernels / (in_kernels + in_python) if min(in_kernels, in_python) > 0 else 1.0


def _explain_contention(setup: Setup) -> str:
    algorithm = setup.algorithm
    if algorithm.needs_shared_memory and algorithm.known_settings.sharing != "replica_per_worker":
        locks = algorithm.known_settings.locking not in ("none", "atomic")
        return ", because workers write to the same cache lines" + (" and compete for locks" if locks else "")
    return ", summed over the workers that split the model" if algorithm.splits_model else ""


def _compute_work_s(run: Summary) -> float:
    """Return the compute seconds per sample, summed over all workers."""
    shares = _Shares.of(run)
    _charge_interruptions_(shares, run)  # this takes checkpoints and faults out of the work
    return run["run/num_workers"] * shares.work * (1 - run.get("perf/disturbed_frac", 0.0)) / run["perf/samples_per_s"]


def _estimate_gain(fraction: float) -> float:
    """Return the speedup from removing this fraction of a run's time."""
    return 1 / max(1 - fraction, 1e-9)
