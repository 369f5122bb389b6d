"""Methods compete only within a condition, and each condition has a panel."""

import re

import plotly.graph_objects as go
import pytest
from planted_sweeps import Study
from trained_runs import curve, write_trained

import twinclock
from harness.compare.plots.selection import left_out
from harness.records.record import Record

BANDWIDTH = "hardware.network.bandwidth_bytes_per_s"


@pytest.fixture(scope="module")
def grid(tmp_path_factory):
    """ddp wins on the slow link and gossip on the fast one. In between they tie."""
    study = Study(tmp_path_factory.mktemp("grid"))
    for workers in (2, 4):
        for bandwidth, ddp_s, gossip_s in ((1e6, 1.0, 1.5), (1e8, 0.8, 0.82), (1e10, 0.6, 0.3)):
            study.add("ddp", ddp_s / workers, workers=workers, bandwidth=bandwidth)
            study.add("gossip", gossip_s / workers, workers=workers, bandwidth=bandwidth)
    return study


@pytest.fixture(scope="module")
def comparison(grid):
    return grid.compare()


def test_the_conclusion_names_each_winner_and_where_it_wins(grid):
    assert grid.conclude() == (
        "On sim_numa2 at bandwidth=10 GB/s, use gossip on 4 workers: "
        "it is 13.3x as fast as one worker.\n"
        "gossip may be faster still on more workers.\n"
        "ddp wins at bandwidth=1 MB/s, ddp and gossip tie at bandwidth=100 MB/s, "
        "and gossip wins at bandwidth=10 GB/s."
    )


def test_the_map_has_the_winner_and_its_lead_under_each_condition(comparison):
    assert re.search(r"4 workers +ddp 1.50x +tie: ddp, gossip +gossip 2.00x", repr(comparison))
    winners = comparison.winners.set_index(["hardware.num_workers", BANDWIDTH])
    assert winners.loc[2, 1e6][["winner", "runner_up", "lead"]].tolist() == ["ddp", "gossip", pytest.approx(1.5)]
    notes = [note.text for note in comparison.figures["winners"].layout.annotations]
    assert notes == ["ddp<br>1.50x", "tie:<br>ddp, gossip", "gossip<br>2.00x"] * 2


def test_the_ranking_counts_within_each_condition_and_files_keep_the_old_labels(comparison):
    assert re.findall(r"^(\d) (?:ddp|gossip) ", repr(comparison), re.M) == ["1", "2"] * 6
    assert "bytes_per_s" not in repr(comparison)
    first = comparison.to_dataframe().iloc[0]
    assert first["simulated_hardware"] == "sim_numa2(bandwidth_bytes_per_s=10000000000.0)"
    assert (first[BANDWIDTH], first["simulated_rank"], first["simulated_rank_in_condition"]) == (1e10, 1, 1)


@pytest.mark.parametrize(
    ("name", "titles"),
    [
        ("speedup_over_workers", ["bandwidth=1 MB/s", "bandwidth=100 MB/s", "bandwidth=10 GB/s"]),
        ("speedup_over_hardware_network_bandwidth_bytes_per_s", ["2 workers", "4 workers"]),
    ],
)
def test_each_value_of_the_other_condition_has_a_panel_with_the_same_axis(comparison, name, titles):
    figure = comparison.figures[name]
    assert [note.text for note in figure.layout.annotations] == titles and not left_out(figure)
    assert figure.layout.yaxis.range == figure.layout.yaxis2.range
    names = [line.name for line in figure.data if line.showlegend and line.name != "ideal"]
    assert sorted(names) == ["ddp", "gossip", "untuned baseline"]


def test_curves_have_a_panel_for_each_condition_and_a_method_keeps_its_colour(comparison):
    figure = comparison.figures["loss_over_time"]
    looks = {(line.legendgroup, line.line.color) for line in figure.data if line.legendgroup in ("ddp", "gossip")}
    assert len(figure.layout.annotations) == 6 and len(looks) == 2 and not left_out(figure)


def test_plotly_accepts_the_figures_with_panels_which_are_made_without_its_checks(comparison):
    for name in ("speedup_over_workers", "loss_over_time"):
        figure = comparison.figures[name]
        assert go.Figure(figure.to_dict()).layout.xaxis3.domain == tuple(figure.layout.xaxis3.domain)


def test_a_role_makes_a_method_a_condition_and_an_algorithm_without_it_competes_everywhere(tmp_path):
    study = Study(tmp_path)
    study.add("ddp", 0.5)
    for period, epoch_s in ((1, 1.0), (4, 0.4), (16, 0.25)):
        study.add("local", epoch_s, typed={"period": period})
    assert study.compare().winners["winner"].tolist() == ["local(period=16)"]
    comparison = study.compare(roles={"algorithm.period": "condition"})
    assert comparison.winners["winner"].tolist() == ["ddp", "local", "local"]
    assert "ddp wins at period=1, and local wins from period=4 on" in repr(comparison)


def test_an_algorithm_wins_although_its_variants_tie(tmp_path):
    study = Study(tmp_path)
    study.add("ddp", 0.5)
    study.add("local", 0.25, typed={"period": 8})
    study.add("local", 0.26, typed={"period": 16})
    (row,) = study.compare().winners.itertuples()
    assert (row.winner, row.runner_up, row.lead) == ("local", "ddp", pytest.approx(2))


def test_runs_under_different_conditions_get_no_lead_over_each_other(tmp_path):
    write_trained(tmp_path / "a", "a", curve(2), workers=8)
    write_trained(tmp_path / "b", "b", curve(4), workers=2)
    assert "no other method ran under its condition" in repr(twinclock.compare(tmp_path))


def test_a_run_that_stopped_before_the_leader_of_its_condition_has_not_lost(tmp_path):
    study = Study(tmp_path)
    for workers, epoch_s in ((2, 1.0), (8, 0.01)):
        study.add("a", epoch_s, workers=workers)
        study.add("b", 0.1, needs=40, workers=workers)
    assert "use a on 8 workers: " in study.conclude()  # b cannot beat that any more
    assert re.search("b +2 .*stopped too early", repr(study.compare()))
    assert len(study.compare().undecided) == 1


def test_a_sweep_over_the_problem_names_the_winners_of_all_its_tables(tmp_path):
    for width, needs in ((8, (2, 4)), (16, (4, 2))):
        for name, epochs in zip("ab", needs, strict=True):
            write_trained(tmp_path / f"{name}{width}", name, curve(epochs), config={"problem": {"width": width}})
    assert re.search("all tables: .*\n +a wins at width=8, and b wins at width=16", repr(twinclock.compare(tmp_path)))


def test_a_method_with_further_easy_seeds_loses_by_the_seeds_that_both_have(tmp_path):
    study = Study(tmp_path)
    for seed, epoch_s in enumerate((1.0, 0.9, 0.5, 0.5)):
        study.add("mine", epoch_s, seed=seed)
        if seed < 2:
            study.add("other", 0.8 * epoch_s, seed=seed)
    comparison = study.compare()
    assert comparison.winners["winner"].tolist() == ["other"]
    assert re.search("fastest simulated: other .* 1.25x as fast as mine", repr(comparison))


def test_the_fastest_run_may_be_alone_under_its_condition(tmp_path):
    study = Study(tmp_path)
    for name, workers, epoch_s in (("a", 2, 0.5), ("b", 2, 1), ("a", 4, 0.25), ("b", 4, 1), ("b", 8, 0.1)):
        study.add(name, epoch_s, workers=workers)
    assert "use b on 8 workers" in study.conclude()


def test_jobs_of_one_sweep_on_different_processors_do_not_compete(tmp_path):
    for name, needs in (("a", 2), ("b", 4)):
        folder = write_trained(tmp_path / name, name, curve(needs), kind="real")
        Record(folder).amend({"group": "sweep", "varied": {"algorithm": name}, "host": {"cpu": f"cpu of {name}"}})
    assert twinclock.compare(tmp_path).winners.empty


def test_a_map_of_throughputs_says_so(tmp_path):
    study = Study(tmp_path)
    for workers in (2, 4):
        study.add("a", 0.1, needs=400, workers=workers)
        study.add("b", 0.5, needs=11, workers=workers)
    comparison = study.compare()
    assert "a 5.00x in throughput" in repr(comparison) and set(comparison.winners["decided_by"]) == {
        "perf/samples_per_s"
    }
    assert not comparison.to_dataframe()["simulated_ties_with_best"].any()


@pytest.mark.parametrize(("value", "name"), [(None, "a(clip=null)"), ("inf", "a(clip=inf)")])
def test_a_swept_value_that_is_no_number_is_a_named_level_line(tmp_path, value, name):
    study = Study(tmp_path)
    for clip, epoch_s in ((value, 0.25), (1, 1.0), (2, 0.5)):
        study.add("a", epoch_s, typed={"clip": clip})
    assert f"use {name} on" in study.conclude()
    assert study.draw_first()[1][name] == {1: 4, 2: 4}


def test_null_is_a_condition_like_another_value(tmp_path):
    study = Study(tmp_path)
    study.add("c", 0.7)
    for clip, epoch_s in ((None, 0.5), (1, 1.0)):
        study.add("a", epoch_s, typed={"clip": clip})
    assert study.compare(roles={"algorithm.clip": "condition"}).winners["winner"].tolist() == ["a", "c"]
