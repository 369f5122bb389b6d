"""The texts in the columns of the ranking."""

import re

from trained_runs import curve, write_baseline, write_trained

import twinclock


def find_row(folder, name):
    return re.search(rf"^\d {name} .*", repr(twinclock.compare(folder)), re.M)[0]


def test_a_run_that_passed_its_target_and_fell_back_has_no_time(tmp_path):
    rows = curve(2)
    write_trained(tmp_path / "held", "held", rows)
    write_trained(tmp_path / "lost", "lost", rows[:22] + [row | {"train/loss": 0.9} for row in rows[22:]])
    row = find_row(tmp_path, "lost")
    assert "not held" in row and ">" not in row and "virtual" not in row


def test_a_mark_stands_apart_from_its_number_and_keeps_the_columns_aligned(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2), kind="real")
    write_trained(tmp_path / "calm", "calm", curve(4), baseline, kind="real")
    write_trained(tmp_path / "noisy", "noisy", curve(5), baseline, kind="real", speedup__baseline_disturbed_frac=0.9)
    noisy = find_row(tmp_path, "noisy")
    assert "disturbed 0.40 = 1.00 x 0.40" in noisy and noisy.index(" = ") == find_row(tmp_path, "calm").index(" = ")


def test_memory_has_a_column_only_if_every_row_has_a_value(tmp_path):
    write_trained(tmp_path / "sharded", "sharded", curve(2), mem__device_peak_bytes_max=5e6)
    assert find_row(tmp_path, "sharded").endswith(" 5 MB")
    write_trained(tmp_path / "local", "local", curve(3))
    assert " MB" not in find_row(tmp_path, "sharded")


def test_a_row_that_sent_nothing_says_so(tmp_path):
    write_trained(tmp_path / "shared", "shared", curve(2))
    assert " sent" not in repr(twinclock.compare(tmp_path))
    write_trained(tmp_path / "ddp", "ddp", curve(3), comm__bytes_total=4e6)
    assert " sent" in repr(twinclock.compare(tmp_path)) and find_row(tmp_path, "shared").endswith(" 0")
    assert "sent\n(MB)" in twinclock.compare(tmp_path).to_html()


def test_a_row_that_diverged_does_not_claim_to_have_sent_nothing(tmp_path):
    write_trained(tmp_path / "ddp", "ddp", curve(3), comm__bytes_total=4e6)
    write_trained(tmp_path / "wild", "wild", curve(2), run__status="diverged")
    row = find_row(tmp_path, "wild")
    assert "diverged" in row and not row.endswith(" 0")


def test_beside_a_row_that_missed_the_others_have_their_last_loss_too(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2))
    rows = curve(4)
    write_trained(tmp_path / "held", "held", rows, baseline)
    assert "the end" not in repr(twinclock.compare(tmp_path)) and "taken at" not in repr(twinclock.compare(tmp_path))
    write_trained(tmp_path / "slow", "slow", curve(40), baseline)
    held = find_row(tmp_path, "held")
    assert f" {rows[-1]['train/loss']:.3g} " in held and held.endswith(" target")
