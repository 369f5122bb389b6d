"""The summary of a run that was stopped and resumed equals that of an uninterrupted one in all that is not time."""

import re
from dataclasses import replace

import pytest
from lasting import outcome_of

from harness.core.checkpoints.folder import CheckpointFolder
from harness.records.outcome import Outcome
from harness.records.record import Record
from harness.target import Target
from tests.integration.algorithms.test_algorithms_resume import composed

TIMED = re.compile(r"^(time|perf|goodput|sim)/|_s$|^run/id$|peak_bytes|^target/advice")


def summaries(setup, tmp_path, monkeypatch):
    """Return the summaries of a run that nothing stops, and of one that stops at each of its checkpoints."""
    whole, commit, folder = outcome_of(setup, tmp_path / "whole"), CheckpointFolder.commit, tmp_path / "parts"
    assert whole.failure is None, whole.failure

    def commit_and_stop(self, *arguments):
        commit(self, *arguments)
        self.stop_file.touch()

    monkeypatch.setattr(CheckpointFolder, "commit", commit_and_stop)
    for starts in range(1, 9):  # noqa: B007 - it is asserted
        if (outcome := outcome_of(setup, folder)).failure is None:
            break
        assert isinstance(outcome.failure, KeyboardInterrupt), outcome.failure
        outcome.keep(Record(folder))
    assert outcome.failure is None and starts > 1
    return [{key: value for key, value in each.summary.items() if not TIMED.search(key)} for each in (whole, outcome)]


def slow(*cases):
    return [pytest.param(case, marks=pytest.mark.slow) for case in cases]


EXACT = ["all_reduce", "parameter_server algorithm.consistency=synchronous"]
EXACT += slow("ddp", "fsdp", "zero1", "local_sgd", "diloco", "gossip", "pipeline", "tensor_parallel", "ensemble")
EXACT += slow("federated", "all_reduce algorithm/compression=power_sgd", "all_reduce data=streamed", "pipedream")


@pytest.mark.slow(except_for=["parameter_server algorithm.consistency=synchronous"])
@pytest.mark.parametrize("case", EXACT)
def test_a_resumed_summary_equals_the_uninterrupted_one_if_timing_decides_nothing(case, tmp_path, monkeypatch):
    whole, resumed = summaries(composed(case), tmp_path, monkeypatch)
    assert resumed == whole


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True])
def test_a_resumed_run_locates_the_target_like_an_uninterrupted_run(is_killed, tmp_path, monkeypatch):
    if is_killed:  # so that only the rows that were written during the run are kept
        monkeypatch.setattr(Outcome, "keep", lambda self, record, status=None: None)
    setup = composed("all_reduce")
    losses = [row["train/loss"] for row in outcome_of(setup, tmp_path / "first").rows]
    target = Target((losses[0] + min(losses)) / 2, resolution=0.02)
    whole, resumed = summaries(replace(setup, settings=replace(setup.settings, target=target)), tmp_path, monkeypatch)
    assert whole["target/reached"] and resumed == whole


@pytest.mark.parametrize(
    "case", slow("parameter_server", "fedbuff", "async_diloco", "elastic_averaging", "hyperparameter_search", "hogwild")
)
def test_totals_of_a_resumed_asynchronous_run_include_all_its_executions(case, tmp_path, monkeypatch):
    """Their workers begin together after each restart, so only totals are equal."""
    whole, resumed = summaries(composed(case), tmp_path, monkeypatch)
    assert resumed.keys() == whole.keys()
    for key in {"async/staleness_hist", "async/worker_batches"} & whole.keys():
        assert sum(resumed[key]) == sum(whole[key]), key
    for key in {"progress/sample", "comm/bytes_total", "search/trials"} & whole.keys():
        assert resumed[key] == whole[key], key


@pytest.mark.slow
@pytest.mark.parametrize("case", ["ddp", "fsdp", "federated"])
def test_a_real_run_that_went_back_to_a_checkpoint_has_an_equal_summary(case, tmp_path):
    setup = composed(case, "cpu")
    (whole := outcome_of(setup, tmp_path)).keep(Record(tmp_path))
    Record(tmp_path).finish({}, "interrupted")
    resumed = outcome_of(setup, tmp_path).summary
    for summary in (whole.summary, resumed):  # how much other programs have disturbed a run is a matter of time
        summary["run/caveats"] = [caveat for caveat in summary.get("run/caveats", ()) if caveat["kind"] != "disturbed"]
    differing = {key for key in {**whole.summary, **resumed} if whole.summary.get(key) != resumed.get(key)}
    assert {key: (whole.summary.get(key), resumed.get(key)) for key in differing if not TIMED.search(key)} == {}
