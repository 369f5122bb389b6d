"""A user's mistakes: each ends with a non-zero exit and one sentence that names the field, the value and the fix."""

import pytest
from commands import command, python

QUICK = ["experiment=smallest", "baseline=none"]
REAL, SIMULATED = ["hardware=cpu"], ["hardware=sim_numa2"]

MISTAKES = {  # what is typed, and the field, the value and the fix that the sentence has to name
    "unknown algorithm": (["algorithm=hogwildd"], ["algorithm=hogwildd", "hogwild,"]),
    "unknown hardware": (["hardware=gpu9"], ["hardware=gpu9", "sim_cpu"]),
    "unknown problem": (["problem=imagenet"], ["problem=imagenet", "logistic_regression"]),
    "unknown tracking": (["tracking=paper"], ["tracking=paper", "wandb"]),
    "unknown group": (["algoritm=sgd"], ["algoritm "]),
    "part that an algorithm has not": (
        ["algorithm=hogwild", "algorithm/compression=top_k"],
        ["algorithm=hogwild", "algorithm/compression", "algorithm=all_reduce|"],
    ),
    "compressed models": (
        ["algorithm=gossip", "algorithm/compression=top_k"],
        ["algorithm=gossip", "algorithm/compression", "algorithm=choco_sgd"],
    ),
    "compressed pairs": (
        ["algorithm=ad_psgd", "algorithm/compression=top_k"],
        ["algorithm=ad_psgd", "algorithm/compression", "algorithm=choco_sgd"],
    ),
    "misspelt setting": (["hardware.num_wrokers=2"], ["hardware.num_wrokers", "num_workers?"]),
    "setting of a part": (
        ["algorithm=local_sgd", "algorithm/optimizer@algorithm.outer=momentum", "algorithm.outer.momentum=3"],
        ["algorithm.outer.momentum", "3"],
    ),
    "misspelt top-level setting": (["sede=1"], ["sede", "seed?"]),
    "added setting": (["+algorithm.momentum=0.9"], ["algorithm.momentum", "learning_rate"]),
    "not key=value": (["algorithm"], ["'algorithm'", "key=value"]),
    "unbalanced bracket": (["seed=[1"], ["'seed=[1'", "key=value"]),
    "word for a number": (["algorithm.batch_size=many"], ["algorithm.batch_size", "whole number", "'many'"]),
    "fraction for a count": (["algorithm.batch_size=1.5"], ["algorithm.batch_size", "whole number", "1.5"]),
    "word for a seed": (["seed=lucky"], ["seed", "whole number", "'lucky'"]),
    "word for a target": (["target.loss=low"], ["target.loss", "number", "'low'"]),
    "missing value": (["algorithm.learning_rate=???"], ["algorithm.learning_rate", "missing"]),
    "batch of nothing": (["algorithm.batch_size=0"], ["algorithm.batch_size", ">= 1", "got 0"]),
    "negative step": (["algorithm.learning_rate=-1"], ["algorithm.learning_rate", "> 0", "got -1"]),
    "negative seed": (["seed=-1"], ["seed", ">= 0", "got -1"]),
    "endless budget": (["budget.epochs=inf"], ["budget.epochs", "finite", "got inf"]),
    "infinite latency": (
        ["hardware=sim_ethernet", "algorithm=sgd", "hardware.network.latency_s=inf"],
        ["hardware.network.latency_s", "finite", "got inf"],
    ),
    "no folder": (["runs_dir="], ["runs_dir"]),
    "no key": (["=5"], ["key=value"]),
    "several values without -m": (["algorithm=sgd,hogwild"], ["algorithm=sgd,hogwild", "-m"]),
    "folder for a file": (["problem=logistic_regression", "problem.path=/"], ["problem.path='/'", "folder", "file"]),
    "no budget": (["budget.epochs=0"], ["budget.epochs", "> 0", "got 0"]),
    "never looking": (["budget.observations=0"], ["budget.observations", ">= 1", "got 0"]),
    "no workers": (["hardware.num_workers=0"], ["hardware.num_workers", ">= 1", "got 0"]),
    "more workers than simulated cores": ([*SIMULATED, "hardware.num_workers=500"], ["hardware.num_workers", "500"]),
    "Hogwild without shared memory": (
        ["algorithm=hogwild", "hardware=sim_ethernet"],
        ["algorithm=hogwild", "hardware=sim_ethernet", "hardware=cpu|gpus|numa2|", "algorithm=ad_psgd|all_reduce|"],
    ),
    "unknown pinning": (
        [*REAL, "hardware.pin_policy=scatter"],
        ["hardware.pin_policy", "spread, fill, siblings", "'scatter'"],
    ),
    "unknown simulated pinning": (
        [*SIMULATED, "hardware.memory.pin_policy=scatter"],
        ["hardware.memory.pin_policy", "spread, fill, siblings", "'scatter'"],
    ),
    "unknown precision": (["problem=logistic_regression", "problem.dtype=float8"], ["problem.dtype", "float8"]),
    "missing data": (
        ["problem=logistic_regression", "problem.path=nowhere.svm"],
        ["problem.path='nowhere.svm'", "TWINCLOCK_DATA"],
    ),
    "missing known data": (
        ["problem=logistic_regression", "problem.path=a9a"],
        ["problem.path='a9a'", "problem.download=true"],
    ),
    "part of another group": (
        ["algorithm=pipeline", "problem=digits_mlp", "algorithm.schedule=gpipe"],
        ["gpipe", "algorithm/pipeline_schedule=gpipe"],
    ),
    "option of another group": (
        ["algorithm=pipeline", "problem=digits_mlp", "algorithm/schedule=gpipe"],
        ["algorithm/schedule=gpipe", "algorithm/pipeline_schedule=gpipe"],
    ),
    "list for a mapping": (
        ["algorithm=parallel_3d", "problem=digits_mlp", "algorithm.mesh=[2,2,2]"],
        ["algorithm.mesh", "[2,2,2]", "algorithm.mesh={data: 2, tensor: 2, pipeline: 2}"],
    ),
    "unknown baseline": (["baseline=20200101-nothing"], ["baseline=20200101-nothing"]),
    "module that is not there": (
        ["algorithm._target_=nowhere.Magic"],
        ["algorithm._target_=nowhere.Magic", "--config-dir"],
    ),
    "class that is not there": (
        ["algorithm._target_=algorithms.sgd.Magic"],
        ["algorithm._target_=algorithms.sgd.Magic"],
    ),
    "class of another kind": (["algorithm._target_=harness.sampling.policies.Partitioned"], ["algorithm"]),
    "unwritable folder": (["runs_dir=/proc/nowhere"], ["/proc/nowhere", "runs_dir"]),
    "number for an option": (["algorithm=5"], ["command line", "must be a string"]),
    "flags that exclude each other": (["-m", "--cfg", "job"], ["command line", "--multirun, --cfg"]),
    "folder of one's own that is not there": (["--config-dir", "/nowhere"], ["--config-dir /nowhere"]),
    "divergence": (
        ["problem=digits_mlp", "algorithm=sgd", "algorithm.batch_size=32", "algorithm.learning_rate=1e30", *REAL],
        ["nan or infinite", "lower algorithm.learning_rate"],
    ),
    "divergence in virtual time": (
        ["problem=digits_mlp", "algorithm=sgd", "algorithm.batch_size=32", "algorithm.learning_rate=1e30", *SIMULATED],
        ["nan or infinite", "lower algorithm.learning_rate"],
    ),
    "online without a key": (["tracking=wandb", "tracking.mode=online"], ["tracking.mode=online", "WANDB_API_KEY"]),
    "unknown W&B mode": (
        ["tracking=wandb", "tracking.mode=sometimes"],
        ["tracking.mode", "offline, online, disabled", "'sometimes'"],
    ),
}


LIKE_OTHERS = {  # refused by the same code as another one of the table
    *("unknown hardware", "unknown problem", "unknown tracking", "misspelt top-level setting", "word for a seed"),
    *("fraction for a count", "negative seed", "never looking", "no workers", "unknown simulated pinning"),
    *("negative step", "no budget", "infinite latency", "divergence"),
}


def cases():
    for name, values in MISTAKES.items():
        yield pytest.param(*values, id=name, marks=pytest.mark.slow if name in LIKE_OTHERS else ())


def test_a_refused_run_leaves_no_files(tmp_path):
    assert command(*QUICK, *SIMULATED, "algorithm.batch_size=0", runs_dir=tmp_path).returncode == 1
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize(("arguments", "named"), [*cases()])
def test_a_users_mistake_is_reported_in_one_sentence(tmp_path, arguments, named):
    where = {} if any(a.startswith("runs_dir=") for a in arguments) else {"runs_dir": tmp_path}
    outcome = command(*QUICK, *arguments, **where, HOME=str(tmp_path))
    assert outcome.returncode not in (0, None), outcome.stdout
    assert "Traceback" not in outcome.stdout + outcome.stderr
    (sentence,) = [line for line in outcome.stderr.splitlines() if line.startswith("error: ")]
    assert [word for word in named if word not in sentence] == [], sentence


@pytest.mark.parametrize("fault", ["int('x')", "hydra_main.get_args_parser().add_argument('--x', action='x')"])
def test_a_bug_is_not_reported_as_a_users_mistake(fault):
    outcome = python("-c", f"from harness.commands.run import hydra_main; hydra_main.command_line(lambda: {fault})")
    assert outcome.returncode == 1 and "error: " not in outcome.stderr
    assert "Traceback" in outcome.stderr and outcome.stderr.splitlines()[-1].startswith("ValueError: ")
