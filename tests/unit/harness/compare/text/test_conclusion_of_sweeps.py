"""A sweep's figures are over what was swept, and its conclusion claims only what its runs support."""

import re

import pytest
from planted_sweeps import EXACT, Study
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.records.record import Record


@pytest.fixture
def study(tmp_path):
    return Study(tmp_path)


def add_periods(study, luck=(1.0,)):
    """Short periods communicate, and long ones need more epochs."""
    for seed, factor in enumerate(luck):
        study.add("local", 1.0 * factor, seed=seed, typed={"period": 1}, comm=0.75)
        study.add("local", 0.25 * factor, seed=seed, typed={"period": 8})
        study.add("local", 0.25 * factor, needs=6, seed=seed, typed={"period": 64})


def test_the_first_panels_are_over_the_swept_number(study):
    add_periods(study, luck=(0.9, 1 / 0.9))
    unfolded = study.compare().to_html().partition("more figures</summary>")[0]
    assert "<h1>local on logistic_regression, by period and seed</h1>" in unfolded
    titles = ["Speedup over period", "Statistical efficiency over period", "Loss over epochs", "Loss over run time"]
    assert re.findall("<h3>(.*?)</h3>", unfolded) == titles
    line = study.compare().figures["speedup_over_algorithm_period"].data[0]
    assert (line.x, line.y) == ((1, 8, 64), pytest.approx((1, 4, 4 / 3), rel=1e-3))
    assert line.error_y.array[1] == pytest.approx(4 / 0.9 - 4, rel=1e-3)


def test_the_conclusion_names_the_optimum_and_what_limits_each_side(study):
    add_periods(study, luck=(0.99, 1.0, 1 / 0.99))
    assert study.conclude() == ("On sim_numa2, use local(period=8) on 4 workers: it is 4.00x as fast as one worker.")
    assert study.list_limits() == [
        "At period=1, local spends 75% of its workers' time communicating.",
        "At period=64, local needs 3.00x as many samples as at period=8.",
    ]
    assert "conclusion: " + study.conclude().replace("\n", "\n            ") in repr(study.compare())


def test_a_lead_that_the_interval_does_not_support_is_not_claimed(study):
    for seed, epoch_s in enumerate((0.3, 0.6, 0.35)):
        study.add("local", epoch_s, seed=seed, typed={"period": 2})
        study.add("local", 0.5, seed=seed, typed={"period": 4})
    assert "local(period=4) is not clearly slower" in study.conclude()
    assert "these seeds cannot separate local(period=2) from local(period=4)" in repr(study.compare())


def test_single_runs_that_are_close_count_as_equal(study):
    for period, epoch_s in ((1, 1.0), (2, 0.52), (4, 0.5)):
        study.add("local", epoch_s, typed={"period": period})
    assert "it is 2.00x as fast as one worker.\nlocal(period=2) is not clearly slower" in study.conclude()


def test_a_sweep_that_never_pays_says_so(study):
    for workers in (2, 4):
        study.add("ddp", workers, workers=workers)
    assert re.search("nothing beats one worker.*: ddp on 2 workers has 0.50x its speed", study.conclude())


def test_an_algorithm_without_the_setting_is_a_rival_and_a_level_line(study):
    study.add("ddp", 0.5)
    for period, epoch_s in ((1, 1.0), (4, 0.4), (16, 0.25)):
        study.add("local", epoch_s, typed={"period": period})
    assert "use local(period=16) on" in study.conclude() and re.search("^3 ddp ", repr(study.compare()), re.M)
    assert study.draw_first()[1]["ddp"] == {1: 2, 16: 2}


def test_amdahls_law_is_drawn_and_quoted_only_for_the_throughput(study):
    for workers in (2, 4, 8, 16):
        epoch_s = 0.1 + 0.9 / workers
        # The batch follows the workers, as with `${per_worker:64}`.
        study.add(
            "ddp", epoch_s, workers=workers, follows={"batch_size": 64 // workers}, comm=1 - 1 / workers / epoch_s
        )
    title, lines = study.draw_first()
    assert title == "Speedup over workers" and [*lines] == ["ddp", "untuned baseline", "ideal"]
    assert lines["ideal"] == {2: 2, 16: 16}
    laws = {}
    for name, figure in study.compare().figures.items():
        for line in figure.select_traces({"name": "Amdahl's law"}):
            laws[name] = line
    assert laws and all("throughput" in name for name in laws)
    law = laws["throughput_over_workers"]
    assert dict(zip(law.x, law.y, strict=True))[16] == pytest.approx(6.4, rel=1e-3)
    assert (
        "60% of its workers' time communicating (by Amdahl's law, its throughput ends at 10x" in study.list_limits()[0]
    )


@pytest.mark.parametrize(("setting", "total"), [("batch_size", 64), ("learning_rate", 0.8)])
def test_the_axis_is_the_swept_workers_although_a_setting_that_follows_them_has_more_values(study, setting, total):
    for workers in (2, 4, 8):
        study.add("ddp", 1 / workers, workers=workers, follows={setting: total / workers})
        study.add("ddp", 2 / workers, workers=workers, follows={setting: total})
    title, _ = study.draw_first()
    assert title == "Speedup over workers"
    assert f"speedup_over_algorithm_{setting}" in study.compare().figures


def test_the_axis_is_the_workers_if_a_setting_of_the_problem_follows_them(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2, rows=20))
    for workers in (2, 4, 8):
        config = {"problem": {"minibatch_size": 64 // workers}}
        rows = curve(2, epoch_s=1 / workers, rows=20)
        folder = write_trained(tmp_path / str(workers), "ddp", rows, baseline, config=config, workers=workers)
        Record(folder).amend({"group": "sweep", "varied": {"hardware.num_workers": workers}})
    assert "<h3>Speedup over workers</h3>" in twinclock.compare(tmp_path).to_html().partition("more figures")[0]


def test_seven_algorithms_on_two_clocks_fit_into_every_figure_of_curves(tmp_path):
    for kind in ("real", "simulated"):
        baseline = write_baseline(tmp_path, "sgd", curve(2, rows=20), kind=kind)
        for needs, name in enumerate("abcdefg", start=2):
            write_trained(tmp_path / f"{kind}-{name}", name, curve(needs, epoch_s=0.5, rows=20), baseline, kind=kind)
    figures = twinclock.compare(tmp_path).figures
    for name in ("loss_over_time", "loss_over_epochs", "speedup_over_loss", "statistical_efficiency_over_loss"):
        assert {"g, real", "g, simulated"} <= {line.name for line in figures[name].data}


def test_each_slower_algorithm_gets_a_sentence_on_where_it_stops_scaling(study):
    for workers in (2, 8, 32):
        study.add("ddp", 1 / workers, workers=workers)
        study.add("server", 1 / min(workers, 6), workers=workers, comm=max(0, 1 - 6 / workers))
        study.add("gossip", 1 / workers, needs=workers**0.5, workers=workers)
    assert study.conclude().startswith("On sim_numa2, use ddp on 32 workers: it is 32x as fast as one worker")
    conclusion = " ".join(study.list_limits())
    assert "server stops scaling at 8 workers (6.00x): at 32 it spends 81% of its workers' time" in conclusion
    assert re.search(r"gossip still gains at 32 workers \(11.3x\), where it needs 2.8\dx as many", conclusion)


def test_workers_that_share_cores_are_not_said_to_compute_slowly(study):
    study.add("hogwild", 0.5, workers=2)
    study.add("hogwild", 0.5, workers=64, run__tags=["oversubscribed"])
    assert study.list_limits() == ["At 64 workers, hogwild has workers that take turns on too few cores."]


def test_a_dip_below_the_baseline_is_named_and_gets_no_law(study):
    for workers, epoch_s in ((1, 1.0), (2, 4.0), (4, 2.0), (8, 1.0), (16, 0.5)):
        study.add("hogwild", epoch_s, workers=workers)
    assert study.list_limits()[-1] == "With 2 and 4 workers, hogwild is slower than sequential training."
    assert "Amdahl's law" not in study.compare().figures["throughput_over_workers"].to_json()


def test_the_other_swept_settings_are_the_lines(study):
    for workers in (2, 4):
        for period in (1, 4, 16):
            study.add("local", 1 / workers, workers=workers, typed={"period": period})
    title, lines = study.draw_first()
    assert title == "Speedup over period" and [*lines] == ["local, 4 workers", "local, 2 workers", "untuned baseline"]


def test_a_run_that_blew_up_is_a_cross_without_a_speedup_and_cannot_win(study):
    study.add("hogwild", 0.5, workers=2)
    rows = [row | {"train/loss": 1 + 3 * row["progress/epoch"]} for row in curve(2, epoch_s=0.01, rows=20)]
    study.add("hogwild", 0.01, workers=8, rows=rows)
    assert "use hogwild on 2 workers" in study.conclude() and "At 8 workers, hogwild blows up." in study.list_limits()
    line, cross, *_ = study.compare().figures["speedup_over_workers"].data
    assert (line.x, cross.x, cross.text) == ((2,), (8,), ("blew up",)) and cross.y[0] < 1


def test_without_a_run_at_the_target_the_conclusion_is_only_about_throughput(study):
    for period, epoch_s in ((1, 1.0), (4, 0.5)):
        study.add("local", epoch_s, needs=40, typed={"period": period})
    assert "nothing beats one worker, which alone reached the target" in study.conclude()
    assert "has the most throughput, 2.00x that of one worker" in study.conclude()


def test_a_run_that_stopped_early_is_not_called_a_loser(study):
    study.add("local", 1.0, typed={"period": 1})
    study.add("local", 0.1, needs=40, typed={"period": 4})
    assert "local(period=4) stopped too early to be ranked" in repr(study.compare())
    assert "the fastest so far" in study.conclude() and not study.list_limits()[1:]


def test_a_default_that_differs_between_rows_is_shown_and_does_not_split_the_line(study):
    for workers, rate in ((2, 0.25), (4, 0.5)):
        folder = study.add("ddp", 1 / workers, workers=workers, follows={"learning_rate": rate})
        Record(folder).amend({"suited": ["algorithm.learning_rate"]})
    assert re.search(r"(?s)learning.*rate.*ddp +4 +0\.5 .*ddp +2 +0\.25 ", repr(study.compare()))
    assert [*study.compare().to_dataframe()["algorithm.learning_rate"]] == [0.5, 0.25]
    assert study.draw_first()[1]["ddp"] == {2: 2, 4: 4}


def test_runs_whose_defaults_have_changed_between_releases_are_not_averaged(study):
    for seed, rate in enumerate((0.15, 0.1, 0.1)):
        folder = study.add("gossip", 0.5, seed=seed, follows={"learning_rate": rate})
        Record(folder).amend({"suited": ["algorithm.learning_rate"]})
    assert len(study.compare().to_dataframe()) == 2


def test_options_that_differ_only_in_their_class_are_two_rows(tmp_path):
    for graph, needs in (("Ring", 4), ("Complete", 2)):
        config = {"algorithm": {"mixing": {"_target_": f"graphs.{graph}", "weighting": "metropolis"}}}
        write_trained(tmp_path / graph, "gossip", curve(needs), config=config)
    assert [*twinclock.compare(tmp_path).to_dataframe()["algorithm"]] == [
        "gossip(mixing=Complete)",
        "gossip(mixing=Ring)",
    ]


def test_an_efficiency_at_a_fixed_rate_says_so_and_the_report_has_each_warning_once(study):
    for workers in (2, 4):
        study.add("ddp", 1 / workers, needs=2 * workers, workers=workers, run__warning=f"raise the rate {workers}x")
    assert "needs 4.00x as many samples as the baseline at the same learning rate" in study.list_limits()[0]
    assert study.compare().to_html().count("in all rows, raise the rate 2x (one run is quoted)") == 1


def test_long_names_leave_what_they_share_to_one_line_below_the_table(tmp_path):
    for count in (1, 2):
        name = f"pipeline(learning_rate=0.01,pipeline_schedule=gpipe,micro_batches={count})"
        write_trained(tmp_path / f"{count}", name, curve(count), config={"algorithm": {"micro_batches": count}})
    printed = repr(twinclock.compare(tmp_path))
    assert (
        "1 pipeline(micro_batches=1) " in printed
        and "in all rows: learning_rate=0.01, pipeline_schedule=gpipe" in printed
    )


@pytest.mark.slow
def test_a_large_grid_has_panels_and_short_legends(study):
    for period in range(1, 13):
        for rate in range(1, 11):
            study.add("local", 1 / period, typed={"period": period, "rate": rate})
    for name, figure in study.compare().figures.items():
        assert sum(bool(trace.showlegend) for trace in figure.data) <= 26 and figure.layout.height < 2000, name


def test_the_fastest_run_is_recommended_although_another_seed_has_the_larger_speedup(study):
    study.baselines[1] = write_baseline(study.folder, "sgd", curve(8, rows=20), seed=1, **EXACT)
    study.add("ddp", 0.25, workers=2)
    study.add("ddp", 0.5, seed=1, workers=4)
    assert "use ddp on 2 workers" in study.conclude()
