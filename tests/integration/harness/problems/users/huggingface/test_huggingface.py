"""Tiny Hugging Face models from folders, judged by transformers' own loss. Nothing is downloaded."""

import json
import pickle
import sys
from compression import zstd

import numpy as np
import pytest
import torch
from composed import node, setup
from divided_streams import open_share, read_first_pass, read_with_resumes
from extras import needs
from omegaconf import OmegaConf

from harness.errors import UserError
from harness.runner.prediction.evaluation import complete_summary
from harness.runner.program.making import make_program
from harness.settings.build import build

CPU, META = torch.device("cpu"), torch.device("meta")
GPT2 = {"model_type": "gpt2", "n_layer": 1, "n_embd": 8, "n_head": 2, "n_positions": 16, "vocab_size": 300}
TEXT = "To be, or not to be,  that is\n\nthe quéstion. " * 8


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("TOKENIZERS_PARALLELISM", "false")
    monkeypatch.setattr("tqdm.tqdm.monitor_interval", 0)  # its thread would outlive the test
    (tmp_path / "config.json").write_text(json.dumps(GPT2))
    (tmp_path / "text.txt").write_text(TEXT)
    return tmp_path


def problem(**settings):
    usual = {"model": "config.json", "pretrained": False, "tokenizer": "bytes", "path": "text.txt", "context": 4}
    return build(OmegaConf.merge(OmegaConf.to_container(node("problem/huggingface")), usual | settings), "problem")


def tokens(made):
    inputs, targets = made.gather(torch.arange(made.num_samples))
    assert torch.equal(inputs.flatten()[1:], targets.flatten()[:-1])
    return [inputs[0, 0].item(), *targets.flatten().tolist()]


def test_pretrained_folder_has_the_tokens_and_the_loss_of_transformers(monkeypatch):
    from transformers import GPT2Tokenizer

    saved, tokenizer = problem().build_model(CPU, 3).eval(), GPT2Tokenizer().train_new_from_iterator([TEXT], 280)
    saved.save_pretrained("model")
    tokenizer.save_pretrained("model")
    monkeypatch.setattr("harness.data_files.text._BLOCK", 37)
    made = problem(model="model", pretrained=True, tokenizer=None, evaluated_samples=999, dtype="float64")
    ids = torch.tensor(tokenizer(TEXT).input_ids)
    assert tokens(made) == ids[: 4 * made.num_samples + 1].tolist() and made.notices() == []
    model = pickle.loads(pickle.dumps(made)).build_model(CPU, 0)
    assert model.training and model.dtype == torch.float64 and model.lm_head.weight is model.transformer.wte.weight
    found, held_out = made.evaluate(model.eval()), round(0.1 * len(ids))
    for key, part in (("train/loss", ids[:-held_out]), ("eval/loss", ids[-held_out:])):
        windows = part.unfold(0, 5, 4)
        assert found[key] == pytest.approx(saved(windows, labels=windows).loss.item(), rel=1e-6)  # theirs is float32
    assert made.loss(model, torch.arange(made.num_samples)).item() == pytest.approx(found["train/loss"], rel=1e-12)
    assert "lacks 12 weights" in problem(model="model", pretrained=True, config={"n_layer": 2}).notices()[0]
    before = made.data_version()
    problem().build_model(CPU, 4).save_pretrained("model")
    assert made.data_version() != before


def test_fresh_model_depends_on_the_seed_and_takes_no_memory_on_meta():
    first, again, other = (problem().build_model(CPU, seed).lm_head.weight for seed in (1, 1, 2))
    assert torch.equal(first, again) and not torch.equal(first, other)
    model = problem(config={"n_embd": 2**20}).build_model(META, 0)
    assert model.lm_head.weight.is_meta and model.lm_head.weight is model.transformer.wte.weight


@pytest.mark.parametrize(("header", "dtype"), [([], "<u2"), ([20240520, 1, 7], "<u2"), ([20240801, 7, 7], "<u4")])
def test_token_files_are_one_sequence(folder, header, dtype):
    head = np.array(header and header + [0] * 253, "<i4").tobytes()
    for i in range(3):
        (folder / f"train_{i}.bin").write_bytes(head + np.arange(270 + 7 * i, 277 + 7 * i, dtype=dtype).tobytes())
    assert tokens(problem(path="train_*.bin", test_path="train_0.bin", tokenizer=None)) == [*range(270, 291)]
    (folder / "train_0.bin").write_bytes(head + b"cut")
    with pytest.raises(UserError, match=r"train_0\.bin has .* bytes"):
        tokens(problem(path="train_*.bin"))


@pytest.mark.parametrize(
    ("vocabulary", "dtype", "name"),
    [
        (128_256, "<u4", "a.bin"),
        (256, "<i4", "a.bin"),
        (128_256, "<i8", "a.bin"),
        (128_256, "<u4", "raw.npy"),
        (4, "<u4", "a.bin"),
        (2, "<u2", "a.bin"),
        (20, "<u2", "a.bin"),
        (65_536, "<u2", "a.bin"),
        (128_256, ">i4", "saved.npy"),
        (256, "u1", "saved.npy"),
    ],
)
def test_the_element_size_of_a_token_file_is_detected(vocabulary, dtype, name):
    ids = np.random.default_rng(0).integers(vocabulary, size=101).astype(dtype)
    np.save(name, ids) if name == "saved.npy" else ids.tofile(name)
    made = problem(path=name, test_fraction=0, config={"vocab_size": 128_256})
    assert tokens(made) == ids.tolist()
    assert len(made.notices()) == (name != "saved.npy" and dtype != "<u2")


def test_a_setting_decides_the_size_of_tokens_and_bad_ids_are_refused():
    np.array([7, 0, 8, 0, 9, 0], "<u2").tofile("a.bin")
    assert tokens(problem(path="a.bin", test_fraction=0, token_bits=16)) == [7, 0, 8, 0, 9]
    with pytest.raises(UserError, match="has 12 bytes, and its tokens have 8 each"):
        tokens(problem(path="a.bin", token_bits=64))
    for ids, words in (([1, 2, -100, 4, 5], "token id -100"), ([0.5] * 5, "has float64")):
        np.save("a.npy", ids)
        with pytest.raises(UserError, match=words):
            tokens(problem(path="a.npy", test_fraction=0))


@pytest.mark.parametrize(("expects", "add_bos"), [(True, True), (False, True), (True, False)])
def test_a_text_starts_with_the_tokens_that_the_tokenizer_prepends(expects, add_bos):
    from transformers import GPT2Tokenizer

    trained = GPT2Tokenizer().train_new_from_iterator([TEXT], 280)
    trained.add_bos_token = expects
    trained.save_pretrained("tokenizer")
    ids = trained(TEXT, add_special_tokens=add_bos).input_ids
    assert (ids[0] == trained.bos_token_id) == (expects and add_bos)
    assert tokens(problem(tokenizer="tokenizer", add_bos=add_bos))[:9] == ids[:9]


@pytest.mark.slow
def test_max_samples_limits_what_is_tokenized(folder):
    for name in ("a.txt", "b.txt"):
        (folder / name).write_text(TEXT * 1000)
    made = problem(path="?.txt", max_samples=20_000)
    assert made.num_samples == 20_000 and made._corpus.test.num_samples >= made.evaluated_samples
    assert sum(each.stat().st_size for each in (folder / "cache").rglob("tokens/*")) < 4 * 90_000
    assert tokens(made) == [*(TEXT * 1000).encode()[:80_001]]


@pytest.mark.parametrize(
    ("line", "words"),
    [(b'{"text": "c",}', "is not JSON"), (b'{"text": 5}', "has no text"), (b"[1]", "is not a JSON o")],
)
@needs("datasets")
def test_a_bad_line_of_a_dataset_is_named(folder, monkeypatch, line, words):
    monkeypatch.setattr("datasets.config.HF_DATASETS_CACHE", folder / "datasets")
    monkeypatch.setattr("datasets.config.HF_HUB_OFFLINE", True)
    (folder / "rows.jsonl").write_bytes(b'{"text": "one two"}\n\n' + line + b'\n{"text": "four"}\n')
    with pytest.raises(UserError, match=f"rows.jsonl has line 3, which {words}"):
        tokens(problem(path=None, dataset="rows.jsonl", test_fraction=0))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # fsspec leaves a packed file open
@needs("datasets")
def test_a_dataset_may_be_packed_by_zstd(folder, monkeypatch):
    monkeypatch.setattr("datasets.config.HF_DATASETS_CACHE", folder / "datasets")
    monkeypatch.setattr("datasets.config.HF_HUB_OFFLINE", True)
    rows = b'{"text": "one two three four"}\n' * 20
    (folder / "rows.jsonl").write_bytes(rows)
    (folder / "rows.jsonl.zst").write_bytes(zstd.compress(rows))
    (folder / "bad.jsonl.zst").write_bytes(zstd.compress(rows + b"{,}\n"))
    plain = tokens(problem(path=None, dataset="rows.jsonl", test_fraction=0))
    assert tokens(problem(path=None, dataset="rows.jsonl.zst", test_fraction=0)) == plain
    with pytest.raises(UserError, match="zst has line 21, which is not JSON"):
        tokens(problem(path=None, dataset="bad.jsonl.zst", test_fraction=0))


def test_a_dataset_on_the_hub_has_a_revision_and_each_document_begins_with_bos(monkeypatch):
    datasets = pytest.importorskip("datasets")
    from transformers import GPT2Tokenizer

    tokenizer = GPT2Tokenizer(bos_token="<s>").train_new_from_iterator([TEXT], 280)
    tokenizer.add_bos_token = True
    tokenizer.save_pretrained("tokenizer")
    revisions = {"v2": datasets.Dataset.from_dict({"text": ["To be", "or not"]})}
    monkeypatch.setattr(datasets, "load_dataset", lambda *_, split, revision, streaming: revisions[revision])
    made = problem(path=None, dataset="a/b", dataset_revision="v2", tokenizer="tokenizer", test_fraction=0, context=1)
    assert tokenizer.decode(tokens(made)) == "<s>To be<|endoftext|><s>or not<|endoftext|>"


def test_token_file_is_neither_loaded_nor_sent_to_workers(folder):
    with (folder / "train.bin").open("wb") as file:
        file.truncate(2**34)  # sparse: it takes no disk space
    made = problem(path="train.bin", context=16)
    assert made.gather(torch.tensor([made.num_samples - 1], dtype=torch.int32))[0].tolist() == [[0] * 16]
    assert len(pickle.dumps(made)) < 10_000
    (folder / "train.bin").unlink()


def test_an_edited_text_is_tokenized_again(folder):
    before = problem().data_version()
    (folder / "text.txt").write_text(TEXT.upper())
    assert bytes(tokens(problem(max_samples=1))) == b"TO BE" and problem().data_version() != before


def test_a_models_custom_code_runs_only_if_allowed(folder, monkeypatch):
    monkeypatch.setattr("transformers.dynamic_module_utils.HF_MODULES_CACHE", str(folder / "modules"))
    monkeypatch.setattr("sys.path", [*sys.path])
    classes = {"AutoConfig": "own.Config", "AutoModelForCausalLM": "own.Model"}
    (folder / "config.json").write_text(json.dumps(GPT2 | {"model_type": "own", "auto_map": classes}))
    (folder / "own.py").write_text(
        "import transformers\nopen('ran', 'w').close()\n"
        "class Config(transformers.GPT2Config): model_type = 'own'\n"
        "class Model(transformers.GPT2LMHeadModel): config_class = Config\n"
    )
    with pytest.raises(UserError, match=r"set problem\.trust_remote_code=true"):
        problem(model=str(folder)).build_model(CPU, 0)
    assert not (folder / "ran").exists()
    assert type(problem(model=str(folder), trust_remote_code=True).build_model(CPU, 0)).__name__ == "Model"


@pytest.mark.parametrize(
    ("settings", "config", "words"),
    [
        ({"path": None}, {}, "problem.path must name a text file"),
        ({"pretrained": True}, {}, "without weights: .* problem.pretrained=false"),
        ({"tokenizer": None}, {}, "set problem.tokenizer"),
        ({"dataset_revision": "v2"}, {}, "problem.dataset_revision must be null"),
        ({"token_bits": 24}, {}, "problem.token_bits must be"),
        ({"context": 17}, {}, "problem.context must be <= 16"),
        ({"test_fraction": 0.001}, {}, "problem.context=4 is too long"),
        ({"config": {"layers": 2}}, {}, "problem.config.layers is not a setting"),
        ({}, {"vocab_size": 100}, "has only 100 tokens"),
        ({}, {"model_type": "bert"}, "sees the tokens that it should predict"),
    ],
)
def test_a_mistake_is_refused_in_one_sentence(folder, settings, config, words):
    (folder / "config.json").write_text(json.dumps(GPT2 | config))
    with pytest.raises(UserError, match=words):
        problem(**settings).notices()


def test_a_missing_package_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "peft", None)
    with pytest.raises(UserError, match="pip install peft"):
        problem(lora_rank=2).build_model(CPU, 0)


@pytest.mark.slow
@pytest.mark.parametrize("device", [CPU, META])
@needs("peft")
def test_lora_trains_only_adapters(device):
    model = problem(lora_rank=2, dtype="float64").build_model(device, 0)
    trained = [(each.shape, each.dtype, each.device) for each in model.parameters() if each.requires_grad]
    assert trained == [(shape, torch.float64, device) for shape in ((2, 8), (24, 2))]
    with pytest.raises(UserError, match="list some of c_attn, c_fc"):
        problem(lora_rank=2, lora_modules=["q_proj"]).build_model(device, 0)


@pytest.mark.parametrize("name", ["saved", "rows.jsonl"])
def test_documents_of_a_dataset_are_joined(folder, monkeypatch, name):
    datasets = pytest.importorskip("datasets")

    monkeypatch.setattr("datasets.config.HF_DATASETS_CACHE", folder / "datasets")
    monkeypatch.setattr("datasets.config.HF_HUB_OFFLINE", True)
    rows = datasets.Dataset.from_dict({"body": ["one", "", None, "four"]})
    datasets.DatasetDict(train=rows).save_to_disk("saved")
    rows.to_json("rows.jsonl")
    assert bytes(tokens(problem(path=None, dataset=name, text_column="body", test_fraction=0))) == b"one\nfour\n"
    with pytest.raises(UserError, match=r"problem\.text_column .*\(body\)"):
        tokens(problem(path=None, dataset=name))


@pytest.fixture
def documents(folder, monkeypatch):
    """Write the same documents in three formats."""
    datasets = pytest.importorskip("datasets")

    monkeypatch.setattr("datasets.config.HF_DATASETS_CACHE", folder / "datasets")
    monkeypatch.setattr("datasets.config.HF_HUB_OFFLINE", True)
    rows = datasets.Dataset.from_dict({"text": [None, "", *TEXT.split(",")]})
    rows.save_to_disk("saved")
    rows.to_json("rows.jsonl")
    rows.to_parquet("rows.parquet")
    return rows


@pytest.mark.parametrize("name", ["saved", "rows.jsonl", "rows.parquet"])
def test_a_streamed_dataset_has_the_same_samples_and_wraps_around(documents, name):
    whole = problem(path=None, dataset=name, test_fraction=0)
    streamed = problem(path=None, dataset=name, test_fraction=0, streaming=True)
    positions = torch.arange(2 * whole.num_samples)
    assert streamed.notices() == [] and streamed.training_stream.length is None
    found = pickle.loads(pickle.dumps(streamed)).gather(positions)
    torch.testing.assert_close(found, whole.gather(positions % whole.num_samples))


@pytest.mark.parametrize(("name", "loaders"), [("part*.jsonl", 2), ("saved", 0)])
def test_shares_tokenize_their_own_documents_without_the_held_out_ones_and_resume(documents, name, loaders):
    rows = type(documents).from_dict({"text": [letter * 13 for letter in "abcdefghijkl"]})
    rows.save_to_disk("saved")
    for index in range(4):
        rows.shard(4, index).to_json(f"part{index}.jsonl")
    stream = problem(path=None, dataset=name, streaming=True, evaluated_samples=4).training_stream
    passes = [read_first_pass(open_share(stream, index, loaders=loaders)) for index in range(2)]
    letters = [chr(token) for windows in passes for token in np.unique(windows)]
    assert "".join(sorted(letters)).strip() == "cdefghijkl"
    expected = open_share(stream, 1, loaders=loaders).read(range(50))
    np.testing.assert_equal(read_with_resumes(stream, [3, 6, 7, 12, len(passes[1]), 50], loaders=loaders), expected)


def test_a_streamed_test_split_is_sampled_and_read_as_a_stored_one_is(documents):
    usual = {"path": None, "dataset": "rows.jsonl", "test_split": "train", "evaluated_samples": 3, "dtype": "float64"}
    stored, streamed = problem(**usual), problem(**usual, streaming=True)
    model = stored.build_model(CPU, 0).eval()
    assert streamed._has_partial_curves and streamed.evaluate(model)["eval/loss"] == stored.evaluate(model)["eval/loss"]
    whole = stored.loss(model, torch.arange(stored.num_samples)).item()
    for made in (stored, streamed):
        assert made._copy_for_summary().evaluate(model)["eval/loss"] == pytest.approx(whole, rel=1e-12)


def test_the_training_loss_of_a_stream_has_samples_from_all_of_it(documents):
    usual = {"path": None, "dataset": "rows.jsonl", "test_fraction": 0, "evaluated_samples": 3, "dtype": "float64"}
    whole = problem(**usual)
    streamed = problem(**usual, streaming=True)
    sample = streamed.training_stream.training_sample
    assert sample.num_read == whole.num_samples and sample.positions != [0, 1, 2]
    model = whole.build_model(CPU, 0).eval()
    expected = whole.loss(model, torch.tensor(sample.positions)).item()
    assert streamed.evaluate(model)["train/loss"] == pytest.approx(expected, rel=1e-12)


def test_a_stream_holds_out_its_first_samples(documents):
    usual = {"path": None, "dataset": "rows.jsonl", "evaluated_samples": 3, "dtype": "float64"}
    whole, streamed = problem(**usual, test_fraction=0), problem(**usual, streaming=True, max_samples=2)
    assert streamed.num_samples == 2
    torch.testing.assert_close(streamed.gather(torch.arange(4)), whole.gather(torch.tensor([3, 4, 3, 4])))
    found = streamed.evaluate(model := whole.build_model(CPU, 0).eval())
    for key, samples in (("eval/loss", [0, 1, 2]), ("train/loss", [3, 4])):
        assert found[key] == pytest.approx(whole.loss(model, torch.tensor(samples)).item(), rel=1e-12)
    documents.select(range(12)).to_json("rows.jsonl")
    assert problem(**usual, streaming=True, max_samples=2).data_version() != streamed.data_version()


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"text_column": "body"}, r"problem.text_column .*\(text\)"),
        ({"split": "train[:5]"}, "a stream cannot slice"),
        ({"evaluated_samples": 999}, "no sample of problem.context=4 tokens beyond the 999"),
        ({"dataset": "bad.jsonl"}, "bad.jsonl has line 2, which is not JSON"),
        ({"dataset": None, "path": "text.txt"}, "problem.streaming must be false"),
    ],
)
def test_a_mistake_in_a_stream_is_named(documents, folder, settings, words):
    (folder / "bad.jsonl").write_text('{"text": "one two"}\n{"text": "three",}\n')
    with pytest.raises(UserError, match=words):
        problem(**{"path": None, "dataset": "rows.jsonl", "streaming": True} | settings).notices()


def predict(*overrides):
    """Return the summary of a prediction of the tiny model."""
    chosen = ["problem=huggingface", "problem.model=config.json", "problem.tokenizer=bytes", "problem.context=4"]
    chosen += ["problem.fake=true", "algorithm=ddp", "hardware=sim_pcie_t4", "hardware.num_workers=2"]
    run = setup(*chosen, *overrides)
    execution = run.machine.execute(make_program(run), lambda samples: None)
    rates = {"perf/samples_per_s": 1.0, "perf/time_per_epoch_s": float(run.problem.num_samples)}
    return complete_summary(run, execution, execution.metrics | rates)


@pytest.mark.parametrize("settings", [{}, {"max_samples": 5}, {"test_fraction": 0.5}])
def test_a_prediction_counts_the_samples_of_the_named_text(settings):
    predicted = problem(fake=True, **settings)
    assert predicted.knows_epoch
    assert predicted.num_samples == problem(**settings).num_samples


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"path": "on_the_cluster.txt"}, "on_the_cluster.txt"),
        ({"path": None, "dataset": "someone/large"}, "does not download"),
        ({"path": None, "dataset": "someone/large", "streaming": True}, "problem.epoch_samples"),
    ],
)
def test_a_prediction_says_why_it_cannot_count_its_data(settings, reason):
    predicted = problem(fake=True, **settings)
    assert not predicted.knows_epoch
    assert any("epoch is not predicted" in note and reason in note for note in predicted.notices())


@pytest.mark.slow
def test_a_prediction_has_the_time_of_an_epoch_only_for_counted_data():
    summary = predict("problem.path=text.txt")
    assert summary["perf/time_per_epoch_s"] * summary["perf/samples_per_s"] == pytest.approx(problem().num_samples)
    summary = predict("problem.path=on_the_cluster.txt")
    assert "predicted/step_s" in summary
    assert "perf/time_per_epoch_s" not in summary
