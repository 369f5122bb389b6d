"""Calls with the arguments of earlier releases do what they did then."""

import json
import os
import pickle
import sys
from contextlib import nullcontext
from dataclasses import fields, replace
from importlib import import_module
from pkgutil import resolve_name as look_up
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import composed
import numpy as np
import predicting
import pytest
import torch
from commands import ROOT, Python
from patience import PATIENCE_S
from simulated_networks import QUIET, carried
from simulated_ranks import shared_memory
from worlds import by_hand, clean_environment, free_port

from hardware.simulated.execution.building import build_simulation
from hardware.simulated.machine import Simulated
from harness.core.serialization.codec import Decoder, encode
from harness.deprecated.moved import MOVED
from harness.errors import UserError
from harness.runner.program.making import make_program

pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated, use :DeprecationWarning")
SMALL = ("problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=1", "algorithm=all_reduce")


def test_settings_and_failures():
    first_difference = look_up("harness.canonical:first_difference")
    assert first_difference({"seed": 1}, {"seed": 2}, path="run.") == "run.seed was 1, is 2"
    assert first_difference({}, {}, "run.") == ""
    as_failure = look_up("hardware.real.crew:as_failure")
    assert as_failure("worker 0", ValueError("bad"), "mine").details == "mine"
    assert type(as_failure("worker 0", UserError("bad"), "mine")) is UserError
    assert "sim_ethernet" in look_up("harness.cli:help_page")(composed.config())


def test_algorithms_and_their_advice_on_memory():
    setup = composed.unchecked(*SMALL)
    assert look_up("algorithms.sgd:SGD").takes_all and not setup.algorithm.takes_all
    assert "slope" in look_up("algorithms.svrg:SVRG").why_rows_stay
    lacks = look_up("harness.shortage:Shortage")(9e9, 2e9, held_bytes=8e9)
    assert (lacks.held_bytes, lacks.missing_bytes) == (8e9, 1e9)
    ways = setup.algorithm.frees_memory(setup.problem, 2, lacks=lacks)
    assert ways and lacks.advice(ways=ways) == lacks.advice(ways)


def test_old_positions_reach_the_fields_that_they_meant():
    machine = look_up("hardware.simulated.place:Machine")
    parts = (MagicMock(), None, None, 2, None, None)
    for between in ((), (0.5,), (0.5, 3)):
        assert machine(*parts, *between, {"mine": 1}).counters == {"mine": 1}
    attempt = look_up("hardware.scripts.attempt:Attempt")(*[None] * 8, 1.0, 2.0, [3.0], ["logged"])
    assert (attempt.start_s, attempt.logged, attempt.sent) == (1.0, ["logged"], [])
    for count in (7, 8, 10, 20):
        assert look_up("experiments.benchmarks.sharing:Watched")(*[None] * count, [0.5]).stolen_s == [0.5]
    exchanged = look_up("hardware.simulated.account:Exchanged")("send", 3, 1.0, 2.0)
    assert (exchanged.description, exchanged.begin_s, exchanged.end_s) == ("send", 1.0, 2.0)
    assert pickle.loads(pickle.dumps(exchanged)) == exchanged
    part = look_up("hardware.simulated.exchange:Part")("send", 0, lambda *_: "late", list, None, True, 4)
    assert (part.waited_for(), part.missing(0.0), part.number) == ("send: late", [4], -1)
    assert look_up("hardware.simulated.memory_records:Costs")(*range(14)) == (*range(14), 1.0)
    assert look_up("hardware.simulated.fake.shapes:Effect")(None, {}, False, True).is_view


def test_the_parts_of_a_simulation_take_what_only_predictions_need():
    state = (MagicMock(), None, None, 2, None, None, 0.0, 0, {}, {}, {})
    machine = look_up("hardware.simulated.execution.run_state:Machine")(*state, True, False, True, {"mine": {}})
    assert machine.fake and machine.has_rounds and not machine.is_asynchronous and machine.placement == {"mine": {}}
    hardware = composed.unchecked(*SMALL).hardware
    symmetry = look_up("hardware.simulated.symmetry:Symmetry")([look_up("twinclock:Axis")(4, alike=True)])
    for given, simulated in ((None, [0, 1, 2, 3]), (symmetry, [0])):
        engine = hardware.simulation(0).machine.engine
        fabric = look_up("hardware.simulated.fabric:Fabric")(engine, hardware.network, hardware.protocol, 4, given)
        assert fabric.simulated(np.arange(4)).tolist() == simulated and fabric.links.verdict() == ""


def slow_down_with_any_arguments(self, *arguments, **options):
    return Simulated.simulation(replace(self, stragglers={1: 4.0}), *arguments, **options)


def slow_down_as_in_0_11(self, seed, named, symmetry, num_servers, replays):
    return slow_down_with_any_arguments(self, seed, named, symmetry, num_servers, replays)


def slow_down_as_in_0_12(self, seed, named, *, num_servers=0):
    return slow_down_with_any_arguments(self, seed, named, num_servers=num_servers)


def override_simulation(hardware, method):
    subclass = type("Mine", (Simulated,), {"simulation": method})
    return subclass(**{field.name: getattr(hardware, field.name) for field in fields(subclass)})


@pytest.mark.parametrize("kind", ["budget.epochs=0.1", "++problem.fake=true"], ids=["run", "prediction"])
def test_runs_and_predictions_use_the_simulation_of_a_subclass(kind):
    setup = composed.setup(*SMALL, "hardware.num_workers=2", kind)
    program = make_program(setup)
    slow_s = replace(setup.hardware, stragglers={1: 4.0}).execute(program, lambda samples: None).run_s
    assert slow_s > 1.5 * setup.hardware.execute(program, lambda samples: None).run_s
    for method in (slow_down_with_any_arguments, slow_down_as_in_0_11, slow_down_as_in_0_12):
        assert override_simulation(setup.hardware, method).execute(program, lambda samples: None).run_s == slow_s


def test_a_prediction_warns_about_a_simulation_that_can_only_train():
    setup = composed.setup(*SMALL, "++problem.fake=true")
    hardware = override_simulation(setup.hardware, build_simulation)
    with pytest.warns(UserWarning, match="Mine.simulation has no effect on a prediction"):
        assert hardware.execute(make_program(setup), lambda samples: None).failure is None


def test_parts_of_a_worker_deal_the_whole_budget(monkeypatch):
    setup = composed.setup(*SMALL, "budget.epochs=2")
    program = make_program(setup)
    rows = setup.problem.num_samples
    found = {}

    def train(self, worker, problem):
        place = worker._place
        state = look_up("harness.worker.state:State")(place, program)
        found["budget"] = look_up("harness.worker.sampler:Sampler")(place, program, state).budget
        dealer = look_up("harness.dealing:Dealer")
        found["positions"] = [each[1:] for each in dealer(place, program).positions(rows, rows)]
        found["epochs"] = list(dealer(place, program).epochs(rows, rows + 1))

    monkeypatch.setattr(type(setup.algorithm), "train", train)
    setup.machine.execute(program, lambda samples: None)
    assert found["budget"] == 2 * rows and found["positions"] == [(0, rows), (rows, rows)]
    assert found["epochs"] == [(0, 0, 0, rows), (1, 0, rows, 1), (1, 1, rows + 1, rows - 1)]


def test_renamed_keywords(monkeypatch):
    draw = Mock(side_effect=lambda epoch, length: torch.arange(length))
    look_up("harness.order:Order")(draw, 4, 40, 40, part=8, device=torch.device("cpu"), paused=nullcontext)
    draw.assert_called_once_with(0, 8)
    monkeypatch.setattr("algorithms.parts.search.server.Correspondence", Mock())
    assert look_up("algorithms.search.server:SearchServer")(None, plan="jobs", initial=None)._jobs == "jobs"


def test_compiled_kernels_take_ranks():
    cache_lines = import_module("hardware.simulated.cache_lines")
    memory = shared_memory(local_memory_s=80.0, remote_memory_s=140.0)
    lines = cache_lines.CacheLines(memory, 4)
    lines.add(64, node=0)
    assert [cache_lines.read_line(lines.native, rank=rank, line=np.uint64(0)) for rank in (0, 0, 1)] == [80, 0, 140]
    assert memory.remote_ranks(0, 4) == 0b1010 and memory.cores == memory.sockets * memory.cores_per_socket


def test_the_solver_takes_its_old_keyword(monkeypatch):
    from hardware.simulated.network import links, solver
    from hardware.simulated.network.plans import message
    from hardware.simulated.network.topologies import Switch

    old = SimpleNamespace(
        run=lambda state, until_s: solver.run(s=state, until_s=until_s),
        start=lambda state, job, at_s: solver.start(s=state, job=job, at_s=at_s),
    )
    monkeypatch.setattr(links, "solver", old)
    network = Switch(**QUIET, latency_s=0.0, bandwidth_bytes_per_s=1e6)
    ends, _ = carried(network, 3, [(0, message(1e6), [source, 0]) for source in (1, 2)])
    assert [each[1] for each in ends] == pytest.approx([2, 2])


def test_a_prediction_takes_its_device_late(monkeypatch):
    from hardware.simulated.prediction import outcome

    made = Mock(wraps=outcome.Predicted)
    monkeypatch.setattr(outcome, "Predicted", made)
    setup, execution = predicting.executed("algorithm=ddp")
    arguments = [made.call_args.kwargs[name] for name in ("steps", "finish_s", "num_ranks", "samples")]
    old = look_up("hardware.simulated.prediction:Predicted")(*arguments)
    roofline = setup.hardware.compute
    assert old.metrics(make_program(setup), roofline)["predicted/mfu"] == execution.metrics["predicted/mfu"]
    assert "out of modelled memory" in str(old.shortage(make_program(setup), replace(roofline, memory_bytes=1000)))


def test_the_planners_model():
    from harness.commands.plan.layouts import Layout
    from harness.commands.plan.model import Model, probe
    from harness.commands.plan.question import asked

    def predict(samples):
        kinds = {"activations": 5 + 10 * samples, "weights": 1e6, "gradients": 0, "optimizer": 0}
        return SimpleNamespace(layout=probe(samples, False), memory_by_kind=kinds, pass_memory=None)

    model = Model(asked((*predicting.LLAMA, "hardware.num_workers=2"), 4, None, None), {False: predict(1)}, predict(4))
    assert model.activation_bytes(False) == 10
    _, parameters, boundary_bytes, logits_bytes = model.chain
    assert sum(parameters) == sum(model.sizes) and logits_bytes == 2 * boundary_bytes
    assert all(0.5 <= share < 1 for share in model.shares(Layout(1, 1, 2, 1, 4, "none", False)))


def test_a_job_keeps_its_pickle_to_itself(monkeypatch):
    from hardware.real.world import member

    program = make_program(composed.setup(*SMALL))
    crew = look_up("hardware.real.crew:Crew")([[0]], [0], [0], False, [0], "first_touch", 1, None, 1.0)
    pickled = pickle.dumps(program)
    job = member.Job(crew, ["mine"], pickled, [], ["clock"])
    assert (job.names, job.pickled, job.program().algorithm) == (["mine"], pickled, program.algorithm)
    received = Decoder(member.Job).decode(encode(job))
    assert not hasattr(received, "pickled")
    with pytest.raises(TypeError, match=r"job\.program\(rank"):
        received.program()
    trained = []
    monkeypatch.setattr(member, "_run_rank", lambda job, program, *_: trained.append(program.seed))
    line = SimpleNamespace(clock=SimpleNamespace(answer_in_background=nullcontext))
    member.work(job, 1, line, None)
    member.work(received, 1, line, None, replace(program, seed=7))
    assert trained == [0, 7]


FOLLOWER = """
import os
from hardware.real.world import follower, member
from hardware.real.world.world import find_world

follower.StoreLine = lambda store, rank, job, *_: member.StoreLine(store, rank, job)
follower.work = lambda job, rank, line, store, own: member.work(job, rank, line, store)
os._exit(follower.follow(find_world(os.environ)))
"""


@pytest.mark.linux("hardware=torchrun")
def test_a_rank_that_follows_in_the_old_way_trains(tmp_path):
    script = tmp_path / "follower.py"
    script.write_text(FOLLOWER)
    arguments = ["hardware=torchrun", "algorithm=all_reduce", "problem=digits_mlp", "budget.steps=2", "baseline=none"]
    arguments += ["tracking=none", f"runs_dir={tmp_path}"]
    port = free_port()
    with (
        Python([ROOT / "run.py", *arguments], env=clean_environment() | by_hand(2, port)) as leader,
        Python([script, *arguments], env=clean_environment() | by_hand(2, port, rank=1)) as follower,
    ):
        printed = [each.communicate(timeout=PATIENCE_S) for each in (leader, follower)]
    assert (leader.returncode, follower.returncode) == (0, 0), printed


def test_worker_processes_start_and_conclude_in_the_old_way(monkeypatch):
    from hardware.real.workers import conclusion, processes
    from harness.deprecated.signatures import overhead

    monkeypatch.setattr(processes, "conclude", lambda *given: conclusion.conclude(*given[:4]))
    monkeypatch.setattr(overhead, "STEPS", 40)
    old = import_module("experiments.benchmarks.overhead")
    problem = look_up("harness.problems.built_in.mlp:DigitsMLP")(**old.PROBLEM, **old.HINTS)
    assert old.harness_s(problem, 1) > 0


def test_parts_of_real_workers():
    crew = look_up("hardware.real.crew:Crew")([[0]], [0], [0], False, [0], "first_touch", 1, None, 1.0)
    rank_place = look_up("hardware.real.rank_place:RankPlace")
    concrete = type("Concrete", (rank_place,), dict.fromkeys(rank_place.__abstractmethods__))
    place = concrete(0, "worker 0", crew, None, None, None)
    with place.waits.noted():
        assert not place.flag.is_raised
    assert place.waits.table().shape == (1, 2)
    launch = look_up("hardware.real.workers.process_place:Launch")(*range(13))
    assert launch.folder == 12 and not launch.snapshots.has_more
    launch.snapshots.close()
    launch.values.close()


@pytest.mark.parametrize(
    ("name", "count", "successor"),
    [
        ("hardware.real.messages:Observed", 10, "SnapshotLog"),
        ("hardware.real.process_place:Launch", 11, "SnapshotLog"),
        ("hardware.simulated.launch.patches:patched", 4, "num_ranks, compiles"),
    ],
)
def test_calls_that_cannot_work_any_more_name_their_successor(name, count, successor):
    with pytest.raises(TypeError, match=f"was removed: .*{successor}"):
        look_up(name)(*range(count))


def test_parts_of_the_launcher(tmp_path, monkeypatch, capsys):
    script = look_up("hardware.simulated.launch.script:Script")(tmp_path / "a.py", ["-v"])
    life = look_up("hardware.simulated.launch.rank:Life")(None, script, [{}], 7, 0, 0, 0.0, False)
    assert life.seed == 7 and life.options.arguments == ["-v"] and vars(life.script) == vars(script)
    run = import_module("hardware.simulated.launch.run")
    monkeypatch.setattr(run, "PATIENCE_S", -1)
    watch = run.Watch(MagicMock(whereabouts=lambda: "rank 3"))
    watch.look()
    watch.look()
    assert "rank 3" in capsys.readouterr().err
    monkeypatch.setenv("WORLD_SIZE", "2")
    parent = look_up("hardware.launcher.real.spawns:Parent")
    parent(tmp_path, 0, 0, True).become_rank()
    assert parent(tmp_path, 0, 1, True)._files.has_released((0, 0))
    functions = look_up("hardware.simulated.cuda.functions:random_numbers")(2)
    assert len(functions["get_rng_state_all"]()) == 2


def test_ranks_that_are_threads_have_their_own_environment(tmp_path, capsys):
    from hardware.simulated.launch.process import RankProcess, processes

    script = tmp_path / "script.py"
    script.write_text("import os, sys; print(os.environ['OLD_RANK'], sys.argv[1])")
    ranks = [RankProcess(rank, 0, {"OLD_RANK": str(rank)}, script, ["word"]) for rank in range(2)]
    with torch.random.fork_rng(devices=[]), processes(tmp_path, ranks):
        for rank in ranks:
            rank.enter()
            rank.run()
            rank.leave()
    assert capsys.readouterr().out == "0 word\n1 word\n" and "OLD_RANK" not in os.environ


def test_the_import_hook_takes_a_table_alone(tmp_path, monkeypatch):
    (tmp_path / "renamed_today.py").write_text("NUMBER = 7")
    monkeypatch.syspath_prepend(tmp_path)
    finder = look_up("harness.deprecated.imports:OldNameFinder")({"renamed_before": "renamed_today"})
    monkeypatch.setattr(sys, "meta_path", [finder, *sys.meta_path])
    assert look_up("renamed_before:NUMBER") == 7


@pytest.mark.parametrize("name", [old.partition(":")[0] for old in MOVED if old.endswith(":draw()")])
def test_experiments_draw_on_every_given_panel(name):
    """The axes are mocks, since matplotlib is no dependency any more."""
    module = import_module(name)
    panels = [MagicMock() for _ in range(module.EXPERIMENT.panels)]
    module.draw(module.EXPERIMENT.rows(), panels)
    assert all(each.plot.called or each.barh.called or each.bar.called for each in panels)


def test_a_users_experiment_gets_its_panels(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("harness.deprecated.drawing.canvas", lambda path, panels: nullcontext([path] * panels))
    drawn = []
    experiment = look_up("experiments.sweeping:Experiment")(tmp_path, [], len, lambda rows, axes: drawn.append(axes))
    experiment.keep([{"a": 1}])
    assert experiment.main(["--draw"]) == 0 and json.loads(capsys.readouterr().out) == 1
    assert drawn == [[tmp_path / "picture.svg"]]
