"""The end of a sweep is short, names what to use, and has only the doubt that matters most."""

import re
from itertools import product

import pytest
import yaml
from planted_sweeps import EXACT, Study, print_ending
from trained_runs import curve, write_baseline, write_trained

from harness.commands.sweeps.saved import SavedJob, save_sweep
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.reading.targets import retargeted
from harness.compare.text.caveats import list_doubts
from harness.records.record import Record
from harness.settings.folders import CONF
from harness.target import BLEW_UP, Target
from harness.terminal.caveats import Caveat, store_caveats_
from harness.terminal.commands import typed
from harness.terminal.speedup import FAIR

EPOCHS = {"hogwild": 2.1, "parameter_server": 2.2, "gossip": 2.25, "all_reduce": 3, "federated": 4, "fsdp": 6}
EPOCHS["pipeline"] = 6.3
LINES_ON_FILES = 4  # the report, the two commands of W&B and the count of the jobs, which these runs lack
WORDS_ON_FILES = 10
TARGET_SETTINGS = {"loss": 0.5, "metric": "train/loss", "value": None, "resolution": 0.02}


def write_both_clocks(folder):
    jobs = []
    for kind, epoch_s in (("real", 0.5), ("simulated", 0.625)):
        machine = {"kind": kind, **EXACT}
        baseline = write_baseline(folder, "sgd", curve(2), **machine)
        for name, needs in EPOCHS.items():
            write_trained(folder / str(len(jobs)), name, curve(needs, epoch_s), baseline, **machine)
            jobs.append(SavedJob([f"algorithm={name}", f"hardware={kind}"], str(len(jobs))))
    save_sweep(folder, ["-m", f"algorithm={','.join(EPOCHS)}", "hardware=real,simulated"], jobs)


def write_workers(folder):
    """More than 4 workers need more samples. Two algorithms never beat one worker."""
    study = Study(folder)
    for workers, needs in ((4, 5), (8, 9), (16, 19)):
        study.add("local_sgd", 1 / workers**0.5 / 2, needs=needs, workers=workers)
        study.add("gossip", 1.02 / workers**0.5 / 2, needs=needs, workers=workers)
        study.add("all_reduce", 1, needs=needs, workers=workers)
        study.add("parameter_server", 2, needs=needs, workers=workers)


def write_networks(folder):
    study = Study(folder)
    for bandwidth, ddp_s, local_s in ((1e5, 9, 3), (1e6, 4, 0.8), (1e7, 1, 0.5), (1e8, 0.25, 0.4)):
        for workers in (2, 4):
            study.add("ddp", 4 * ddp_s / workers, bandwidth=bandwidth, workers=workers)
            study.add("local", 4 * local_s / workers, bandwidth=bandwidth, workers=workers)


def write_grid(folder):
    study = Study(folder)
    for period in range(1, 5):
        for rate in range(1, 5):
            study.add("my_own_local_sgd", 0.5 + period * rate / 1000, typed={"period": period, "learning_rate": rate})


def write_misses(folder):
    study = Study(folder)
    advice = "train/loss was still falling after 20 epochs: judging by its curve, budget.epochs=45 reaches the target"
    for workers in (2, 4):
        study.add("ddp", 0.01, needs=40, workers=workers, target__advice=advice)


def write_problems(folder):
    for width in range(8):
        for name, needs in (("a", 2), ("b", 4)):
            write_trained(folder / f"{name}{width}", name, curve(needs), config={"problem": {"width": width}})


def write_unfair_rates(folder):
    write_networks(folder)
    for file in folder.glob("*/summary.json"):
        add_caveats(file.parent, [Caveat("unfair", 20 * "word ", f"{FAIR}twinclock tune")])


def write_all_warnings(folder):
    write_workers(folder)
    for file in folder.glob("*/summary.json"):
        add_caveats(file.parent, [Caveat(kind, 40 * "word " + kind, 15 * "fix ") for kind in ("state", "unsteady")])


def add_caveats(folder, caveats):
    summary = dict(Record(folder).summary())
    store_caveats_(summary, caveats)
    Record(folder).finish(summary, "finished")


def read_ending(folder, capsys):
    print_ending(folder)
    return capsys.readouterr().out.rpartition("\n\n")[2]


@pytest.mark.parametrize(
    "write",
    [write_both_clocks, write_workers, write_networks, write_grid, write_misses, write_problems, write_all_warnings],
)
def test_at_most_12_lines_and_100_words_follow_the_table(tmp_path, capsys, write):
    write(tmp_path)
    ending = read_ending(tmp_path, capsys)
    assert ending.startswith("conclusion  ") and "condition" not in ending
    assert len(ending.splitlines()) + LINES_ON_FILES <= 12
    assert len(re.sub("twinclock .*", "", ending).split()) + WORDS_ON_FILES <= 100


def test_both_clocks_get_the_choice_the_error_and_one_command(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    write_both_clocks(tmp_path / "seven")
    print_ending("seven")
    text = capsys.readouterr().out
    assert (
        "conclusion On numa2, use hogwild on 2 workers: it is 1.9x as fast as one worker. "
        "parameter_server and gossip are not clearly slower. "
        "fsdp and pipeline lose to one worker. The simulated speedups are off by 20% in the median. "
        "doubt One seed cannot separate hogwild from parameter_server and gossip. Run about 5 seeds in all: "
        f"next {typed('run')} -m "
    ) in " ".join(text.split())
    assert "only_like=[0,1,2,7,8,9]" in text
    assert re.search(r"^1 hogwild .* 1.05 s +1.90 = 2.00 x 0.95 +1.31 +\+25% +1.52 +-20%", text, re.M), text


def test_a_sweep_over_workers_says_how_many_to_use_and_why(tmp_path):
    write_workers(tmp_path)
    assert Study(tmp_path).conclude() == (
        "On sim_numa2, use local_sgd on 4 workers: it is 1.6x as fast as one worker.\n"
        "gossip is not clearly slower.\n"
        "More workers show no gain, since each sample teaches less.\n"
        "all_reduce and parameter_server lose to one worker."
    )


def test_more_workers_that_miss_the_target_with_enough_samples_lack_efficiency(tmp_path):
    study = Study(tmp_path)
    study.add("ddp", 0.25, workers=4)
    study.add("ddp", 0.2, needs=40, workers=8)
    assert study.conclude().endswith("On more workers, ddp misses the target, since each sample teaches less.")


def test_a_noisy_leader_is_named_beside_a_slower_method_that_clearly_beats_one_worker(tmp_path):
    study = Study(tmp_path)
    for seed, epoch_s in enumerate((0.3, 0.9, 0.45)):
        study.add("noisy", epoch_s, seed=seed)
        study.add("steady", 0.55, seed=seed)
    assert re.search(
        "use steady on 4 workers.*\nIt is not clearly slower than the fastest row, noisy", study.conclude()
    )


@pytest.mark.parametrize(("leading", "steady"), [(4, 8), (8, 4)])
def test_a_noisy_leader_is_named_beside_another_number_of_workers_that_clearly_beats_one(tmp_path, leading, steady):
    study = Study(tmp_path)
    for seed, epoch_s in enumerate((0.2, 0.9, 0.3)):
        study.add("ddp", epoch_s, workers=leading, seed=seed)
        study.add("ddp", 0.55, workers=steady, seed=seed)
    assert re.search(f"use ddp on {steady} workers.*\n.*the fastest row, ddp on {leading} workers", study.conclude())


def test_a_method_that_loses_to_a_recommended_one_is_not_recommended(tmp_path):
    study = Study(tmp_path)
    for seed, epoch_s in enumerate((0.2, 1.5, 0.3)):
        study.add("noisy", epoch_s, seed=seed)
        study.add("steady", 0.55, seed=seed)
        study.add("slow", 0.9, seed=seed)
    assert "use steady on 4 workers" in study.conclude() and "slow " not in study.conclude()


def test_a_row_that_loses_to_the_same_method_on_fewer_workers_is_not_recommended(tmp_path):
    study = Study(tmp_path)
    for seed, epoch_s in enumerate((0.258, 0.287, 0.841)):
        study.add("noisy", epoch_s, workers=8, seed=seed)
        study.add("steady", 0.92, workers=8, seed=seed)
        study.add("steady", 0.6, workers=2, seed=seed)
    assert "use steady on 2 workers" in study.conclude()


def test_the_fewest_workers_that_are_not_clearly_slower_are_recommended_and_alone_in_bold(tmp_path):
    study = Study(tmp_path)
    for seed, luck in enumerate((0.8, 1.0, 1.2)):
        study.add("ddp", 0.6, workers=2, seed=seed)
        study.add("ddp", 0.3, workers=4, seed=seed)
        study.add("gossip", 0.31, workers=4, seed=seed)
        study.add("ddp", 0.26 * luck, workers=8, seed=seed)
    assert study.conclude().startswith("On sim_numa2, use ddp on 4 workers: it is 3.")
    (bold,) = re.findall('<tr class="winner">(.*?)</tr>', study.compare().to_html())
    assert re.findall(">([^<]+)</td>", bold)[1:3] == ["ddp", "4"]


def test_a_conclusion_names_the_optimizer_and_the_methods_that_blew_up_and_a_ranking_has_the_test_loss(tmp_path):
    study = Study(tmp_path)
    optimizer = yaml.safe_load((CONF / "algorithm/optimizer/adam.yaml").read_text())
    for workers in (2, 4):
        study.add("ddp", 1 / workers, workers=workers, follows={"optimizer": optimizer}, eval__loss=0.625)
        study.add("server", 0.6, needs=40, workers=workers, **{BLEW_UP: True})
    study.add("gossip", 0.6, workers=2, eval__loss=0.75)
    study.add("gossip", 0.6, needs=40, workers=4, **{BLEW_UP: True})
    conclusion = study.conclude()
    assert "use ddp on 4 workers with the optimizer adam: " in conclusion
    assert re.search("Runs of (server and gossip on 4 workers|gossip on 4 workers and server) blew up.", conclusion)
    assert re.search(r" test .*\n# .* loss .*\n1 ddp .* 0\.625 ", repr(study.compare()))


@pytest.mark.parametrize("source", ["user", "problem", "search"])
def test_only_a_sweep_at_the_users_rate_says_so_and_urges_a_tuning(tmp_path, capsys, source):
    study = Study(tmp_path)
    for workers in (2, 4):
        command = f"twinclock tune hardware.num_workers={workers}"
        tuning = {"speedup__tune_command": command, "speedup__baseline_tuned": False}
        study.add("ddp", 1 / workers, workers=workers, run__rate_source=source, **tuning)
    ending = read_ending(tmp_path, capsys)
    assert "On sim_numa2, use" in ending
    assert ("as one worker at your learning rate." in " ".join(ending.split())) == (source == "user")
    assert ("next        twinclock tune hardware.num_workers=2,4" in ending) == (source == "user")
    assert ("baseline=tuned" in repr(study.compare())) == (source == "user")


def test_variants_that_win_together_are_named_with_their_workers(tmp_path):
    study = Study(tmp_path)
    for bandwidth, workers, epoch_s in ((1e6, 2, 0.4), (1e6, 8, 0.8), (1e9, 2, 0.4), (1e9, 8, 0.2)):
        study.add("ddp", 0.9, workers=workers, bandwidth=bandwidth)
        for period in (4, 8):
            study.add("local", epoch_s, workers=workers, bandwidth=bandwidth, typed={"period": period})
    expected = "local on 2 workers wins at bandwidth=1 MB/s, and local on 8 workers wins at bandwidth=1 GB/s."
    assert study.conclude().endswith(expected)


def test_a_long_name_stays_whole_in_a_file(tmp_path, capsys):
    study = Study(tmp_path)
    name = "_".join(["very_long_name"] * 6)
    study.add(name, 0.5)
    study.add("ddp", 0.9)
    print_ending(tmp_path)
    assert f"\n1 {name} " in capsys.readouterr().out


def test_of_two_numbers_of_workers_that_tie_the_smaller_is_recommended(tmp_path):
    study = Study(tmp_path)
    for workers, epoch_s in ((2, 0.5), (4, 0.25), (8, 0.249)):
        study.add("ddp", epoch_s, workers=workers)
    assert "use ddp on 4 workers" in study.conclude()
    assert study.conclude().endswith("More workers show no gain, since the throughput grows too little.")


def test_a_sweep_over_networks_says_where_the_winner_changes(tmp_path):
    write_networks(tmp_path)
    assert Study(tmp_path).conclude().splitlines()[-1] == (
        "One worker wins at bandwidth=100 kB/s, local wins from bandwidth=1 MB/s to bandwidth=10 MB/s, "
        "and ddp wins at bandwidth=100 MB/s."
    )


def test_the_doubt_about_unfair_rates_leaves_room_for_workers_and_networks(tmp_path, capsys):
    write_unfair_rates(tmp_path)
    ending = read_ending(tmp_path, capsys)
    assert "on more workers" in ending and "One worker wins at bandwidth=100 kB/s" in ending, ending


def test_the_best_number_of_workers_is_named_where_it_changes_with_the_network(tmp_path):
    study = Study(tmp_path)
    for bandwidth, workers, epoch_s in ((1e6, 2, 0.5), (1e6, 8, 2), (1e9, 2, 0.5), (1e9, 8, 0.13)):
        study.add("ddp", epoch_s, workers=workers, bandwidth=bandwidth)
    expected = "ddp on 2 workers wins at bandwidth=1 MB/s, and ddp on 8 workers wins at bandwidth=1 GB/s."
    assert study.conclude().endswith(expected)


def test_methods_that_tie_with_different_workers_are_named_with_their_own(tmp_path):
    study = Study(tmp_path)
    for bandwidth, slowness in ((1e6, 3), (1e9, 1)):
        for name, workers, epoch_s in (("ddp", 4, 0.2), ("gossip", 4, 0.5), ("gossip", 8, 0.2 * slowness)):
            study.add(name, epoch_s, workers=workers, bandwidth=bandwidth)
    assert study.conclude().endswith("ddp on 4 workers and gossip on 8 workers tie at bandwidth=1 GB/s.")


def test_more_workers_of_another_algorithm_say_nothing_about_the_winner(tmp_path):
    study = Study(tmp_path)
    for name, workers, epoch_s in (("ddp", 2, 0.5), ("ddp", 4, 0.3), ("gossip", 2, 0.6), ("gossip", 8, 0.4)):
        study.add(name, epoch_s, workers=workers)
    assert "ddp may be faster still on more workers" in study.conclude()


def test_more_workers_of_another_algorithm_that_stopped_too_early_have_not_lost(tmp_path):
    study = Study(tmp_path)
    study.add("ddp", 0.5, workers=2)
    study.add("ddp", 0.9, workers=8)
    study.add("gossip", 0.02, needs=40, workers=8)
    assert study.conclude().endswith("Some runs with more workers stopped too early to be ranked.")


def test_a_narrow_ranking_keeps_the_value_at_which_a_speedup_is_taken(tmp_path, capsys):
    study = Study(tmp_path)
    study.add("ddp", 0.5, typed={"a_setting_with_a_long_name": 1})
    study.add("gossip", 0.02, needs=40, typed={"another_setting_with_a_long_name": 2})
    print_ending(tmp_path)
    assert "taken at" in capsys.readouterr().out


def test_a_row_with_one_worker_does_not_hide_that_nothing_beats_it(tmp_path):
    study = Study(tmp_path)
    for workers, epoch_s in ((1, 1.0), (4, 2.0)):
        study.add("ddp", epoch_s, workers=workers)
    assert re.search("nothing beats one worker.*: ddp on 4 workers has 0.50x its speed", study.conclude())


def test_a_sweep_whose_runs_have_all_diverged_names_no_fastest(tmp_path, capsys):
    for name in ("ddp", "gossip"):
        write_trained(tmp_path / name, name, curve(2), target=Target(None), run__status="diverged")
    print_ending(tmp_path)
    text = capsys.readouterr().out
    assert "conclusion  No row has a result" in text and text.count(" diverged") == 3


def test_one_worker_has_not_beaten_a_setting_that_stopped_too_early(tmp_path):
    study = Study(tmp_path)
    study.add("local", 2.0, typed={"period": 1})
    study.add("local", 0.1, needs=40, typed={"period": 4})
    assert "nothing" not in study.conclude() and "the fastest so far" in study.conclude()


def test_a_missed_target_has_the_advice_of_the_closest_run(tmp_path, capsys):
    write_misses(tmp_path)
    assert "next        judging by its curve, budget.epochs=45 reaches the target\n" in read_ending(tmp_path, capsys)


def test_a_sweep_that_missed_its_target_gets_its_own_command_with_that_budget(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    write_misses(tmp_path)
    save_sweep(tmp_path, ["-m", "budget.epochs=20", "hardware.num_workers=2,4", "resume=auto"], [])
    ending = read_ending(tmp_path, capsys)
    assert f"Train for longer:\nnext        {typed('run')} -m hardware.num_workers=2,4 budget.epochs=45\n" in ending


def test_a_disturbed_sweep_gets_its_own_command(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Study(tmp_path).add("ddp", 0.5, perf__disturbed_frac=0.5)
    save_sweep(tmp_path, ["-m", "algorithm=ddp"], [])
    ending = read_ending(tmp_path, capsys)
    assert "x (disturbed) as fast as one worker" in ending
    assert f"idle machine:\nnext        {typed('run')} -m algorithm=ddp\n" in ending


def test_a_stalled_baseline_gets_the_sweep_with_a_tuned_one(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    study = Study(tmp_path)
    study.baselines[0] = write_baseline(tmp_path, "sgd", curve(1000, epoch_s=0.01))
    study.add("ddp", 1.0)
    save_sweep(tmp_path, ["-m", "algorithm=ddp", "baseline=fresh"], [])
    assert f"next        {typed('run')} -m algorithm=ddp baseline=tuned\n" in read_ending(tmp_path, capsys)


@pytest.mark.parametrize(
    ("schedule", "budget"), [(None, "budget.until_target=true"), ({"final": 0.0}, "budget.epochs=20")]
)
def test_a_stopped_baseline_gets_a_budget_that_its_schedule_allows(tmp_path, monkeypatch, capsys, schedule, budget):
    """A schedule with a final rate, such as a cosine, must know the length of its run."""
    monkeypatch.chdir(tmp_path)
    baseline = write_baseline(tmp_path, "sgd", curve(20))
    config = {"algorithm": {"schedule": schedule}, "budget": {"epochs": None, "steps": 100}}
    folder = write_trained(tmp_path / "0", "ddp", curve(2, 10.0), baseline, config=config)
    Record(folder).amend({"config": Record(folder).manifest()["config"] | {"target": TARGET_SETTINGS}})
    save_sweep(tmp_path, ["-m", "budget.steps=100"], [])
    assert f"next        {typed('run')} -m budget.steps=null {budget}\n" in read_ending(tmp_path, capsys)


def test_a_stopped_baseline_gets_a_budget_that_all_jobs_allow(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    baseline = write_baseline(tmp_path, "sgd", curve(20))
    for name, needs, schedule in (("ddp", 2, None), ("gossip", 4, {"final": 0.0})):
        config = {"algorithm": {"schedule": schedule}}
        folder = write_trained(tmp_path / name, name, curve(needs, 10.0), baseline, config=config)
        Record(folder).amend({"config": Record(folder).manifest()["config"] | {"target": TARGET_SETTINGS}})
    save_sweep(tmp_path, ["-m", "budget.epochs=10"], [])
    assert f"next        {typed('run')} -m budget.epochs=20\n" in read_ending(tmp_path, capsys)


def test_a_repeated_sweep_has_the_target_that_the_comparison_has_set(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    study = Study(tmp_path)
    study.baselines[0] = write_baseline(tmp_path, "sgd", curve(1000, epoch_s=0.01))
    study.add("ddp", 1.0, perf__disturbed_frac=0.5)
    save_sweep(tmp_path, ["-m", "target.loss=0.5"], [])
    runs = [retargeted(run, Target(0.7)) for run in read_runs([tmp_path])[0]]
    commands = {doubt.command for doubt in list_doubts(tables(runs))}
    target = "target.metric=train/loss target.value=0.7 target.mode=min"
    assert {f"{typed('run')} -m {target}", f"{typed('run')} -m baseline=tuned {target}"} <= commands


def test_the_ending_counts_the_tables_whose_conclusion_has_no_room(tmp_path, capsys):
    for number in range(6):
        folder = write_trained(tmp_path / str(number), "ddp", curve(2), config={"problem": {"width": number}})
        Record(folder).amend({"tags": ["ddp", "sim_numa2", f"model{number}"]})
    conclusion = read_ending(tmp_path, capsys).partition("\ndetails")[0].splitlines()
    assert conclusion[-1].endswith(f"the conclusions of {6 - len(conclusion) + 1} more tables.")


def test_a_wrong_time_goes_before_an_unfair_rate_and_that_before_the_seeds(tmp_path, capsys):
    study = Study(tmp_path)
    names = ("ddp", "mine", "gossip")
    folders = [study.add(name, 0.5, seed=seed, needs=2 + seed * len(name) / 4) for name, seed in product(names, (0, 1))]
    assert "doubt       These seeds cannot separate" in read_ending(tmp_path, capsys)
    add_caveats(folders[0], [Caveat("unfair", "the rate is too low", f"{FAIR}twinclock tune algorithm=ddp")])
    assert "next        twinclock tune algorithm=ddp\ndetails     1 more doubt: " in read_ending(tmp_path, capsys)
    add_caveats(folders[-1], [Caveat("miscounted", "samples are missing", "observe them")])
    assert "next        observe them\ndetails     2 more doubts: " in read_ending(tmp_path, capsys)


@pytest.mark.parametrize("level", [None, 0.7])
def test_a_winner_that_ends_far_above_the_best_loss_gets_a_harder_target(tmp_path, capsys, level):
    for name, epoch_s, final in (("quick", 0.01, 0.6), ("thorough", 1.0, 0.15)):
        rows = curve(2, epoch_s)
        for row in rows:
            row["train/loss"] = final + (2 - final) / (1 + row["progress/epoch"]) ** 4
        write_trained(tmp_path / name, name, rows, target=Target(level))
    ending = read_ending(tmp_path, capsys)
    assert "use quick on" in ending and "quick ends with a loss of 0.6, and thorough with 0.15." in ending
    assert f"next        {typed('compare')} {tmp_path} --target 0.3\n" in ending


def write_final_loss(folder, name, epoch_s, final, target, epochs=10):
    """Write a run whose loss falls quickly from 2 to `final`."""
    history = curve(2, epoch_s, epochs)
    for row in history:
        row["train/loss"] = final + (2 - final) / (1 + row["progress/epoch"]) ** 12
    write_trained(folder / name, name, history, target=Target(target))


@pytest.mark.parametrize(("losses", "epochs"), [((2e-5, 1e-5), 10), ((0.6, 0.15), 30), ((0.6, 0.5), 10)])
def test_a_lower_final_loss_is_no_doubt_if_negligible_or_close_or_after_more_epochs(tmp_path, capsys, losses, epochs):
    write_final_loss(tmp_path, "quick", 0.01, losses[0], target=0.7)
    write_final_loss(tmp_path, "thorough", 1.0, losses[1], target=0.7, epochs=epochs)
    ending = read_ending(tmp_path, capsys)
    assert "use quick on" in ending and "ends with a loss" not in ending


def test_a_baseline_that_stopped_too_early_gets_the_sweep_without_any_limit(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    baseline = write_baseline(tmp_path, "sgd", curve(15, epoch_s=0.01))
    write_trained(tmp_path / "job", "ddp", curve(2), baseline, config={"budget": {"epochs": None, "steps": 8}})
    save_sweep(tmp_path, ["-m", "budget.steps=8"], [])
    assert f"{typed('run')} -m budget.steps=null budget.until_target=true\n" in read_ending(tmp_path, capsys)
