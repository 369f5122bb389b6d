"""The benchmarks that take tables of measurements, on tables of made-up ones."""

import json
from dataclasses import replace

import pytest
import torch

from experiments.benchmarks import gpu_operators, published_steps
from experiments.benchmarks.published_runs import settings_of

HEADER = "# a comment\ngpus\tlayers\twidth\theads\tseq\tglobal_batch\ttp\tframework\tstatus\tstep_s\tallocated_gib\n"


@pytest.mark.slow
def test_errors_are_relative_to_published_figures_and_unmodelled_rows_are_counted(tmp_path, monkeypatch, capsys):
    row = dict(zip(HEADER.split()[3:10], map(str, (2, 1, 64, 2, 32, 2, 2)), strict=True)) | {"vocabulary": "256"}
    found, cells = published_steps.compared(row, []), "\t".join([*row.values()][:-1])
    table = tmp_path / "steps.tsv"
    table.write_text(
        f"{HEADER}{cells}\tmegatron\toom\t{2 * found.step_s}\t{found.peak_gib / 2}\n{cells}\tother\tok\t\t\n"
    )
    monkeypatch.setattr("sys.argv", ["published_steps", str(table), "--set", "vocabulary=256"])
    with pytest.raises(SystemExit) as ended:
        published_steps.main()
    printed = json.loads(capsys.readouterr().out)
    assert not ended.value.code and (printed["step"]["worst"], printed["memory"]["worst"]) == (-0.5, 1.0)
    assert printed["fits"]["wrongly_fits"] == 1 and printed["left_out"] == {"framework other": 1}


def test_a_large_all_reduce_takes_the_time_of_its_bytes_plus_the_ramp():
    """A ring of 4 moves 1.5 times the payload; its latencies are below a thousandth."""
    predicted_s, _ = gpu_operators.all_reduce_s({"gpu": "a100", "gpus": "4", "bytes": str(2**32), "us": "1"})
    assert predicted_s == pytest.approx(1.5 * 2**32 / (0.93 * 2.4e11) + 9e-5, rel=1e-3)


@pytest.mark.parametrize(("price", "passes"), [(gpu_operators.all_reduce_s, 2), (gpu_operators.all_to_all_s, 1)])
def test_a_collective_between_hosts_costs_one_more_ramp_per_doubling_of_its_ranks(price, passes, monkeypatch):
    hardware = gpu_operators.machine("b200", 16)
    rows = [{"gpu": "b200", "gpus": "16", "bytes": str(size), "us": "1"} for size in (2**28, 1_600_000)]
    usual = [price(row)[0] for row in rows]
    without = replace(hardware, protocol=replace(hardware.protocol, network_ramp_s=0.0))
    monkeypatch.setattr(gpu_operators, "machine", lambda gpu, num_workers: without)
    lost = [each - price(row)[0] for each, row in zip(usual, rows, strict=True)]
    assert lost == pytest.approx([share * passes * 4 * hardware.protocol.network_ramp_s for share in (1, 0.1)])


def test_an_all_to_all_inside_a_host_runs_at_the_point_to_point_bandwidth():
    predicted_s, _ = gpu_operators.all_to_all_s({"gpu": "a100", "gpus": "4", "bytes": str(2**32), "us": "1"})
    assert predicted_s == pytest.approx(0.75 * 2**32 / (0.83 * 2.4e11) + 9e-5, rel=1e-3)


@pytest.mark.slow(except_for=["1-4"])
@pytest.mark.parametrize(("tied", "kv_heads"), [("1", "4"), ("0", "2")])
def test_a_published_row_with_a_zero_stage_is_predicted_as_nanotron(tied, kv_heads):
    sizes = dict(gpus=2, layers=1, width=64, hidden=128, heads=4, seq=32, vocabulary=256, global_batch=1, tp=2, zero=0)
    row = {name: str(size) for name, size in sizes.items()} | {"tied": tied, "kv_heads": kv_heads}
    assert {"algorithm=nanotron", "algorithm.distributed_optimizer=False"} <= {*settings_of(row)}
    problem = published_steps.setup_of((*settings_of(row),)).problem
    counted = sum(each.numel() for each in problem.build_model(torch.device("meta"), 0).parameters())
    assert counted == problem.num_parameters - int(tied) * 256 * 64
    assert published_steps.compared(row | {"sequence_parallel": tied}, []).fits
