"""Images are found in the folders that torchvision fills."""

import struct

import pytest
from composed import unchecked

from harness.data_files.datasets import find_folder
from harness.data_files.image_files import files_in
from harness.errors import UserError


def write_images(folder, count=2):
    folder.mkdir(parents=True)
    for part in ("train", "t10k"):
        (folder / f"{part}-images-idx3-ubyte").write_bytes(struct.pack(">4I", 2051, count, 8, 8) + bytes(64 * count))
        (folder / f"{part}-labels-idx1-ubyte").write_bytes(struct.pack(">2I", 2049, count) + bytes(range(count)))


def test_the_only_data_set_of_a_root_is_taken_unless_another_is_wanted(tmp_path):
    write_images(tmp_path / "KMNIST/raw")
    for folder in (tmp_path, tmp_path / "KMNIST"):
        assert files_in(folder)[0].parent == tmp_path / "KMNIST/raw"
    with pytest.raises(UserError, match=r"no complete MNIST: set problem\.path.*KMNIST/raw"):
        files_in(tmp_path, "MNIST")


def test_a_problem_takes_its_own_data_set_of_several(tmp_path):
    write_images(tmp_path / "MNIST/raw", 2)
    write_images(tmp_path / "FashionMNIST/raw", 3)
    for name, count in (("mnist", 2), ("fashion_mnist", 3)):
        assert unchecked(f"problem={name}", f"problem.path={tmp_path}", "algorithm=sgd").problem.num_samples == count
    with pytest.raises(UserError, match=r"several data sets.*FashionMNIST/raw or .*/MNIST/raw"):
        files_in(tmp_path)


def test_a_folder_of_twinclock_data_may_be_a_root(tmp_path, monkeypatch):
    write_images(tmp_path / "MNIST/raw")
    monkeypatch.setenv("TWINCLOCK_DATA", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    assert files_in(find_folder("mnist"))[0].parent.samefile(tmp_path / "MNIST/raw")


def test_torchvisions_pickles_of_cifar_are_named_as_such(tmp_path):
    (tmp_path / "cifar-10-batches-py").mkdir()
    with pytest.raises(UserError, match="Python version of CIFAR-10"):
        files_in(tmp_path)
