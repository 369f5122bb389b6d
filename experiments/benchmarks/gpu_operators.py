"""Compares the prices of matmuls, attention and collectives with tables of measured operators.

    python -m experiments.benchmarks.gpu_operators TABLE.tsv ... [--gpu b200]

A table has tab-separated columns, and may begin with lines of comments (#). Its GPU is in a column `gpu`, or is given.

    matmuls       m k n tflops, and b for batches of them, or groups for a grouped_matmul; dtype, which is bf16 or fp8
    attention     pass (sdp_fwd, sdp_bwd) batch seq_len head_num qk_head_dim v_head_dim tflops; causal, with the masked
                  half counted as flops
    collectives   gpus bytes us, on hosts of 8; all-reduces, or as a column `operator` says: all_reduce, all_to_all

Rows of other operators and dtypes, and of GPUs that have no file in conf/hardware/compute, are left out. An H800
computes as an H100 does.

It prints one JSON line with the errors of each table and GPU, as fractions of the measured time.

The errors below are of tables from microsoft/vidur (A100, H100), MooreThreads/SimuMax (B200) and stas00/ml-engineering
(H200). Constants come from these tables, so the errors show only how well a few numbers fit many shapes.

    matmuls                 6% in the median on the A100 and H100, and 12% on the B200
    attention               13% on the B200
    all-reduces in a host   4 to 9% from 4 MiB, but -57% up to 1 MiB, on the A100, H100 and H200
"""

import argparse
import json
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist

from experiments.benchmarks.tables import Row, errors_of, read_table
from hardware.simulated.costs.counts.matmuls import AttentionPass
from harness.environment.torch_private import FakeTensorMode
from harness.settings.build import build
from harness.settings.composing import composed
from harness.settings.folders import CONF

_DTYPES = {"bf16": torch.bfloat16, "fp8": torch.float8_e4m3fn}


@cache
def machine(gpu: str, num_workers: int = 1) -> Any:
    """Return `hardware=sim_dgx` with these GPUs."""
    settings = ["hardware=sim_dgx", f"hardware/compute={gpu}", f"hardware.num_workers={num_workers}"]
    return build(composed(settings).hardware, "hardware")


def matmul_s(row: Row) -> tuple[float, float]:
    """Return the predicted and the measured seconds of a matmul, whose result is bfloat16."""
    batch = int(row.get("groups", row.get("b", 1)))
    m, k, n = (int(row[name]) for name in "mkn")
    dtype = _DTYPES[row.get("dtype", "bf16")]
    aten = torch.ops.aten
    left, right = (torch.empty(batch, rows, k, dtype=dtype, device="meta") for rows in (m, n))
    # Either way, `right` gets the shape (batch, k, n). But float8 kernels need it in column-major order.
    right = right.mT if dtype == _DTYPES["fp8"] else right.view(batch, k, n)
    result = torch.empty(batch, m, n, dtype=torch.bfloat16, device="meta")
    operator = aten._grouped_mm.default if "groups" in row else aten.bmm.default
    predicted_s = machine(row["gpu"]).compute.operator_s(operator, (left, right), {}, result)
    return predicted_s, 2 * batch * m * k * n / float(row["tflops"]) / 1e12


def attention_s(row: Row) -> tuple[float, float]:
    """Return the predicted and the measured seconds of a pass of causal attention."""
    compute = machine(row["gpu"]).compute
    length = int(row["seq_len"])
    heads = int(row["batch"]) * int(row["head_num"])
    sizes = {"key_size": int(row["qk_head_dim"]), "value_size": int(row["v_head_dim"])}
    # Queries and keys both have `length` positions, and a query sees half of the keys on average.
    attention = AttentionPass(heads, length, length, visible=length / 2, is_backward=row["pass"] == "sdp_bwd", **sizes)
    flops_per_s = compute.flops_per_s["bfloat16"]
    predicted_s = compute.kernels.attention_s(attention, flops_per_s, compute.gpu.num_multiprocessors)
    # The table counts the masked half as flops too, so its rate stands for twice as many.
    return predicted_s + compute.kernel_latency_s, 2 * attention.flops / float(row["tflops"]) / 1e12


def all_reduce_s(row: Row) -> tuple[float, float]:
    """Return the predicted and the measured seconds of an all-reduce, without the time in which the host starts it."""
    return _collective_s(row, dist.all_reduce)


def all_to_all_s(row: Row) -> tuple[float, float]:
    """Return the predicted and the measured seconds of an all-to-all. The row's bytes are those of one GPU's input."""
    return _collective_s(row, lambda sent: dist.all_to_all_single(torch.empty_like(sent), sent))


def _collective_s(row: Row, call: Callable[[torch.Tensor], object]) -> tuple[float, float]:
    """Return the longest time that a simulated rank communicates in `call`, and the row's measured seconds."""
    hardware = machine(row["gpu"], int(row["gpus"]))
    simulation = hardware.simulation(seed=0)
    simulation.machine.fake = True

    def body(place: Any) -> None:
        with FakeTensorMode():
            call(torch.empty(int(row["bytes"]) // 2, dtype=torch.bfloat16))

    simulation.run(body, lambda: None)
    return max(split.exposed_s + split.hidden_s for split in simulation.splits()), float(row["us"]) / 1e6


_PRICES = {"matmul": matmul_s, "attention": attention_s, "all_reduce": all_reduce_s, "all_to_all": all_to_all_s}
_PRICES["grouped_matmul"] = matmul_s


def _find_operator(row: Row) -> str:
    """Return a row's operator. Without a column `operator`, the other columns tell which kind of table it is from."""
    if "us" in row:
        return row.get("operator", "all_reduce")
    return row.get("operator", "attention" if "pass" in row else "matmul")


def compared(path: Path, gpu: str | None) -> dict[str, dict[str, float]]:
    """Return a table's errors by group, such as "h100, from 4 MiB". `gpu` stands in for a missing column `gpu`."""
    errors: dict[str, list[float]] = {}
    for row in read_table(path):
        row.setdefault("gpu", gpu or "")
        operator = _find_operator(row)
        group = [row["gpu"], operator] if "operator" in row else [row["gpu"]]
        if row.get("dtype") == "fp8":
            group.append("fp8")
        if row["gpu"] == "h800" and "matmul" in operator:
            row["gpu"] = "h100"
        is_unknown_gpu = row["gpu"] and not (CONF / "hardware" / "compute" / f"{row['gpu']}.yaml").exists()
        if operator not in _PRICES or row.get("dtype", "bf16") not in _DTYPES or is_unknown_gpu:
            continue
        predicted_s, measured_s = _PRICES[operator](row)
        if "bytes" in row:  # a collective
            if int(row["gpus"]) > 8:
                group.append("between hosts")
            group.append("from 4 MiB" if int(row["bytes"]) >= 2**22 else "below 4 MiB")
        errors.setdefault(", ".join(group), []).append(predicted_s / measured_s - 1)
    return {name: errors_of(group_errors) for name, group_errors in errors.items()}


def main() -> None:
    """Print the errors of the tables that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tables", nargs="+", type=Path)
    parser.add_argument("--gpu", help="an option of hardware/compute, for tables without a column gpu")
    options = parser.parse_args()
    print(json.dumps({path.name: compared(path, options.gpu) for path in options.tables}))


if __name__ == "__main__":
    main()
