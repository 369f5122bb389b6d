import bz2
import gzip
import http.server
import io
import tarfile
import threading
import unicodedata
import zipfile
from functools import partial
from hashlib import md5, sha256

import numpy as np
import pytest
from composed import node
from omegaconf import OmegaConf
from patience import PATIENCE_S

from harness.data_files.datasets import find, find_folder
from harness.data_files.libsvm import read
from harness.data_files.published import SOURCES, PublishedFile
from harness.errors import UserError
from harness.settings.build import build

TEXT = b"+1 1:0.5 3:2\n-1 2:1\n+1 4:0.25\n"


@pytest.fixture(autouse=True)
def places(tmp_path, monkeypatch):
    """A computer of its own: current folder, two data folders and a cache, all empty."""
    for name in ("here", "one", "two", "cache"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "here")
    monkeypatch.setenv("TWINCLOCK_DATA", f"{tmp_path / 'one'}:{tmp_path / 'two'}")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    for variable in ("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.delenv(variable, raising=False)
    return tmp_path


class Handler(http.server.SimpleHTTPRequestHandler):
    """Serves a folder; /short.txt breaks off."""

    def log_message(self, format, *arguments):
        pass

    def do_GET(self):
        if self.path != "/short.txt":
            return super().do_GET()
        self.send_response(200)
        self.send_header("Content-Length", str(len(TEXT) + 100))
        self.end_headers()
        self.wfile.write(TEXT)


@pytest.fixture
def server(places):
    (places / "served").mkdir()
    handler = partial(Handler, directory=str(places / "served"))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield places / "served", f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join(PATIENCE_S)


@pytest.mark.parametrize("spelling", ["toy.txt", "toy.txt.gz", "toy.txt.zip"])
@pytest.mark.parametrize("stored", ["toy.txt", "toy.txt.gz", "toy.txt.zip"])
def test_names_match_with_and_without_compression(places, spelling, stored):
    (places / "two" / stored).write_bytes(b"")
    assert find(spelling, download=False) == places / "two" / stored


def test_folders_are_searched_in_order(places):
    order = ["here", "one", "two", "cache/twinclock"]
    (places / "cache/twinclock").mkdir()
    for folder in order:
        (places / folder / "toy").write_bytes(b"")
    for folder in order:
        found = find("toy", download=False)
        assert found == places / folder / "toy"
        found.unlink()


def test_absolute_path_is_taken_as_it_is(places):
    (places / "elsewhere").write_bytes(b"")
    (places / "elsewhere.gz").write_bytes(b"")
    assert find(str(places / "elsewhere.gz"), download=False) == places / "elsewhere.gz"


@pytest.mark.parametrize("forms", [("NFC", "NFD"), ("NFD", "NFC")])
def test_names_match_in_either_unicode_normal_form(places, forms):
    stored, typed = (unicodedata.normalize(form, "données.txt") for form in forms)
    (places / "here" / stored).write_bytes(b"")
    assert find(typed, download=False) == places / "here" / stored


def test_an_archive_in_place_of_a_folder_is_refused(places):
    (places / "here" / "cifar.tar.gz").write_bytes(b"")
    with pytest.raises(UserError, match=r"^problem.path='cifar.tar.gz'"):
        find_folder("cifar.tar.gz")


def test_tilde_expands_to_the_home_folder(places, monkeypatch):
    monkeypatch.setenv("HOME", str(places / "one"))
    (places / "one" / "toy").write_bytes(b"")
    assert find("~/toy", download=False) == places / "one" / "toy"


def test_missing_file_names_every_place_and_the_fix(places):
    with pytest.raises(UserError) as error:
        find("toy.txt", download=True, field="problem.test_path")
    tried = ", ".join(f"{places}/{folder}/toy.txt" for folder in ("here", "one", "two", "cache/twinclock"))
    assert all(part in str(error.value) for part in ("problem.test_path='toy.txt'", tried, ".gz", "TWINCLOCK_DATA"))


@pytest.mark.parametrize(
    ("name", "file"),
    [
        ("a9a", "a9a"),
        ("w8a.t", "w8a.t"),
        ("rcv1_train.binary", "rcv1_train.binary.bz2"),
        ("real-sim.bz2", "real-sim.bz2"),
    ],
)
def test_a_well_known_dataset_is_not_downloaded_unasked(name, file):
    page = "https://www.csie.ntu.edu.tw/~cjlin/libsvmtools/datasets/binary/"
    with pytest.raises(UserError) as error:
        find(name, download=False)
    assert str(error.value).endswith(f"or set problem.download=true to fetch {page}{file}")


def test_a_well_known_dataset_is_downloaded_once(server, places, monkeypatch):
    folder, address = server
    (folder / "rcv1_train.binary.bz2").write_bytes(bz2.compress(TEXT))
    monkeypatch.setitem(SOURCES, "rcv1_train.binary.bz2", PublishedFile(f"{address}/rcv1_train.binary.bz2"))
    fetched = find("rcv1_train.binary", download=True)
    assert fetched == places / "cache/twinclock/rcv1_train.binary.bz2"
    (folder / "rcv1_train.binary.bz2").unlink()
    assert find("rcv1_train.binary", download=False) == fetched
    assert len(read([fetched])[0][0]) == 3


def test_urls_with_the_same_file_name_are_cached_separately(server):
    folder, address = server
    for name in ("a", "b"):
        (folder / name).mkdir()
        (folder / name / "toy.gz").write_bytes(gzip.compress(TEXT if name == "a" else b"+1 1:1\n-1 1:2\n"))
    found = [find(f"{address}/{name}/toy.gz", download=True) for name in ("a", "b")]
    assert [len(read([path])[0][0]) for path in found] == [3, 2]


def test_a_url_is_not_downloaded_unasked(server):
    folder, address = server
    (folder / "toy").write_bytes(TEXT)
    with pytest.raises(UserError, match=f"set problem.download=true to fetch {address}/toy$"):
        find(f"{address}/toy", download=False)


@pytest.mark.parametrize(
    ("name", "reason"),
    [("absent.txt", "404"), ("short.txt", f"broke after {len(TEXT)} of {len(TEXT) + 100} bytes")],
)
def test_a_failed_download_is_reported_in_one_sentence_and_leaves_no_file(server, places, name, reason):
    with pytest.raises(UserError) as error:
        find(f"{server[1]}/{name}", download=True)
    message = str(error.value)
    assert reason in message and f"check the network, or put the file at {places}/cache/twinclock/" in message
    assert list((places / "cache/twinclock").iterdir()) == []


def test_a_refused_connection_tells_the_user_to_check_the_network(places):
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as closed:
        port = closed.server_port
    with pytest.raises(UserError, match=r"could not be fetched .*refused.*: check the network"):
        find(f"http://127.0.0.1:{port}/toy", download=True)


def test_a_download_that_was_cut_off_later_is_fetched_again_if_that_is_allowed(server):
    folder, address = server
    (folder / "toy").write_bytes(TEXT)
    find(f"{address}/toy", download=True).write_bytes(TEXT.splitlines(keepends=True)[0])
    with pytest.raises(UserError, match=r"is cut off .* problem.download=true"):
        find(f"{address}/toy", download=False)
    assert find(f"{address}/toy", download=True).read_bytes() == TEXT


def publish(server, monkeypatch, prefix, files):
    """Serve files in place of the published ones under a prefix, with their own checksums."""
    folder, address = server
    for name, source in [*SOURCES.items()]:
        if name.startswith(prefix):
            served = source.address.rpartition("/")[2]
            (folder / served).write_bytes(files[served])
            monkeypatch.setitem(
                SOURCES, name, PublishedFile(f"{address}/{served}", md5(files[served]).hexdigest(), source.is_archive)
            )


def make_idx(*shape):
    return gzip.compress(bytes([0, 0, 8, len(shape)]) + np.array(shape, ">u4").tobytes() + bytes(np.prod(shape)))


def make_cifar():
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name in (each for each in SOURCES if each.startswith("cifar")):
            entry = tarfile.TarInfo(name)
            entry.size = 3073
            archive.addfile(entry, io.BytesIO(bytes(3073)))
    return packed.getvalue()


def make_movielens():
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr("ml-1m/README", "")
        archive.writestr("ml-1m/ratings.dat", "".join(f"{user}::{user % 2}::4::0\n" for user in range(10)))
    return packed.getvalue()


MNIST = {f"{part}-images-idx3-ubyte.gz": make_idx(3, 8, 8) for part in ("train", "t10k")}
MNIST |= {f"{part}-labels-idx1-ubyte.gz": make_idx(3) for part in ("train", "t10k")}
NAMED = {  # the prefix of a problem's files, what is served in their place, and the training samples in that
    "mnist": ("mnist/", MNIST, 3),
    "fashion_mnist": ("fashion-mnist/", MNIST, 3),
    "cifar10": ("cifar", {"cifar-10-binary.tar.gz": make_cifar()}, 5),
    "movielens": ("ml-1m/", {"ml-1m.zip": make_movielens()}, 9),
    "rcv1": ("rcv1_train", {"rcv1_train.binary.bz2": bz2.compress(b"+1 1:1\n-1 2:1\n" * 5)}, 9),
    "a9a": ("a9a", dict.fromkeys(("a9a", "a9a.t"), b"+1 1:1\n-1 2:1\n"), 2),
    "shakespeare": ("tinyshakespeare", {"input.txt": b"ROMEO:\nAy.\n\n" * 100}, 16),
}


@pytest.mark.parametrize("name", NAMED)
def test_a_problem_downloads_its_data_only_when_asked(name, server, monkeypatch, capsys):
    prefix, files, num_samples = NAMED[name]
    publish(server, monkeypatch, prefix, files)
    monkeypatch.setattr("harness.data_files.datasets._DEBIAN", server[0] / "none")
    settings = node(f"problem/{name}")

    def count_samples(download):
        return build(
            OmegaConf.create({"problem": {**OmegaConf.to_container(settings), "download": download}}).problem, "problem"
        ).num_samples

    with pytest.raises(UserError, match=r"problem\.download=true"):
        count_samples(False)
    assert count_samples(True) == num_samples
    assert capsys.readouterr().err.count("downloading ") == len(files)
    assert count_samples(False) == num_samples


def test_tinyshakespeare_is_checked_by_its_sha256(server, places, monkeypatch):
    folder, address = server
    (folder / "input.txt").write_bytes(TEXT)
    source = SOURCES["tinyshakespeare.txt"]._replace(address=f"{address}/input.txt")
    monkeypatch.setitem(SOURCES, "tinyshakespeare.txt", source)
    with pytest.raises(UserError, match=f"{sha256(TEXT).hexdigest()}, and the published one is 86c4e6aa"):
        find("tinyshakespeare.txt", download=True)


def test_a_download_with_another_checksum_is_refused_and_not_kept(server, places, monkeypatch):
    publish(server, monkeypatch, "mnist/", MNIST)
    damaged = server[0] / "t10k-images-idx3-ubyte.gz"
    damaged.write_bytes(b"something else")
    with pytest.raises(UserError, match="and the published one is"):
        find_folder("mnist", download=True)
    assert not [*(places / "cache/twinclock/mnist").glob("*t10k*")]
    damaged.write_bytes(MNIST[damaged.name])
    assert {*MNIST} <= {each.name for each in find_folder("mnist", download=True).iterdir()}
