"""However a model is brought, `Result.model`, `weights.load` and `from_pretrained` give the loss of its run."""

import json
import sys
from dataclasses import asdict

import pytest
import torch
from composed import config, setup
from extras import needs
from lasting import outcome_of, weights_of
from omegaconf import OmegaConf
from safetensors.torch import load_file, save_file
from torch import nn
from torch.nn.utils import parametrizations
from torch.utils.data import TensorDataset

from harness.api.objects import as_settings
from harness.api.trained import trained_model
from harness.errors import UserError
from harness.state.weights import FILE, load_weights_, save_weights

CPU = torch.device("cpu")
RUN = ["algorithm=all_reduce", "hardware=sim_ethernet", "hardware.num_workers=2", "algorithm.learning_rate=0.3"]
RUN += ["algorithm.batch_size=4", "budget.epochs=2", "budget.observations=1"]
TEXT = "To be, or not to be, that is the question. " * 2
SIZES = {"vocab_size": 300, "hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
SIZES |= {"initializer_range": 0.3}
KINDS = {
    "llama": {"tie_word_embeddings": True},
    "gpt_neox": {},
    "mixtral": {"num_key_value_heads": 2, "num_local_experts": 2},
    "bert": {"num_labels": 3},
}
slow = pytest.mark.slow


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("TOKENIZERS_PARALLELISM", "false")
    monkeypatch.setenv("HF_DEACTIVATE_ASYNC_LOAD", "1")  # its threads, and that of tqdm, would outlive the test
    monkeypatch.setattr("tqdm.tqdm.monitor_interval", 0)
    monkeypatch.setitem(sys.modules, "mine", sys.modules[__name__])
    (tmp_path / "text.txt").write_text(TEXT)
    torch.manual_seed(0)
    return tmp_path


class Trained:
    """A finished run, whose `Result.model` and `weights.load` have been checked."""

    def __init__(self, folder, *settings, rel=0.0):
        self.settings, self.folder = [*RUN, *settings], folder / "run"
        self.problem = (run := setup(*self.settings)).problem
        weights_of(outcome := outcome_of(run, self.folder), self.folder)
        self.loss = outcome.rows[-1]["train/loss"]
        assert abs(self.loss - outcome.rows[0]["train/loss"]) > 1e-3
        problem = OmegaConf.to_container(config(*self.settings).problem, resolve=True)
        self.model = trained_model(self.folder, asdict(run.settings) | {"problem": problem})
        self.check(self.model, rel)
        self.check(self.loaded(), rel)

    def loaded(self, *changes):
        return setup(*self.settings, f"weights.load={self.folder}", *changes).problem.build_model(CPU, 1)

    def check(self, model, rel=1e-6):
        """The default tolerance is for float32, where merging an adapter rounds."""
        with torch.no_grad():
            assert self.problem.evaluate(model.eval())["train/loss"] == pytest.approx(self.loss, rel=rel, abs=0)


def fresh(kind, head="CausalLM"):
    import transformers

    settings = transformers.AutoConfig.for_model(kind, **SIZES, **KINDS[kind])
    return getattr(transformers, f"AutoModelFor{head}").from_config(settings)


def language(*more, model="base"):
    text = ["problem.path=text.txt", "problem.context=4", "problem.test_fraction=0", "problem.max_samples=8"]
    return ["problem=huggingface", f"problem.model={model}", "problem.tokenizer=bytes", *text, *more]


def objects(folder, model, inputs=None):
    inputs = torch.randint(300, (8, 4)) if inputs is None else inputs
    return as_settings({"model": model, "dataset": TensorDataset(inputs, torch.arange(8) % 3)}, folder / "objects")


@pytest.mark.parametrize("kind", ["gpt_neox", pytest.param("mixtral", marks=slow)])
def test_weights_that_transformers_renames_load_again(folder, kind):
    from transformers import AutoModelForCausalLM, AutoTokenizer, GPT2Tokenizer

    fresh(kind).save_pretrained("base", max_shard_size=4000)
    (tokenizer := GPT2Tokenizer().train_new_from_iterator([TEXT], 260)).save_pretrained("base")
    run = Trained(folder, *language("problem.tokenizer=null"))
    run.check(saved := AutoModelForCausalLM.from_pretrained(run.folder))
    assert saved.config.use_cache and saved.generation_config.use_cache and run.model.config.use_cache
    assert AutoTokenizer.from_pretrained(run.folder)(TEXT) == tokenizer(TEXT)
    saved.save_pretrained("shards", max_shard_size=4000)
    run.check(run.loaded("weights.load=shards"))
    with pytest.raises(UserError, match=r"of shape \(300, 8\), and the model needs \(301, 8\)"):
        run.loaded("problem.pretrained=false", "+problem.config.vocab_size=301")


@pytest.mark.slow(except_for=["llama-problem.lora_modules=[q_proj,lm_head]"])
@pytest.mark.filterwarnings("ignore::UserWarning:peft")
@pytest.mark.parametrize(
    ("kind", "more"),
    [
        ("llama", "problem.lora_modules=[q_proj,lm_head]"),
        ("llama", "problem.pretrained=true"),
        pytest.param("llama", "problem.lora_modules=[embed_tokens] problem.pretrained=false", marks=slow),
        pytest.param("llama", "problem.dtype=bfloat16 algorithm=fsdp algorithm.learning_rate=1", marks=slow),
        pytest.param("gpt_neox", "problem.lora_modules=[query_key_value,lm_head]", marks=slow),
        pytest.param("mixtral", "problem.lora_modules=[q_proj,w1,w2,w3] algorithm.learning_rate=0.01", marks=slow),
    ],
)
@needs("peft")
def test_adapters_are_saved_in_pefts_format(folder, kind, more):
    from peft import AutoPeftModelForCausalLM, PeftModel
    from transformers import AutoModelForCausalLM

    fresh(kind).save_pretrained("base")
    run, rel = Trained(folder, *language("problem.lora_rank=2", *more.split())), 1e-2 if "bfloat16" in more else 1e-6
    run.check(AutoModelForCausalLM.from_pretrained(run.folder))
    assert AutoModelForCausalLM.from_pretrained(run.folder).generation_config.use_cache
    is_merged = kind != "llama" or more == "problem.pretrained=true"
    adapter = run.folder / "adapter" if is_merged else run.folder
    assert (run.folder / "adapter_config.json").exists() != is_merged
    assert [*run.folder.rglob("model.safetensors")] == [run.folder / "model.safetensors"] * is_merged
    run.check(AutoPeftModelForCausalLM.from_pretrained(adapter), rel)
    if "pretrained=false" not in more:
        assert json.loads((adapter / "adapter_config.json").read_text())["base_model_name_or_path"].endswith("base")
        run.check(PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained("base"), adapter), rel)
    as_model = setup(*RUN, *language(model=run.folder)).problem
    run.check(merged := as_model.build_model(CPU, 0), rel)
    assert len([*merged.parameters()]) == len([*as_model.build_model(torch.device("meta"), 0).parameters()])
    for other in ("problem.lora_rank=0", "problem.lora_alpha=3"):
        if kind == "llama" and "modules" in more:
            with pytest.raises(UserError, match=r"which the model ties: use problem\.model=FOLDER"):
                run.loaded(other)
        else:
            run.check(run.loaded(other), rel)


def with_lora(model, **options):
    from peft import LoraConfig, get_peft_model

    return get_peft_model(model, LoraConfig(r=2, init_lora_weights=options.pop("init", False), **options))


@pytest.mark.filterwarnings("ignore::UserWarning:peft")
@pytest.mark.parametrize(("lora_rank", "use_dora"), [(0, False), pytest.param(2, True, marks=slow)])
@needs("peft")
def test_a_folder_of_adapters_is_trained_further(folder, lora_rank, use_dora):
    from transformers import AutoModelForCausalLM

    fresh("llama").save_pretrained("base")
    base = AutoModelForCausalLM.from_pretrained("base")
    adapted = with_lora(base, target_modules=["q_proj", "lm_head"], use_dora=use_dora).eval()
    for parameter in (each for each in adapted.parameters() if each.requires_grad):
        parameter.data *= 1.5
    adapted.save_pretrained("adapters")
    run = Trained(folder, *language(f"problem.lora_rank={lora_rank}", model="adapters"))
    run.check(AutoModelForCausalLM.from_pretrained(run.folder))
    with torch.no_grad():
        start = run.problem.evaluate(run.problem.build_model(CPU, 0).eval())
        assert start == pytest.approx(run.problem.evaluate(adapted), rel=1e-6)


def classifier(form):
    """A model of transformers, as a user's function may return it."""
    import transformers

    if form == "t5":
        sizes = {"vocab_size": 300, "d_model": 8, "d_kv": 4, "d_ff": 8, "num_layers": 1, "num_heads": 2}
        return transformers.T5ForSequenceClassification(
            transformers.T5Config(**sizes, num_labels=3, decoder_start_token_id=0)
        )
    model = transformers.AutoModelForSequenceClassification.from_pretrained("base")
    layer = model.bert.encoder.layer[0]
    if "parts" in form:
        layer.output = torch.compile(layer.output)
    if "parametrized" in form:
        parametrizations.weight_norm(model.classifier)
    if "tied" in form:
        layer.intermediate.dense.weight = layer.attention.self.key.weight
    if "lora" in form:
        model = with_lora(
            model, task_type="SEQ_CLS", use_dora="dora" in form, init="pissa" if "pissa" in form else False
        )
    if "norms" in form:
        layer.output.LayerNorm.requires_grad_()
    if "loaded" in form:
        model.save_pretrained("adapters")
        model = transformers.AutoModelForSequenceClassification.from_pretrained("adapters").requires_grad_()
    if "added" in form:
        from peft import IA3Config

        model.add_adapter(IA3Config(modules_to_save=["classifier"]), "other")
    return torch.compile(model) if "compiled" in form else model


def ending_in_1():
    inputs = torch.randint(2, 300, (8, 4), generator=torch.Generator().manual_seed(0))
    return TensorDataset(inputs.index_fill(1, torch.tensor(3), 1), torch.arange(8) % 3)


def as_target(form):
    model = f"++problem.model={{_target_:mine.classifier,form:{form}}}"
    return [
        "problem=custom",
        "problem.loss=torch.nn.CrossEntropyLoss",
        model,
        "++problem.dataset={_target_:mine.ending_in_1}",
    ]


FORMS = ["t5", "lora_dora", "lora_pissa", "lora_norms", "lora_loaded", "added", "compiled_parts_lora", "tied"]
FORMS += ["compiled_parts_parametrized"]


@pytest.mark.filterwarnings("ignore::UserWarning:peft")
@pytest.mark.parametrize("form", ["lora", *(pytest.param(each, marks=slow) for each in FORMS)])
@needs("peft")
def test_a_users_model_of_transformers_loads_with_from_pretrained(folder, form):
    from peft import AutoPeftModelForSequenceClassification
    from transformers import AutoModelForSequenceClassification, AutoTokenizer, BertTokenizer

    fresh("bert", "SequenceClassification").save_pretrained("base")
    BertTokenizer().train_new_from_iterator([TEXT], 50).save_pretrained("base")
    with torch.compiler.set_stance("force_eager"):
        run = Trained(folder, *as_target(form))
    run.check(AutoModelForSequenceClassification.from_pretrained(run.folder))
    if "lora" in form:
        run.check(AutoPeftModelForSequenceClassification.from_pretrained(run.folder))
    assert form == "t5" or AutoTokenizer.from_pretrained(run.folder)(TEXT) == AutoTokenizer.from_pretrained("base")(
        TEXT
    )


@slow
@pytest.mark.filterwarnings("ignore::UserWarning:peft")
@needs("peft")
def test_peft_loads_saved_prompt_tuning_weights(folder):
    from peft import AutoPeftModelForSequenceClassification, PromptEncoderConfig, get_peft_model
    from transformers import AutoModelForSequenceClassification

    fresh("bert", "SequenceClassification").save_pretrained("base")
    prompts = PromptEncoderConfig(task_type="SEQ_CLS", num_virtual_tokens=2, encoder_hidden_size=4)
    model = get_peft_model(AutoModelForSequenceClassification.from_pretrained("base"), prompts)
    run = Trained(folder, *objects(folder, model))
    run.check(AutoPeftModelForSequenceClassification.from_pretrained(run.folder))


@needs("peft")
def test_files_of_earlier_versions_with_wrapper_prefixes_in_their_names_load(folder):
    first, second = (torch.compile(with_lora(fresh("gpt_neox")), backend="eager") for _ in range(2))
    save_file(first.state_dict(), FILE)
    load_weights_(second, folder / FILE)
    torch.testing.assert_close(second.state_dict(), first.state_dict(), rtol=0, atol=0)


def test_weights_are_saved_even_if_transformers_rejects_the_generation_config(folder):
    (model := fresh("gpt_neox")).generation_config.temperature = 0.5
    save_weights(model, folder)
    assert (folder / FILE).exists() and json.loads((folder / "generation_config.json").read_text())[
        "temperature"
    ] == 0.5


@pytest.mark.slow
def test_parametrized_and_compiled_objects_are_saved_under_plain_names(folder):
    def build():
        kinds = parametrizations.weight_norm, parametrizations.spectral_norm, parametrizations.orthogonal
        return nn.Sequential(*(kind(nn.Linear(3, 3)) for kind in kinds), nn.Linear(3, 3))

    model, plain, inputs = build(), build(), torch.randn(8, 3)
    model[3] = torch.compile(model[3])
    with torch.compiler.set_stance("force_eager"):
        settings = objects(folder, torch.compile(model), inputs)
        assert settings == objects(folder, torch.compile(model), inputs)  # or runs would share no baseline
        run = Trained(folder, *settings)
    plain.load_state_dict(load_file(run.folder / FILE))
    run.check(plain, rel=0)


class WithBuffers(nn.Linear):
    def __init__(self):
        super().__init__(3, 3)
        self.norm = nn.BatchNorm1d(3)
        self.register_buffer("frequencies", torch.tensor([1.001, 2.003, 3.007]))
        self.register_buffer("table", torch.ones(3))  # is added to the input of a layer
        self.register_buffer("mask", torch.tensor([True, False, True]))
        self.register_buffer("count", torch.tensor(2**40 + 1))
        self.register_buffer("sum", torch.tensor(0))  # becomes a float
        self.register_buffer("shift", torch.zeros(3), persistent=False)

    def forward(self, inputs):
        if self.training:
            self.sum = self.sum + 0.25
            self.shift += torch.arange(3)
        waves = (inputs.float() * self.frequencies + self.shift).sin().to(inputs.dtype)
        return self.norm(super().forward(waves + self.table)) * self.mask * (1 + self.sum)


def test_buffers_keep_their_dtype_and_their_last_values(folder):
    model = WithBuffers()
    run = Trained(folder, *objects(folder, model, torch.randn(8, 3)), "problem.dtype=bfloat16")
    saved = load_file(run.folder / FILE)
    for name in ("frequencies", "mask", "count"):
        torch.testing.assert_close(saved[name], model.get_buffer(name), rtol=0, atol=0)
    assert saved["weight"].dtype == saved["table"].dtype == torch.bfloat16
    assert saved.keys() == model.state_dict().keys() and run.model.sum == 0.5 and run.model.shift.tolist() == [0, 2, 4]
