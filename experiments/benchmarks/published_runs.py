"""Turns a row of a table of published steps (see published_steps.py) into the settings of a run."""

import math

from experiments.benchmarks.tables import Row

_MODELS = "experiments.benchmarks.published_models"
_NANOTRON = "experiments.benchmarks.published_nanotron"
_TRUE = ("1", "true", "yes")
_RECOMPUTE = dict.fromkeys(("0", "false", "no", "none", "disabled"), "false")  # the setting `checkpointing`
_RECOMPUTE |= dict.fromkeys((*_TRUE, "full", "every_layer"), "true")
_GPUS = {"a100_80gb": "a100", "h100_80gb": "h100"}
_KERNELS = {"flash_attention2": "flash", "flash_attentionv1.0.8": "flash1", "flash_attention": "flash1"}  # our names
_HOST_GBPS = {"a100": 1600, "a100_40gb": 1600, "v100": 800}  # of a DGX; later ones have 3,200
_FRAMEWORKS = {"sharding": "fsdp", "kernel": "eager", "zero": "nanotron"}  # by the column that implies one
_PRESETS = ("megatron", "torchtitan", "nanotron")  # the frameworks that are options of `algorithm`
_EAGER = ("fused=false", "float32_gradients=false", "tensor_overlap=none")  # ZeRO-1 in plain PyTorch


class Unsupported(Exception):
    """A row has something that is not modelled."""


def settings_of(row: Row) -> list[str]:
    """Return the command line of a row.

    Raises:
        Unsupported: naming what is not modelled.
        KeyError: naming a column that it lacks.
    """
    implied = (name for column, name in _FRAMEWORKS.items() if column in row)
    framework = row.get("framework", next(implied, "megatron"))
    if framework not in ("fsdp", "eager", *_PRESETS):
        raise Unsupported(f"framework {framework}")
    algorithm = _configure_fsdp(row) if framework == "fsdp" else _configure_mesh(row, framework)
    problem = _choose_problem(row, framework)
    hardware = _choose_hardware(row, framework)
    return [*problem, *hardware, *algorithm, *row.get("settings", "").split()]


def global_batch(row: Row) -> int:
    """Return the samples of a step."""
    return int(row["global_batch"]) if "global_batch" in row else int(row["batch_per_dp"]) * int(row["dp"])


def _choose_problem(row: Row, framework: str) -> list[str]:
    """Return the settings of the model, which is a Llama if the row has the column `hidden`, and otherwise a GPT."""
    width = int(row["width"])
    heads = int(row["heads"])
    tensor = int(row.get("tp", 1))
    gpt_multiple = 64 if framework == "fsdp" else 128 * tensor  # frameworks pad GPT's vocabulary
    multiple = 1 if "hidden" in row else gpt_multiple
    sizes = {"layers": row["layers"], "width": width, "hidden": row.get("hidden", 4 * width), "heads": heads}
    sizes |= {"key_value_heads": row.get("kv_heads", heads), "context": row["seq"], "samples": 2 * global_batch(row)}
    sizes |= {"vocabulary": math.ceil(int(row.get("vocabulary", 50257)) / multiple) * multiple}
    settings = ["problem=transformer_8b", *(f"problem.{name}={size}" for name, size in sizes.items())]
    if "hidden" not in row:
        dropout = row.get("dropout", 0.0 if framework == "fsdp" else 0.1)
        return [*settings, f"problem._target_={_MODELS}.Gpt", f"+problem.dropout={dropout}"]
    is_tied = row.get("tied", "0").lower() in _TRUE
    if framework == "nanotron" and row.get("llama") != "ordinary":
        return [*settings, f"problem._target_={_NANOTRON}.{'Tied' if is_tied else ''}NanotronLlama"]
    if is_tied:
        return [*settings, f"problem._target_={_MODELS}.TiedLlama"]
    lacks_kernel = "RMS" not in row.get("kernel", "RMS")  # for RMSNorm
    return settings + ([f"problem._target_={_MODELS}.LlamaWithoutNormKernel"] if lacks_kernel else [])


def _choose_hardware(row: Row, framework: str) -> list[str]:
    gpu = row.get("gpu", "a100").lower()
    gpu = _GPUS.get(gpu, gpu)
    card_bytes_per_s = float(row.get("host_gbps", _HOST_GBPS.get(gpu, 3200))) * 1e9 / 8 / 8  # 8 NICs a host
    settings = ["hardware=sim_dgx", f"hardware/compute={gpu}", f"hardware.num_workers={row['gpus']}"]
    attention = row.get("attention") or _choose_attention(row, framework, gpu)
    settings += [f"hardware.compute.kernels.attention={attention}"] if attention else []
    return [*settings, f"hardware.network.bandwidth_bytes_per_s={card_bytes_per_s}"]


def _choose_attention(row: Row, framework: str, gpu: str) -> str:
    """Return the kernel of attention that a row has most likely used; "" for the GPU's own choice."""
    if kernel := row.get("kernel", "").partition(" ")[0]:
        if kernel not in _KERNELS:
            raise Unsupported(f"kernel {kernel}")
        return _KERNELS[kernel]
    if "hidden" in row:  # a Llama
        return ""
    if framework == "fsdp":  # LLM Foundry's benchmarks default to the first FlashAttention, in Triton
        return "flash1" if gpu.startswith(("a100", "h100")) else "flash"
    return "unfused"


def _choose_checkpointing(row: Row, selective: str) -> str:
    """Return the setting for the column `recompute`. `selective` is our name for what the framework means by that."""
    recompute = row.get("recompute", "none").lower()
    if recompute not in (*_RECOMPUTE, "selective"):
        raise Unsupported(f"recompute {recompute}")
    return f"checkpointing={_RECOMPUTE.get(recompute, selective)}"


def _divide_batch(row: Row, replicas: int) -> tuple[int, int]:
    """Return the samples of a replica in a step, and its micro-batches."""
    samples = global_batch(row) // replicas
    return samples, samples // int(row.get("micro_batch", 1))


def _configure_fsdp(row: Row) -> list[str]:
    if int(row.get("cp", 1)) > 1:
        raise Unsupported("context parallelism without a mesh")
    if row.get("sharding", "FULL_SHARD") != "FULL_SHARD":
        raise Unsupported(f"sharding {row['sharding']}")
    if "8" in row.get("precision", ""):
        raise Unsupported(f"precision {row['precision']}")
    samples, micro_batches = _divide_batch(row, int(row["gpus"]))
    reduce_dtype = "bfloat16" if row.get("mp_mode") == "PURE" else "float32"
    settings = [f"batch_size={samples}", f"accumulate={micro_batches}", _choose_checkpointing(row, "selective")]
    settings += ["max_grad_norm=1.0", "param_dtype=bfloat16", f"reduce_dtype={reduce_dtype}"]
    settings.append("checkpoint_early_stop=false")  # LLM Foundry's tables are older than torch 2.1, which brought it
    choices = ["algorithm=fsdp", "algorithm/optimizer=adamw", "problem.dtype=float32"]
    choices.append(f"hardware.compute.fused={row.get('fused', 'true')}")  # LLM Foundry has a kernel for its loss
    return choices + [f"algorithm.{setting}" for setting in settings]


def _configure_mesh(row: Row, framework: str) -> list[str]:
    """Return the settings of the algorithm for a framework with a mesh, which is any framework but fsdp."""
    tensor, pipeline, context, stages = (int(row.get(name, 1)) for name in ("tp", "pp", "cp", "vp"))
    samples, micro_batches = _divide_batch(row, int(row["gpus"]) // (tensor * pipeline * context))
    choices = [f"algorithm={framework if framework in _PRESETS else 'megatron'}"]
    settings = [f"mesh.tensor={tensor}", f"mesh.pipeline={pipeline}", f"mesh.context={context}"]
    settings += [f"batch_size={samples}", f"micro_batches={micro_batches}"]
    settings.append(_choose_checkpointing(row, "selective" if framework == "torchtitan" else "attention"))
    settings.append(f"sequence_parallel={tensor > 1 and row.get('sequence_parallel', '0').lower() in _TRUE}")
    if "fused" in row and framework != "eager":
        settings.append(f"fused={row['fused']}")
    if "zero" in row:
        settings.append(f"distributed_optimizer={int(row['zero']) > 0}")
    if framework == "eager":
        settings += _EAGER
    if stages > 1:
        choices.append("algorithm/pipeline_schedule=interleaved")
        settings.append(f"pipeline_schedule.stages={stages}")
    return choices + [f"algorithm.{setting}" for setting in settings]
