"""The command on the page of each algorithm, hardware and problem. tests/manual/test_site.py checks them all.

A new option gets the usual command of its group. If that does not suit it, add a row to `SPECIAL`.
"""

from typing import NamedTuple


class Example(NamedTuple):
    """How to try an option.

    Args:
        others: the command's other arguments.
        needs: what the command needs besides Twinclock, as the end of the sentence "It needs ...".
        launcher: the words before `twinclock`.
    """

    others: str
    needs: str = ""
    launcher: str = ""


_CLUSTER = "hardware=sim_ethernet hardware.num_workers=4"
_PAIR = "hardware=sim_ethernet hardware.num_workers=2"
_HOST = "hardware=sim_dgx hardware.num_workers=8"
DOWNLOADED = "its data, which the command downloads once"
_ROWS = "algorithm=hogwild hardware=sim_cpu"
_DIGITS = "algorithm=all_reduce problem=digits_mlp"
_FSDP = "algorithm=fsdp algorithm.checkpointing=true"
_CPU_DDP = "algorithm=ddp hardware=cpu"
USUAL = {
    "algorithm": Example(f"{_CLUSTER} problem=digits_mlp"),
    "hardware": Example(_DIGITS),
    "problem": Example(f"algorithm=all_reduce {_CLUSTER}"),
}
SPECIAL = {  # the keys are names with spaces between them
    "algorithm": {
        "sgd": Example("hardware=cpu problem=digits_mlp"),
        "hogwild": Example("hardware=cpu problem=word2vec"),
        "svrg sgld coordinate_descent": Example("hardware=sim_cpu problem=logistic_regression"),
        "dual_coordinate_descent": Example("hardware=sim_cpu problem=svm"),
        "federated fedbuff": Example("hardware=sim_wan problem=digits_mlp"),
        "pipeline pipedream model_parallel tensor_parallel": Example(f"{_PAIR} problem=digits_mlp"),
        "parallel_3d": Example(
            f"{_HOST} problem=digits_mlp 'algorithm.mesh={{data: 2, tensor: 2, pipeline: 2}}' algorithm.micro_batches=2"
        ),
        "megatron nanotron torchtitan": Example(
            f"{_HOST} problem=transformer_8b 'algorithm.mesh={{data: 2, tensor: 4, pipeline: 1}}'"
        ),
        "primitives": Example(f"{_CLUSTER} experiment=primitives"),
    },
    "hardware": {
        "cpu numa2": Example("algorithm=hogwild problem=word2vec"),
        "sim_cpu sim_numa2 sim_numa4 sim_epyc": Example("algorithm=hogwild problem=logistic_regression"),
        "gpus": Example("algorithm=ddp problem=digits_mlp", "a CUDA device"),
        "netns4": Example(_DIGITS, "Linux, root and iproute2"),
        "torchrun": Example(_DIGITS, "Linux", "torchrun --nproc-per-node 2 --no-python"),
        "sim_here sim_netns4": Example(_DIGITS, "a calibration of this machine, which the first run makes"),
        "sim_dgx sim_nvl72": Example("algorithm=fsdp problem=transformer_8b algorithm.checkpointing=true"),
        "sim_gpu_ethernet sim_pcie_a100 sim_pcie_l40s sim_pcie_rtx4090 sim_pcie_t4": Example(
            "algorithm=ddp problem=resnet50"
        ),
        "sim_sites": Example("algorithm=diloco algorithm.period=100 algorithm/inner=fsdp problem=transformer_8b"),
        "sim_scaling": Example("experiment=scaling"),
        "sim_wan": Example("algorithm=local_sgd problem=digits_mlp"),
    },
    "problem": {
        "least_squares logistic_regression svm matrix_completion": Example(_ROWS),
        "word2vec": Example("algorithm=hogwild hardware=cpu"),
        "a9a rcv1 movielens": Example(f"problem.download=true {_ROWS}", DOWNLOADED),
        "cifar10 fashion_mnist mnist shakespeare": Example(f"problem.download=true {_CPU_DDP}", DOWNLOADED),
        "resnet50 vgg16": Example("algorithm=ddp hardware=sim_gpu_ethernet"),
        "sized": Example("problem.parameters=25.6e6 measured.step_s=0.2 algorithm=ddp hardware=sim_gpu_ethernet"),
        "transformer_8b": Example(f"{_FSDP} {_HOST}"),
        "transformer_70b": Example(f"{_FSDP} hardware=sim_dgx hardware.num_workers=64"),
        "transformer_405b": Example(f"{_FSDP} hardware=sim_dgx hardware.num_workers=512"),
        "table": Example(
            "problem.path=iris.csv problem.label=species algorithm=ddp hardware=cpu",
            "a table of yours, here `iris.csv` with the column `species` (docs/guides/data.md)",
        ),
        "huggingface": Example(
            "problem.path=my_text.txt algorithm=ddp algorithm/optimizer=adamw hardware=cpu budget.steps=20",
            "the extra `huggingface`, a text file of yours, and the model, which the command downloads once "
            "(docs/guides/huggingface.md)",
        ),
        "custom": Example(
            "'+problem.model={_target_: mine.Net}' '+problem.dataset={_target_: mine.load_samples}' "
            "'+problem.loss={_target_: torch.nn.CrossEntropyLoss}' algorithm=ddp hardware=cpu --config-dir my_study",
            "a file `my_study/mine.py` with a module `Net` and a function `load_samples` that returns a dataset. "
            "A YAML file saves you the typing (docs/guides/problems.md)",
        ),
    },
}


def find_example(group: str, name: str) -> Example:
    """Return how to try an option."""
    for names, example in SPECIAL[group].items():
        if name in names.split():
            return example
    return USUAL[group]


def write_command(group: str, name: str) -> str:
    """Return the command line that tries an option."""
    example = find_example(group, name)
    return f"{example.launcher} twinclock run {group}={name} {example.others}".strip()
