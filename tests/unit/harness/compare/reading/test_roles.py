"""A varied setting is a method, a condition or a repetition, and no two rows have the same label."""

import pytest
from run_folders import write_run
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.commands.compare import compare, parser
from harness.records.record import Record


def list_labels(folder, **options):
    return twinclock.compare(folder, **options).to_dataframe()["algorithm"].tolist()


def test_each_varied_setting_has_its_default_role(tmp_path):
    for number in (0, 1):
        config = {"algorithm": {"period": number, "mixing": {"seed": 7 + number}}, "data": {"order": number}}
        write_run(tmp_path / f"{number}", workers=2 + number, config=config | {"problem": {"seed": 5 + number}})
    assert twinclock.compare(tmp_path).roles == {
        "algorithm.period": "method",
        "hardware.num_workers": "condition",
        "data.order": "condition",
        "problem.seed": "condition",
        "algorithm.mixing.seed": "repetition",
        "seed": "repetition",
    }


def test_what_follows_the_seed_is_averaged_with_it(tmp_path):
    for seed in (0, 1, 2):
        config = {"algorithm": {"mixing": {"seed": seed}}, "problem": {"seed": seed, "path": f"part{seed}.csv"}}
        name = f"gossip(mixing.seed={seed})" if seed else "gossip"
        Record(write_run(tmp_path / f"{seed}", algorithm=name, seed=seed, config=config)).amend(
            {"varied": {"seed": seed}}
        )
    (row,) = twinclock.compare(tmp_path).to_dataframe().itertuples()
    assert (row.problem, row.algorithm, row.real_runs) == ("logistic_regression", "gossip", 3)


def test_a_default_that_was_edited_between_two_seeds_is_not_averaged(tmp_path):
    for seed, rate in enumerate((0.3, 0.1)):
        folder = write_run(tmp_path / f"{seed}", seed=seed, config={"algorithm": {"learning_rate": rate}})
        Record(folder).amend({"group": "extended", "varied": {"seed": seed}})
    assert len(list_labels(tmp_path)) == 2


def test_the_seed_of_the_data_as_a_repetition_keeps_each_run_with_the_baseline_on_its_data(tmp_path):
    for data_seed, needs in ((1, 2), (2, 8)):
        config = {"problem": {"seed": data_seed}}
        baseline = write_baseline(tmp_path, "sgd", curve(needs), config=config)
        write_trained(tmp_path / f"{data_seed}", "ddp", curve(needs, epoch_s=0.5), baseline, config=config)
    comparison = twinclock.compare(tmp_path, roles={"problem.seed": "repetition"})
    assert len(comparison.to_dataframe()) == 1
    assert comparison.runs["speedup/time_to_target"].tolist() == pytest.approx([2, 2])


def test_a_setting_of_the_problem_as_a_method_competes_in_one_table(tmp_path):
    for dtype, needs in (("float32", 4), ("bfloat16", 2)):
        write_trained(tmp_path / dtype, "ddp", curve(needs), config={"problem": {"dtype": dtype}})
    comparison = twinclock.compare(tmp_path, roles={"problem.dtype": "method"})
    assert comparison.winners["winner"].tolist() == ["ddp(dtype=bfloat16)"]
    assert comparison.to_dataframe()["algorithm"].tolist() == ["ddp(dtype=bfloat16)", "ddp(dtype=float32)"]


@pytest.mark.parametrize(
    ("typed", "fix"),
    [
        ("period=condition", "did you mean algorithm.period?"),
        ("algorithm.period", "must be method, condition or repetition"),
        ("hardware.num_workers=repetition", "must be a method or a condition"),
        ("seed=method", "name the runs of one seed"),
    ],
)
def test_a_role_that_cannot_work_is_refused_with_the_fix(tmp_path, typed, fix):
    for number in (1, 2):
        write_run(tmp_path / f"{number}", workers=number, config={"algorithm": {"period": number}})
    with pytest.raises(twinclock.UserError, match=f"--role {typed}.*{fix}"):
        compare(parser().parse_args([str(tmp_path), "--role", typed]))


@pytest.mark.parametrize(
    "manifests",
    [
        [{}, {"config": {"algorithm": {"extra": 1}}}],
        [{"changes": ["rate was 1"]}, {"changes": ["rate was 2"]}],
        [{"config": {"algorithm": {"rate": rate}}, "suited": ["algorithm.rate"]} for rate in (1, 2)],
    ],
)
def test_rows_that_differ_only_in_what_labels_usually_hide_get_different_labels(tmp_path, manifests):
    for number, entries in enumerate(manifests):
        folder = write_run(tmp_path / f"{number}", config=entries.get("config"))
        Record(folder).amend({key: value for key, value in entries.items() if key != "config"})
    assert len(set(list_labels(tmp_path))) == 2
