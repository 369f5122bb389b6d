"""Compares predictions with a table of published training steps.

    python -m experiments.benchmarks.published_steps TABLE.tsv [--set COLUMN=VALUE ...] [--every N] [SETTING=VALUE ...]

No table comes with Twinclock. The command prints a line for each row to stderr, and then one JSON line:
the errors of step time and of allocated memory as fractions of the measured ones, how often "fits" is right, and the
rows that were left out, by reason. Settings, as for `twinclock run`, apply to all rows. With --given-step,
the middle one of the rows is the user's measured step, and only the others are judged.

A table has one run a row, and these tab-separated columns. Their defaults are in brackets.

    step_s or tflops_per_gpu     the measured step
    allocated_gib                the measured memory
    status                       ok or oom; other rows are left out [ok]
    gpus, gpu                    the number of GPUs, and an option of hardware/compute [a100]
    host_gbps                    the Gb/s of all NICs of a host [as a DGX]
    layers, width, heads, seq    the model
    vocabulary                   [50,257 tokens, padded]
    hidden, kv_heads             make it a Llama [a GPT, with `dropout` 0.1, or 0 for fsdp]
    tied                         1 if a Llama's head has the embedding's weights
    global_batch                 samples; or batch_per_dp and dp
    micro_batch                  samples [1]
    tp, pp, vp                   the mesh, and the stages of a rank [1]
    sequence_parallel            [no]
    recompute                    none, selective (as the framework means it) or full [none]
    zero                         1 for algorithm.distributed_optimizer, 0 for none [as the framework]
    framework                    megatron, torchtitan, nanotron, fsdp, or eager: ZeRO-1 with nothing fused or overlapped
                                 [fsdp with a column `sharding`, eager with `kernel`, nanotron with `zero`, or megatron]
    llama                        `ordinary` leaves out the copies and the loss of nanotron's own Llama
    mp_mode                      PURE lets fsdp reduce in bfloat16
    attention, fused             hardware.compute.kernels.attention and hardware.compute.fused [as the framework]
    sweep                        a name for the rows with one model, cluster and global batch
    settings                     more settings of `twinclock run` for this row

The predictions were compared with the following tables. No constant comes from them. But the attention
kernels and fusion of MPT and of the eager Llamas, and nanotron's copies, were chosen after their first errors were
known.

    Megatron-LM, A100         arXiv:2205.05198, table 5; the 4 smallest of 8 rows
    Megatron-DeepSpeed, A100  VIA-Research/vTrain; 9 of 109, evenly spaced; --set recompute=full --set host_gbps=800
    eager Llamas, A100        arXiv:2311.05610; 14 of 236, evenly spaced
    MPT with FSDP, A100       mosaicml/llm-foundry; 23 of 139, evenly spaced
    nanotron, H100            The Ultra-Scale Playbook; 47 of 875: --within 0.12 algorithm.all_reduce_gradients=false
    Megatron-LM, B200         MooreThreads/SimuMax at 4dcaae5, docs/b200; 24 rows, with flops_per_s.bfloat16=1.13e15

Among the first five, the worst predictions have small matmuls, or many data parallel ranks. nanotron's other
rows are mostly far slower than the best of their sweep, which nothing here predicts.

The errors that runs print come from subsets that are predicted as a user would type them:

    FSDP                  MPT, the first 11 of --every 8
    tensor and pipeline   vTrain, --every 14
    H100                  nanotron, the first 14 of --set llama=ordinary --within 0.12 --only pp=1 --every 2
    --given-step          9 of those (--only tied=1), and 7 of MPT (--only gpu=a100_80gb --every 8)

These are the median sizes of their errors, with the 10th and 90th percentile. A negative error is too fast.

    FSDP, 11 steps                 3% (-9 to +9%)
    tensor and pipeline, 8 steps   4% (-6 to +11%)
    H100, 14 steps                 17% (-21 to -9%)
    --given-step, 16 steps         4% (-5 to +12%)

The 24 steps on B200s are predicted too fast, by 10% in the median and 26% at worst, given their machine's matmul rate.
In 12 runs on H100s, our peak of tensors is 2 to 27 GB below the memory that nanotron reports.
"""

import argparse
import json
import shlex
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from experiments.benchmarks.published_runs import Unsupported, global_batch, settings_of
from experiments.benchmarks.tables import Row, errors_of, read_table
from harness.core.declarations.memory_use import GIB
from harness.errors import UserError
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.settings.composing import composed


class Compared(NamedTuple):
    """The prediction of a row. Errors are None where nothing was measured."""

    step_s: float  # the predicted step
    peak_gib: float
    fits: bool
    fitted: bool  # whether the published run fitted into memory; `fits` is the prediction of that
    step_error: float | None
    memory_error: float | None
    free_frac: float = 1.0  # the fraction of the memory that is predicted to stay free
    error_frac: float = 0.0  # the median error that the simulator states for predictions of this kind


def compared(row: Row, settings: list[str]) -> Compared:
    """Predict a row.

    Raises:
        Unsupported, KeyError, ValueError, UserError: if it cannot be predicted.
    """
    if (status := row.get("status", "ok")) not in ("ok", "oom"):  # "crashed" may have had any cause
        raise Unsupported(f"status {status}")
    return compared_with(row, [*settings_of(row), *settings])


def setup_of(overrides: tuple[str, ...]) -> Setup:
    """Return the setup of a run, composed and checked as `run.py` does."""
    return check_setup(build_setup(composed(["hardware=sim_dgx", "tracking=none", *overrides], as_hydra=True)))[0]


def compared_with(row: Row, settings: list[str]) -> Compared:
    """Predict the run with exactly these settings, and compare the prediction with the row's measurements."""
    setup: Any = setup_of(tuple(settings))
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    if "predicted/step_s" not in execution.metrics:
        raise execution.failure
    step_s, peak_bytes = (execution.metrics[f"predicted/{key}"] for key in ("step_s", "peak_memory_bytes_max"))
    measured_s = float(row.get("step_s", 0))
    if not measured_s and "tflops_per_gpu" in row:
        flops = setup.problem.flops_per_sample * global_batch(row)
        measured_s = flops / int(row["gpus"]) / float(row["tflops_per_gpu"]) / 1e12
    step_error = step_s / measured_s - 1 if measured_s else None
    memory_error = peak_bytes / GIB / float(row["allocated_gib"]) - 1 if "allocated_gib" in row else None
    fitted = row.get("status", "ok") == "ok"
    free_bytes = execution.metrics["predicted/memory/free_bytes"]
    free_frac = free_bytes / (free_bytes + peak_bytes)
    error_frac = execution.metrics.get("predicted/step_error_frac", 0.0)
    fits = execution.failure is None
    return Compared(step_s, peak_bytes / GIB, fits, fitted, step_error, memory_error, free_frac, error_frac)


def summary(results: list[Compared]) -> dict[str, Any]:
    """Return the errors of all rows."""
    wrongly_fits = sum(row.fits and not row.fitted for row in results)
    wrongly_too_large = sum(row.fitted and not row.fits for row in results)
    fits = {"rows": len(results), "right": round(1 - (wrongly_fits + wrongly_too_large) / max(1, len(results)), 3)}
    fits |= {"wrongly_fits": wrongly_fits, "wrongly_too_large": wrongly_too_large}
    step_errors = [row.step_error for row in results if row.step_error is not None]
    memory_errors = [row.memory_error for row in results if row.memory_error is not None]
    middle = np.percentile(step_errors, [10, 90]).round(3).tolist() if step_errors else None
    return {"step": errors_of(step_errors), "step_central_80": middle, "memory": errors_of(memory_errors), "fits": fits}


def near_the_best(rows: list[tuple[int, Row]], within: float) -> list[tuple[int, Row]]:
    """Return the numbered rows whose step is at most this fraction slower than the best with the same `sweep`.

    >>> near_the_best([(1, {"step_s": "2"}), (2, {"step_s": "3"}), (3, {"step_s": "3", "sweep": "b"}), (4, {})], 0.1)
    [(1, {'step_s': '2'}), (3, {'step_s': '3', 'sweep': 'b'})]
    """
    timed = [(number, row) for number, row in rows if "step_s" in row]
    slowest_first = sorted((row for _, row in timed), key=lambda row: -float(row["step_s"]))
    best_s = {row.get("sweep"): float(row["step_s"]) for row in slowest_first}  # a sweep's fastest row is written last
    return [(number, row) for number, row in timed if float(row["step_s"]) <= (1 + within) * best_s[row.get("sweep")]]


def take_measured_step_(rows: list[tuple[int, Row]], settings: list[str]) -> list[str]:
    """Remove the middle one of the rows with a step, and return the settings that give it as a measurement."""
    timed = [(number, row) for number, row in rows if "step_s" in row]
    if len(timed) < 2:
        raise SystemExit("--given-step needs two rows with a column step_s")
    number, row = timed[len(timed) // 2]
    rows.remove((number, row))
    print(f"row {number} is the measured step", file=sys.stderr)
    return [f"measured.step_s={row['step_s']}", f'measured.settings="{shlex.join([*settings_of(row), *settings])}"']


def _describe_prediction(prediction: Compared) -> str:
    step = "" if prediction.step_error is None else f" ({prediction.step_error:+.1%})"
    memory = "" if prediction.memory_error is None else f" ({prediction.memory_error:+.1%})"
    fits = "fits" if prediction.fits else "does not fit"
    if prediction.fits != prediction.fitted:
        fits += " (wrong)"
    return f"{prediction.step_s:.4g} virtual s{step}, {prediction.peak_gib:.1f} GiB{memory}, {fits}"


def _parse_pair(text: str) -> tuple[str, str]:
    column, value = text.split("=", 1)
    return column, value


def main(
    name: str = "published_steps",
    description: str | None = __doc__,
    read: Callable[[Path], list[Row]] = read_table,
    compare: Callable[[Row, list[str]], Compared] = compared,
) -> None:
    """Print the errors of the table that the command line names. `named_steps` passes its own `read` and `compare`."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("table", type=Path)
    parser.add_argument("settings", nargs="*")
    set_help = "a value for rows that lack a column"
    parser.add_argument("--set", action="append", default=[], type=_parse_pair, help=set_help)
    parser.add_argument("--only", action="append", default=[], type=_parse_pair, help="take only rows with this value")
    parser.add_argument("--within", type=float, help="take only steps at most this much slower than their sweep's best")
    parser.add_argument("--every", type=int, default=1, help="take every N-th of these rows")
    parser.add_argument("--given-step", action="store_true", help="scale by the middle row; all need the same GPU")
    options = parser.parse_intermixed_args()
    rows = list(enumerate((dict(options.set) | row for row in read(options.table)), start=1))
    rows = [(number, row) for number, row in rows if dict(options.only).items() <= row.items()]  # has all these cells
    rows = rows if options.within is None else near_the_best(rows, options.within)
    rows = rows[:: max(1, options.every)]
    if options.given_step:
        options.settings += take_measured_step_(rows, options.settings)
    results = []
    left_out = Counter[str]()
    for number, row in rows:
        try:
            results.append(compare(row, options.settings))
            print(f"row {number}: {' '.join(row.values())}: {_describe_prediction(results[-1])}", file=sys.stderr)
        except KeyError as error:
            left_out[f"no column {error}: give it with --set"] += 1
        except (Unsupported, ValueError, ZeroDivisionError, UserError) as error:
            left_out[str(error)] += 1
    figures = {"benchmark": name, "table": options.table.name, **summary(results), "left_out": left_out}
    print(json.dumps(figures))
    sys.exit(not results)  # the status is 1 if no row could be predicted


if __name__ == "__main__":
    main()
