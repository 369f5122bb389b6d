"""Compares predictions with published steps of named models, with float8, context or expert parallelism, or LoRA.

    python -m experiments.benchmarks.named_steps TABLE.tsv [--only COLUMN=VALUE ...] [--every N] [SETTING=VALUE ...]

A table has the columns source, task, model, gpu, gpus, precision, seq, global_batch, micro_batch, tp, pp, vp, cp, ep,
sharding, recompute, offload, notes, and step_s or tflops_per_gpu. `--only` also knows `row`, which counts from 1, and
`float8`, `context`, `experts` and `any` (of these three), which are yes or no. The output is that of `published_steps`.

The source decides the preset. Where a row says nothing, we assume its framework's default, micro-batches of 1, steps of
2^22 tokens, and LoRA of rank 16 on all linear layers. Automodel states no activation checkpointing: its runs have it if
they do not fit without. Its rows with DeepEP that state no expert parallelism have it over all GPUs, as in its scripts.

The errors that runs print are of 24 among about 50 such rows, mostly those that are quick to predict.
They come from NVIDIA-NeMo/Automodel, yanring/Megatron-MoE-ModelZoo, NVIDIA/NeMo and pytorch/torchtitan. We assume that
NeMo's flop/s count half of causal attention. torchtitan's H100s of 500 W get their own memory, and 0.87 of the usual
rate of matmuls, from one measured operator.

No step on a GB200 or with MXFP8 was compared. Recurrent layers, QLoRA, offloading, the GB300, and all-to-alls that
overlap another micro-batch are left out.

Six steps with LoRA on H100s and RTX 4090s are off by -28 to +1%. A negative error is too fast.
"""

import json
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from experiments.benchmarks import published_steps
from experiments.benchmarks.named_models import causal_flops_per_token, config_of
from experiments.benchmarks.published_runs import Unsupported
from experiments.benchmarks.published_steps import Compared, compared_with
from experiments.benchmarks.tables import Row, read_table

_AUTOMODEL = ("algorithm.master_weights=false", "algorithm.float32_gradients=false", "algorithm.shard_frozen=true")
_PRESETS = {  # by source: the settings that imitate its framework
    "pytorch/torchtitan": ("algorithm=torchtitan", "algorithm.attention_kernel=flash"),
    "NVIDIA-NeMo/Automodel": ("algorithm=torchtitan", *_AUTOMODEL),
    "AnswerDotAI/fsdp_qlora": ("algorithm=parallel_3d", "algorithm/optimizer=adamw", "algorithm.shard_frozen=true"),
    "NVIDIA/NeMo": ("algorithm=megatron", "algorithm.tensor_overlap=all", "algorithm.float32_gradients=false"),
    "yanring/Megatron-MoE-ModelZoo": ("algorithm=megatron", "algorithm.balance=layers"),
}
_HARDWARE = {"h100": "sim_dgx", "h200": "sim_dgx", "gb200": "sim_nvl72", "rtx4090": "sim_pcie_rtx4090"}
_FLOAT8 = {"bf16": "false", "fp8": "tensorwise", "fp8 tensorwise": "tensorwise", "fp8 rowwise": "rowwise"}
_FLOAT8 |= {"fp8 blockwise": "blockwise", "mxfp8": "mxfp8"}  # `algorithm.float8`, by the column `precision`
# The keys of the next two are words in a row's notes. They leave the row out for a reason, or add a setting.
_NOT_MODELLED = {"1f1b overlap": "all-to-alls that overlap another micro-batch", "offloading": "offloading"}
_NOTED_SETTINGS = {"async TP": "tensor_overlap=all", "eager": "fused=false", "A2A": "expert_dispatch=per_expert"}
_ADAPTED = "[q_proj,k_proj,v_proj,o_proj,gate_proj,up_proj,down_proj]"  # the layers that get LoRA
_SIZES = {"layers": "num_hidden_layers", "width": "hidden_size", "hidden": "intermediate_size"}  # config's keys
_SIZES |= {"heads": "num_attention_heads", "key_value_heads": "num_key_value_heads", "vocabulary": "vocab_size"}
# Meta's H100 has 96 GB at 2.4 TB/s, and 500 W. Its grouped matmuls reach 535e12 flop/s (pytorch/ao, pull request 2490).
# That is 0.87 of their price at 700 W, if each of their uneven groups of 512 rows leaves half a tile empty.
_H100_OF_500_W = {"memory_bytes": 0.94 * 95 * 2**30, "memory_bytes_per_s": 2.4e12 * 4.25 / 4.8}
_H100_OF_500_W |= {"flops_per_s.bfloat16": 0.87 * 7.25e14, "flops_per_s.float8": 0.87 * 1.45e15}


def rows_of(path: Path) -> list[Row]:
    """Return the rows of a table, with the further columns of `--only`."""
    rows = read_table(path)
    for number, row in enumerate(rows, start=1):
        if "DeepEP" in row.get("notes", ""):
            row.setdefault("ep", row["gpus"])
        config = config_of(row.get("model", "")) or {}
        uses = {"float8": "8" in row.get("precision", ""), "context": int(row.get("cp", 1)) > 1}
        uses["experts"] = int(row.get("ep", 1)) > 1 or "num_experts_per_tok" in config
        uses["any"] = any(uses.values())
        for name, is_used in uses.items():
            row[name] = "yes" if is_used else "no"
        row["row"] = str(number)
    return rows


def compared(row: Row, settings: list[str]) -> Compared:
    """Predict a row; see `published_steps.compared`."""
    if (config := config_of(row["model"])) is None:
        raise Unsupported("a model with recurrent layers, or of unknown sizes")
    _check_supported(row)
    row = {"global_batch": str(2**22 // int(row["seq"]))} | row  # unless the row has its own
    if "step_s" not in row:
        flops = causal_flops_per_token(config, int(row["seq"])) * int(row["seq"]) * int(row["global_batch"])
        row["step_s"] = str(flops / int(row["gpus"]) / float(row["tflops_per_gpu"]) / 1e12)
    with TemporaryDirectory() as folder:
        command = [*_choose_problem(row, config, Path(folder)), *_choose_hardware(row), *_choose_algorithm(row)]
        prediction = compared_with(row, [*command, *settings])
        if not prediction.fits and "recompute" not in row and row["source"].endswith("Automodel"):
            return compared_with(row, [*command, "algorithm.checkpointing=true", *settings])
    return prediction


def _check_supported(row: Row) -> None:
    """Raise `Unsupported` if the row has something that is not modelled."""
    if row["task"] not in ("pretrain", "lora"):
        raise Unsupported(f"task {row['task']}")
    if "offload" in row:
        raise Unsupported("offloading")
    for words, reason in _NOT_MODELLED.items():
        if words in row.get("notes", ""):
            raise Unsupported(reason)
    for column, supported in {"source": list(_PRESETS), "gpu": list(_HARDWARE), "precision": list(_FLOAT8)}.items():
        if row[column].lower() not in map(str.lower, supported):
            raise Unsupported(f"{column} {row[column]}")


def _choose_problem(row: Row, config: dict[str, Any], folder: Path) -> list[str]:
    """Return a built-in Llama where the framework has its own, and else the model of transformers."""
    if config["model_type"] == "llama" and row["task"] == "pretrain":
        sizes = {name: config[key] for name, key in _SIZES.items()} | {"samples": 2 * int(row["global_batch"])}
        settings = [f"problem.{name}={size}" for name, size in sizes.items()]
        return ["problem=transformer_8b", *settings, f"problem.context={row['seq']}"]
    (folder / "config.json").write_text(json.dumps(config))
    settings = [f"model={folder / 'config.json'}", "fake=true", "dtype=bfloat16", f"context={row['seq']}"]
    if row["task"] == "lora":
        settings += ["lora_rank=16", f"lora_modules={_ADAPTED}"]
    return ["problem=huggingface", *(f"problem.{setting}" for setting in settings)]


def _choose_hardware(row: Row) -> list[str]:
    settings = [f"hardware={_HARDWARE[row['gpu']]}", f"hardware/compute={row['gpu']}"]
    weaker = _H100_OF_500_W if "500 W" in row.get("notes", "") else {}
    return [*settings, f"hardware.num_workers={row['gpus']}", *(f"hardware.compute.{k}={v}" for k, v in weaker.items())]


def _choose_algorithm(row: Row) -> list[str]:
    """Return the settings of the algorithm. `samples` are those of one data-parallel replica in a step."""
    notes = row.get("notes", "")
    is_titan = row["source"] == "pytorch/torchtitan"
    mesh = {axis: int(row.get(column, 1)) for axis, column in (("tensor", "tp"), ("pipeline", "pp"), ("context", "cp"))}
    samples = int(row["global_batch"]) * mesh["tensor"] * mesh["pipeline"] * mesh["context"] // int(row["gpus"])
    micro_batches = min(mesh["pipeline"], samples) if is_titan else max(1, samples // int(row.get("micro_batch", 1)))
    default_stages = 2 if "interleaved" in notes else 1
    stages = int(row.get("vp", default_stages)) if mesh["pipeline"] > 1 else 1
    recompute = row.get("recompute", "")  # recomputed norms and activations cost next to no time
    checkpointing = "true" if recompute == "full" else "false"
    if recompute == "selective" or "moe" in recompute:
        checkpointing = "selective"
    choices = list(_PRESETS[row["source"]])
    settings = [f"mesh.{axis}={size}" for axis, size in (mesh | {"expert": int(row.get("ep", 1))}).items()]
    settings += [f"batch_size={samples}", f"micro_batches={micro_batches}", f"checkpointing={checkpointing}"]
    settings += [f"shard_data={row.get('sharding') == 'fsdp'}", f"float8={_FLOAT8[row['precision'].lower()]}"]
    settings += [setting for words, setting in _NOTED_SETTINGS.items() if words in notes]
    if stages > 1:
        choices.append("algorithm/pipeline_schedule=interleaved")
        settings.append(f"pipeline_schedule.stages={stages}")
    return choices + [f"algorithm.{setting}" for setting in settings]


if __name__ == "__main__":
    published_steps.main("named_steps", __doc__, rows_of, compared)
