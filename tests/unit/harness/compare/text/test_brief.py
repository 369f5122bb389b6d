"""The end of a sweep is short, and says what is decided."""

import math
import re

from planted_sweeps import EXACT, Study
from trained_runs import curve, write_baseline, write_trained

from harness.commands.sweeps.saved import SavedJob, save_sweep
from harness.compare.reading.runs import read_runs
from harness.compare.text.brief import show_briefly
from harness.terminal.console import Terminal

EPOCHS = {"hogwild": 2.1, "parameter_server": 2.2, "gossip": 2.25, "all_reduce": 3, "federated": 4, "fsdp": 6}
EPOCHS["pipeline"] = 6.3


def test_six_families_on_both_clocks_get_five_sentences_and_one_command(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    jobs = []
    for kind, epoch_s in (("real", 0.5), ("simulated", 0.625)):
        machine = {"kind": kind, **EXACT}
        baseline = write_baseline(tmp_path, "sgd", curve(2), **machine)
        for name, needs in EPOCHS.items():
            write_trained(tmp_path / f"six/{len(jobs)}", name, curve(needs, epoch_s), baseline, **machine)
            jobs.append(SavedJob([f"algorithm={name}", f"hardware={kind}"], str(len(jobs))))
    save_sweep(tmp_path / "six", ["-m", f"algorithm={','.join(EPOCHS)}", "hardware=real,simulated"], jobs)
    show_briefly(*read_runs(["six"]), Terminal())
    text = capsys.readouterr().out
    assert (
        "conclusion: On numa2, hogwild, parameter_server and gossip are the fastest, "
        "and one seed cannot separate them. They are 1.8x to 1.9x as fast as one worker. "
        "all_reduce, federated, fsdp and pipeline take 1.4x to 3.0x as long as hogwild. "
        "The simulator gives the same order. The simulated speedups are off by 20% in the median."
    ) in " ".join(text.split())
    assert text.count("to decide") == 1 and "only_like=[0,1,2,7,8,9]" in text
    assert sum(math.ceil(len(line) / 120) or 1 for line in text.splitlines()) <= 25  # notes and files come on top
    assert re.search(r"^1 hogwild .* 1.05 s +1.90 = 2.00 x 0.95 +1.31 +\+25% +1.52 +-20%", text, re.M), text


def test_the_methods_are_compared_also_where_one_worker_beats_them_all(tmp_path):
    study = Study(tmp_path)
    for bandwidth, epoch_s in ((1e6, 12.0), (1e7, 4.0)):
        study.add("ddp", epoch_s, bandwidth=bandwidth)
        study.add("local", 2.0, bandwidth=bandwidth)
    assert study.conclude() == (
        "On sim_numa2, local is 2.00x to 6.00x as fast as ddp under both conditions.\n"
        "One worker is 2.00x as fast as the best method under both conditions."
    )


def test_no_run_is_called_the_fastest_for_a_lead_that_the_judge_does_not_confirm(tmp_path):
    study = Study(tmp_path)
    for bandwidth, epoch_s in ((1e9, 0.501), (1e10, 0.5)):
        for slowness, name in enumerate("abcdef", start=1):
            study.add(name, slowness * epoch_s, bandwidth=bandwidth)
    assert "a is 4.00x as fast as the best of the 3 other methods" in study.conclude()
    assert "fastest run" not in study.conclude()


def test_two_slower_methods_that_cross_get_a_sentence(tmp_path):
    study = Study(tmp_path)
    for bandwidth, gossip_s in ((1e6, 2.0), (1e7, 0.5)):
        for name, epoch_s in (("local", 0.25), ("ddp", 1.0), ("gossip", gossip_s)):
            study.add(name, epoch_s, bandwidth=bandwidth)
    assert "ddp is 2.00x as fast as gossip at bandwidth=1 MB/s, and gossip is 2.00x as fast at" in study.conclude()


def test_one_worker_has_not_beaten_a_setting_that_stopped_too_early(tmp_path):
    study = Study(tmp_path)
    study.add("local", 2.0, typed={"period": 1})
    study.add("local", 0.1, needs=40, typed={"period": 4})
    assert study.conclude().endswith("too early to be ranked.\nThe best setting loses to sequential training.")


def test_a_rival_is_not_named_under_a_condition_that_it_lacks(tmp_path):
    study = Study(tmp_path)
    for bandwidth, names in ((1e9, "abcd"), (1e10, "abce")):
        for slowness, name in enumerate(names, start=1):
            study.add(name, slowness * 0.5, bandwidth=bandwidth)
    assert "a is 3.00x as fast as the best of the other methods under both conditions" in study.conclude()
