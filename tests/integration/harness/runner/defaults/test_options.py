"""A preset's test file and target belong to its own training data."""

import gzip

import pytest
from composed import unchecked

ROWS = "+1 1:1\n-1 2:1\n" * 10
SAVED = ["a9a.txt", "a9a.txt.gz", "A9A.TXT", "a9a.libsvm", "a9a.train", "a9a_train.svm", "a9a (1).txt", "a9a.1"]
UNRELATED = ["a9a.t", "a9a.t.txt", "a9a.test", "a9a_mine.txt", "my_a9a.txt", "a9a.scaled", "a9a2.txt", "a9a/mine.txt"]


@pytest.mark.parametrize(
    ("typed", "test_path"),
    [
        ([], "a9a.t"),
        (["problem.path=a9a"], "a9a.t"),
        (["problem.path=./a9a"], "a9a.t"),
        (["problem.path=a9a.gz"], "a9a.t"),
        (["problem.path=mine.txt"], None),
        (["problem.path=mine.txt", "problem.test_path=a9a.t"], "a9a.t"),
    ],
)
def test_another_training_file_is_tested_on_the_presets_file_only_on_request(typed, test_path, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("a9a", "a9a.t", "mine.txt"):
        (tmp_path / name).write_text(ROWS)
    (tmp_path / "a9a.gz").write_bytes(gzip.compress((tmp_path / "a9a").read_bytes()))
    setup = unchecked("problem=a9a", "algorithm=sgd", "hardware=sim_numa2", *typed)
    assert setup.problem.test_path == test_path
    assert setup.problem.num_samples == (20 if test_path else 18)


@pytest.mark.parametrize("name", [*SAVED, *UNRELATED])
def test_the_presets_file_keeps_its_test_file_under_the_names_that_people_give_it(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text(ROWS)
    (tmp_path / "a9a.t").write_text(ROWS)
    setup = unchecked("problem=a9a", "algorithm=sgd", "hardware=sim_numa2", f"problem.path='{name}'")
    assert setup.problem.test_path == ("a9a.t" if name in SAVED else None)
    assert setup.problem.num_samples == (20 if name in SAVED else 18)
    assert setup.settings.target.loss == (0.33 if name in SAVED else None)


@pytest.mark.parametrize(("path", "test_path"), [("a9a.txt", "a9a.t.txt"), ("data/a9a.txt", "data/a9a.t")])
def test_the_test_file_may_be_saved_beside_the_training_file(path, test_path, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    for name in (path, test_path):
        (tmp_path / name).write_text(ROWS)
    setup = unchecked("problem=a9a", "algorithm=sgd", "hardware=sim_numa2", f"problem.path={path}")
    assert (tmp_path / setup.problem.test_path).samefile(test_path) and setup.problem.num_samples == 20


def test_a_saved_file_without_its_test_file_holds_rows_out(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a9a.txt").write_text(ROWS)
    assert (
        unchecked("problem=a9a", "algorithm=sgd", "hardware=sim_numa2", "problem.path=a9a.txt").problem.num_samples
        == 18
    )


@pytest.mark.parametrize(
    ("typed", "target"),
    [
        ("problem=logistic_regression problem.path=mine.txt", None),
        ("problem=logistic_regression problem.path=mine.txt target.metric=eval/loss", None),
        ("problem=logistic_regression problem.path=mine.txt target.loss=0.33", 0.33),
        ("problem=logistic_regression problem.path=mine.txt problem.target_loss=0.33", 0.33),
        ("problem=logistic_regression problem.path=mine.txt target.value=0.6", 0.6),
        ("problem=logistic_regression problem.synthetic_samples=500", 0.33),
        ("problem=logistic_regression problem.synthetic_label_noise=0.3", None),
        ("problem=least_squares problem.noise=1", None),
        ("problem=mnist1d problem.label_noise=0", None),
        ("problem=mnist1d problem.label_noise=0.5", 1.78),
        ("problem=transformer problem.path=mine.txt", None),
        ("problem=shakespeare problem.path=mine.txt", None),
        ("problem=shakespeare problem.path=null", None),
        ("problem=shakespeare problem.path=texts/tinyshakespeare.txt.gz", 2.1),
        ("problem=fashion_mnist problem.path=/usr/share/datasets/fashion-mnist", 0.4),
        ("problem=fashion_mnist problem.path=root", 0.4),
        ("problem=fashion_mnist problem.path=root/FashionMNIST/raw", 0.4),
        ("problem=fashion_mnist problem.path=root/MNIST", None),
    ],
)
def test_other_data_have_only_a_target_that_the_user_gave(typed, target, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.txt").write_text(ROWS)
    (tmp_path / "root/FashionMNIST/raw").mkdir(parents=True)
    setup = unchecked("algorithm=sgd", "algorithm.learning_rate=0.1", "hardware=sim_numa2", *typed.split())
    assert setup.settings.target.level == target
