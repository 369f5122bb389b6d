"""The store of a world carries only data, listens on loopback on one host, and lets ranks wait for rank 0."""

import os
import pickle
import re
import signal
import socket
import sys
import weakref
from annotationlib import Format
from dataclasses import replace
from importlib import import_module
from typing import get_type_hints

import pytest
from commands import ROOT
from composed import setup, unchecked
from leftovers import listening_at
from worlds import by_hand, close_store, directory, free_port, summary, together

from hardware.real.world import follower, world_store
from hardware.real.world.card import own_card
from hardware.real.world.job import WorldJob
from hardware.real.world.world import find_world
from hardware.real.world.world_store import store_of
from harness.commands.run.joining import DRY_RUN_RESULTS, build_rank_program
from harness.core.checkpoints.attempt import Attempt
from harness.core.checkpoints.folder import CheckpointFolder
from harness.core.serialization.codec import Decoder, NoData, encode
from harness.errors import UserError
from harness.runner.program.making import make_program

SMALL = ["problem=digits_mlp", "budget.epochs=0.1", "budget.observations=1", "baseline=none"]
SIMULATED = [*SMALL, "hardware=sim_ethernet", "hardware.num_workers=2", "tracking=none"]
ONE_CYCLE = ["algorithm/schedule=torch", "algorithm.schedule.name=torch.optim.lr_scheduler.OneCycleLR"]
ONE_CYCLE += ["+algorithm.schedule.options.max_lr=0.1"]


class Crew:
    num_workers = 2


def job_of(*overrides, **changes):
    program = replace(make_program(setup(*overrides, *SIMULATED)), **changes)
    return WorldJob.of(Crew(), program, []), program


@pytest.fixture
def store():
    yield weakref.proxy(store_of(find_world(by_hand(2, free_port()))))  # pytest would keep its port open
    close_store()


class Touches:
    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return os.mkdir, (self.path,)


def test_a_pickle_in_the_store_is_refused_and_not_run(store, tmp_path):
    store._mine.set("job", (1).to_bytes(8, "little") + pickle.dumps(Touches(tmp_path / "ran")))
    with pytest.raises(NoData, match=r"'job' in the store .* one version"):
        store.get("job")
    assert not (tmp_path / "ran").exists()


@pytest.mark.slow
def test_components_do_not_pass_through_the_store(store):
    store.put("job", unchecked(*SIMULATED).problem)
    with pytest.raises(NoData, match="is not allowed in a message"):
        store.get("job")


def test_a_value_of_several_chunks_arrives(store, monkeypatch):
    monkeypatch.setattr(world_store, "CHUNK_BYTES", 16)
    store.put("long", [*range(50)])
    assert store.take("long") == [*range(50)] and not store.has("long/1")


@pytest.mark.parametrize(
    "chosen",
    [
        ["algorithm=fsdp", "algorithm/optimizer=muon"],  # `check` names its embeddings
        ["algorithm=ddp", *ONE_CYCLE],  # and gives this one a momentum
    ],
)
def test_a_rank_builds_the_same_program_as_rank_0_without_repeating_trial_passes(chosen, monkeypatch):
    job, program = job_of(*chosen)
    own = unchecked(*chosen, *SIMULATED, "seed=5")
    monkeypatch.setattr(type(own.problem), "loss", None)
    joined = build_rank_program(own, job, 1)
    assert joined == program and joined.problem.traits == program.problem.traits
    assert joined.problem.findings() == {"_dry_runs": {}} | program.problem.findings()


def test_the_result_of_every_dry_run_can_be_sent_between_ranks():
    files = [path for package in ("algorithms", "harness") for path in (ROOT / package).rglob("*.py")]
    files = [path for path in files if path.parent != ROOT / "harness/commands/plan"]  # a plan has no real ranks
    found = {path: re.findall(r"^@cached_on_problem\ndef (\w+)", path.read_text(), re.M) for path in files}
    assert any(found.values())
    for path, name in ((path, name) for path, names in found.items() for name in names):
        function = getattr(import_module(".".join(path.relative_to(ROOT).with_suffix("").parts)), name)
        result = get_type_hints(function, format=Format.FORWARDREF)["return"]  # a problem's class may be only a name
        assert Decoder(result).classes.keys() <= DRY_RUN_RESULTS.classes.keys(), name


def test_loss_terms_are_found_by_a_rank_whose_code_is_in_another_folder(monkeypatch, tmp_path):
    job, program = job_of("algorithm=ddp")
    findings = [("loss_terms", program.problem.loss_terms), ("_weights_file", "no finding")]
    job, own = replace(job, dry_runs=[*map(encode, findings)]), replace(program.problem)
    assert "loss_terms" in vars(same := job.informed(own, DRY_RUN_RESULTS)) and same._weights_file is None
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    assert "loss_terms" not in vars(job.informed(own, DRY_RUN_RESULTS))


@pytest.mark.parametrize(
    ("own", "sentence"),
    [
        ("algorithm.learning_rate=0.2", r"rank 1 .*algorithm\.learning_rate=0\.2.*rank 0 .*0\.1: give all"),
        ("algorithm/optimizer=adam", r"rank 1 has algorithm\.optimizer\._target_=\S+Adam, and rank 0 has \S+SGD"),
        ("problem.dtype=float64", r"rank 1 has another problem\.dtype than rank 0"),
        ("weights.load=mine.safetensors", r"rank 1 has another weights\.load than rank 0"),
    ],
)
def test_a_rank_with_other_settings_is_refused(own, sentence):
    job, _ = job_of(*(chosen := ["algorithm=ddp", "algorithm.learning_rate=0.1"]))
    with pytest.raises(UserError, match=sentence):
        build_rank_program(unchecked(*chosen, *SIMULATED, own), job, 1)
    assert "float32" not in repr(job.settings)  # any text may be a secret


def test_a_rank_with_other_data_is_refused():
    job, _ = job_of("algorithm=ddp")
    with pytest.raises(UserError, match=r"rank 1 has [\d,]+ training samples, and rank 0 has 7"):
        build_rank_program(unchecked("algorithm=ddp", *SIMULATED), replace(job, num_samples=7), 1)


def test_a_rank_uses_no_checkpoints_of_another_user_unless_it_names_their_folder(tmp_path, monkeypatch):
    job, _ = job_of("algorithm=ddp", attempt=Attempt(folder=CheckpointFolder(tmp_path)))
    monkeypatch.setattr(os, "getuid", lambda: tmp_path.stat().st_uid + 1)
    with pytest.raises(UserError, match="is another user's"):
        build_rank_program(unchecked("algorithm=ddp", *SIMULATED), job, 1)
    named = unchecked("algorithm=ddp", *SIMULATED, f"runs_dir={tmp_path.parent}")
    assert build_rank_program(named, job, 1).attempt.folder.run == tmp_path


SLURM = {"SLURM_PROCID": "0", "SLURM_NTASKS": "2"}


@pytest.mark.parametrize(
    ("environment", "is_one_host"),
    [
        (SLURM | {"SLURM_NODELIST": "gpu-07", "MASTER_ADDR": "gpu-07"}, True),
        (SLURM | {"SLURM_NODELIST": "gpu[07-08]", "SLURM_STEP_NODELIST": "gpu08"}, True),
        (SLURM | {"SLURM_NODELIST": "gpu[07-08]"}, False),
        (SLURM | {"SLURM_NODELIST": "a,b"}, False),
        (SLURM | {"MASTER_ADDR": "a"}, False),
        (by_hand(2, 1), True),
        (by_hand(2, 1) | {"LOCAL_WORLD_SIZE": "1"}, False),
        (by_hand(2, 1) | {"MASTER_ADDR": "a", "LOCAL_WORLD_SIZE": "2"}, True),
        (by_hand(2, 1) | {"MASTER_ADDR": "a"}, False),
    ],
)
def test_the_launcher_says_whether_all_ranks_share_a_host(environment, is_one_host):
    assert find_world(environment).is_one_host == is_one_host


def test_on_one_host_the_store_and_gloo_listen_on_loopback():
    port = free_port()
    world = find_world(SLURM | {"SLURM_NODELIST": socket.gethostname(), "MASTER_PORT": str(port)})
    store_of(world).put("card 0", own_card(world))
    assert [address for address, own in listening_at(os.getpid()) if own == port] == ["127.0.0.1"]
    assert store_of(replace(world, rank=1, hosts_store=False)).get("card 0").address == "127.0.0.1"
    close_store()


def test_a_rank_exits_with_one_sentence_if_rank_0_never_joins(monkeypatch, capfd):
    monkeypatch.setattr(world_store, "JOIN_S", 0.1)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    assert follower.follow(find_world(by_hand(2, free_port(), rank=1)), None) == 1
    assert re.fullmatch(r"error: rank 1 .*rendezvous.* rank 0 .* 0\.1 s.*\n", capfd.readouterr().err)


PROBLEM = """
import os, signal, socket, sys, time

import torch

from {module} import {name} as Base


def log_unpickling(event, named):
    # The tests' own cache of YAML files keeps them as pickles.
    if event == "pickle.find_class" and sys._getframe(1).f_globals["__name__"] != "caches":
        open({log!r}, "a").write(f"{{named}}\\n")


sys.addaudithook(log_unpickling)


class Mine(Base):
    def notices(self):
        from hardware.real.world.world import find_world
        from hardware.real.world.world_store import store_of

        assert store_of.cache_info().currsize, "the store opens before rank 0 prepares"
        if os.environ.get("DIES"):
            store_of(find_world(os.environ)).wait("card 1")
            os.kill(os.getpid(), signal.SIGKILL)
        return []

    def loss(self, model, samples):
        if os.environ["RANK"] == "1" and len(samples) == 2:
            raise RuntimeError("rank 1 repeats a dry run")
        return super().loss(model, samples)
"""


def two_ranks(tmp_path, first, second, *more):
    kind, port = type(unchecked(*SIMULATED).problem), free_port()
    log = str(tmp_path / "unpickled")
    (tmp_path / "mine.py").write_text(PROBLEM.format(module=kind.__module__, name=kind.__name__, log=log))
    chosen = [
        "--config-dir",
        str(tmp_path),
        *SMALL,
        "problem._target_=mine.Mine",
        "hardware=torchrun",
        "tracking=files",
    ]
    environments = [by_hand(2, port, rank) | own for rank, own in enumerate([first, second])]
    return together(environments, *chosen, f"runs_dir={tmp_path}", *more)


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["fsdp", "zero1", "pipeline", "ddp"])
def test_ranks_train_and_save_without_unpickling_or_repeating_a_trial(tmp_path, algorithm):
    done = two_ranks(tmp_path, {}, {}, f"algorithm={algorithm}", "checkpoint.every_epochs=0.05")
    assert [each.returncode for each in done] == [0, 0], done
    assert summary(tmp_path)["goodput/checkpoints"] and not (tmp_path / "unpickled").exists()


@pytest.mark.slow
def test_ranks_of_srun_resume_with_the_batch_that_rank_0_has_derived(tmp_path):
    def tasks(count, *arguments):
        common = {"SLURM_NTASKS": str(count), "SLURM_NODELIST": "localhost", "MASTER_PORT": str(free_port())}
        done = together([common | {"SLURM_PROCID": str(rank)} for rank in range(count)], *arguments)
        assert [each.returncode for each in done] == [0] * count, done

    chosen = [*SMALL, "algorithm=ddp", "algorithm.batch_size=48", "hardware=torchrun", "tracking=files"]
    tasks(1, *chosen, "checkpoint.keep=1", f"runs_dir={tmp_path}")
    tasks(2, f"resume={directory(tmp_path)}", "budget.epochs=0.2")
    assert summary(tmp_path)["run/num_workers"] == 2 and summary(tmp_path)["progress/epoch"] >= 0.2


@pytest.mark.slow
def test_rank_0_reports_a_mismatch_between_ranks_in_one_sentence(tmp_path):
    rate = "algorithm.learning_rate=${oc.env:RATE}"
    first, second = two_ranks(tmp_path, {"RATE": "0.1"}, {"RATE": "0.2"}, "algorithm=ddp", rate)
    assert (first.returncode, second.returncode, second.stderr) == (1, 1, "")
    assert re.fullmatch(r"error: rank 1 .*algorithm\.learning_rate=0\.2.*rank 0 .*0\.1: .*\n", first.stderr)


@pytest.mark.slow
def test_a_rank_exits_with_one_sentence_if_rank_0_dies_during_setup(tmp_path):
    _, second = two_ranks(tmp_path, {"DIES": "1"}, {}, "algorithm=ddp")
    assert second.returncode == 1
    said = second.stderr.splitlines()[-1]  # the fork server has imported torch before its log level is set
    assert said.startswith("error: rank 1 has lost its connection to rank 0, ")
