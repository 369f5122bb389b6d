"""Loads the configuration and the weights of a causal language model, and adds LoRA adapters.

If the named model has adapters of peft, they are merged into its weights first, and adapted layers are untied. A
`quantization_config` describes only the files of the weights, so it is ignored if no weights are read.
"""

import copy
import json
import os
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from itertools import chain
from pathlib import Path
from typing import Any

import torch
from torch import nn

from harness.data_files.stamps import joined, stamp
from harness.environment.sizes import check_model_config
from harness.errors import UserError, require
from harness.problems.experts.grouped import has_grouped_matmul
from harness.problems.experts.modules import experts_in
from harness.problems.on_meta import without_large_values
from harness.problems.users.huggingface.libraries import library, loading, quiet
from harness.state.adapters import CONFIG, merge_adapters_
from harness.state.deferred.recording import NotRecorded
from harness.state.pretrained import base_of
lazy from harness.problems.users.huggingface.causal_lm import CausalLM

_NAME_A_MODEL = "name a causal language model on the Hugging Face Hub, its folder or its config.json"


class ModelSource:
    """The model that a problem's settings name. The Hub is asked once; later models come from its local cache."""

    def __init__(self, problem: CausalLM) -> None:
        self._problem = problem
        self._name = os.path.expanduser(problem.model)
        self._options = {"trust_remote_code": problem.trust_remote_code, "revision": problem.revision or "main"}

    def __getstate__(self) -> dict[str, Any]:
        # A configuration class from a model's repository cannot be unpickled before transformers has loaded it.
        dropped = ("config", "_given_config") if self._problem.trust_remote_code else ()
        return {key: value for key, value in vars(self).items() if key not in dropped}

    @cached_property
    def config(self) -> Any:
        """The model's configuration with the changes of `problem.config`, and with the KV cache turned off."""
        config = copy.deepcopy(self._given_config)
        config.use_cache = config.get_text_config().use_cache = False
        if self._problem.fake or not self._problem.pretrained:
            for part in (config, config.get_text_config()):
                vars(part).pop("quantization_config", None)  # it describes only the weight files, which are not read
        _check_causal(config, self._problem)
        return config

    @property
    def missing_weights(self) -> list[str]:
        """The parameters that the checkpoint lacks, which start from random values. This downloads the weights."""
        return self._first_load[0] if self._problem.pretrained else []

    @cached_property
    def adapted(self) -> str | None:
        """The name of the base model if `problem.model` has only adapters, else None."""
        if self._adapter_file is None or Path(self._name, "config.json").is_file():
            return None
        with loading("problem.model", self._problem.model, "name the base model in its adapter_config.json"):
            return os.fspath(json.loads(Path(self._adapter_file).read_bytes())["base_model_name_or_path"])

    def notes_of_config(self) -> list[str]:
        """Return a warning if the configuration has layers that transformers does not build."""
        count = getattr(self.config.get_text_config(), "num_nextn_predict_layers", None)
        effect = "which transformers does not build: the step and the model lack them"
        return [f"problem.model={self._problem.model} has layers for multi-token prediction, {effect}"] if count else []

    def version(self) -> str:
        """Return the stamp of the files in the model's folder, or its commit on the Hub."""
        _ = self.config  # loading the config puts it into the cache, in a folder named after the commit
        if self.adapted is None:
            return _stamp_model(self._name, self._problem.revision, "config.json")
        adapter_stamp = _stamp_model(self._name, self._problem.revision, CONFIG)
        return f"{adapter_stamp} {_stamp_model(self.adapted, None, 'config.json')}"

    def build(self, on_meta: bool) -> nn.Module:
        """Return a new model on the CPU or the meta device. Random weights come from torch's global generator."""
        problem = self._problem
        config = copy.deepcopy(self.config)  # load the config before entering the meta device
        if on_meta:
            merges_adapters = problem.pretrained and not problem.fake and self._adapter_file
            if merges_adapters and not self._first_load[1]:  # the merged model's embeddings are not tied
                config.tie_word_embeddings = config.get_text_config().tie_word_embeddings = False
            with torch.device("meta"):
                return self._add_lora(self._build_fresh(config))
        if not problem.pretrained:
            return self._add_lora(self._build_fresh(config))
        _ = self._first_load  # this downloads the weights, so that the next line finds them in the cache
        model = self._load_pretrained(local_files_only=True)[0]
        for parameter in model.parameters():  # otherwise memory-mapped weights would be read during the timed run
            parameter.data = parameter.data.clone()
        return self._add_lora(model)

    def restore_cache_(self, model: Any) -> None:
        """Restore `use_cache` to the value in the model's own configuration."""
        use_cache = getattr(self._given_config.get_text_config(), "use_cache", True)
        model.config.use_cache = model.config.get_text_config().use_cache = use_cache
        if model.can_generate() and model.generation_config._from_model_config:
            model.generation_config.use_cache = use_cache

    @cached_property
    def _given_config(self) -> Any:
        """The model's own configuration with the changes of `problem.config`, before `config` adjusts it."""
        self._check_sizes()
        problem = self._problem
        auto = library("transformers").AutoConfig
        name = self.adapted or self._name
        options = self._options | ({"revision": "main"} if self.adapted else {})
        with loading("the base of problem.model" if self.adapted else "problem.model", name, _NAME_A_MODEL), quiet():
            # Without the first two entries, a config.json could name a kernel on the Hub, which is remote code too.
            changes = {"attn_implementation": None, "experts_implementation": None, **problem.config}
            config, unused = auto.from_pretrained(name, return_unused_kwargs=True, **options, **changes)
            config.get_text_config()  # this raises an error for a model with several, such as MusicGen
        for key in problem.config.keys() & unused.keys():  # one unknown key is enough to refuse
            raise UserError(f"problem.config.{key} is not a setting of {problem.model}: use a key of its config.json")
        check_model_config(config.to_dict(), problem.model)
        return config

    def _check_sizes(self) -> None:
        """Refuse too many layers, before transformers is slowly imported and builds lists with an entry per layer."""
        path = Path(self._name)
        stored: Any = {}
        with suppress(OSError, ValueError, RecursionError):  # transformers itself will report an unreadable file
            file = path / "config.json" if path.is_dir() else path
            stored = json.loads(file.read_bytes()) if file.suffix == ".json" else {}
        check_model_config(changes := self._problem.config, "problem.config")
        check_model_config(stored | changes if isinstance(stored, dict) else {}, self._problem.model)

    @cached_property
    def _adapter_file(self) -> str | None:
        """The path of the model's adapter_config.json; None if it has none."""
        find = library("transformers").utils.find_adapter_config_file
        with loading("problem.model", self._problem.model, _NAME_A_MODEL), quiet():
            return None if Path(self._name).is_file() else find(self._name, revision=self._problem.revision)

    @cached_property
    def _first_load(self) -> tuple[list[str], bool]:
        """The names of the missing weights, and whether the embeddings are tied."""

        def load() -> tuple[list[str], bool]:
            with torch.random.fork_rng(devices=[]):
                model, report = self._load_pretrained()
            return sorted(report["missing_keys"]), getattr(model.config, "tie_word_embeddings", False)

        with suppress(UserError, NotRecorded), without_large_values(self._problem):
            return load()
        return load()  # for example, for torch files that cannot be memory-mapped; a real mistake is raised again

    def _build_fresh(self, config: Any) -> nn.Module:
        problem = self._problem
        auto = library("transformers").AutoModelForCausalLM
        with loading("problem.model", problem.model, _NAME_A_MODEL), quiet():
            dtype = getattr(torch, problem.dtype)
            return auto.from_config(config, dtype=dtype, trust_remote_code=problem.trust_remote_code)

    def _load_pretrained(self, **options: Any) -> tuple[Any, dict[str, Any]]:
        """Return the pretrained model with its adapters merged, and transformers' loading report."""
        problem = self._problem
        auto = library("transformers").AutoModelForCausalLM
        fix = "name a model with weights that fit its configuration, or set problem.pretrained=false"
        if Path(self._name).is_file():
            fix = "name the model's folder, or set problem.pretrained=false"
            raise UserError(f"problem.model={problem.model} is a configuration without weights: {fix}")
        if self._adapter_file:
            library("peft")  # without peft, transformers would leave the adapters out
        with loading("problem.model", problem.model, fix), quiet(), _hide_peft_warnings():
            config = copy.deepcopy(self.config)
            dtype = getattr(torch, problem.dtype)
            options |= self._options | {"config": config, "dtype": dtype, "output_loading_info": True}
            # with `use_kernels`, code would be downloaded from the Hub
            model, report = auto.from_pretrained(self._name, use_kernels=False, **options)
            dora_keys = {key for key in report["missing_keys"] if "lora_magnitude_vector" in key}
            if dora_keys:  # transformers has not loaded DoRA's magnitudes, so peft loads the adapters again
                peft = library("peft")
                report["missing_keys"] = set(report["missing_keys"]) - dora_keys
                peft.set_peft_model_state_dict(
                    model, peft.load_peft_weights(self._name, "cpu", revision=problem.revision)
                )
            return _merge_into_base(model) if self._adapter_file else model, report

    def _add_lora(self, model: nn.Module) -> nn.Module:
        problem = self._problem
        _make_trainable_(model, getattr(torch, problem.dtype))
        if not problem.lora_rank:
            return model
        peft = library("peft")
        transposed = library("transformers").Conv1D
        config = peft.LoraConfig(
            task_type="CAUSAL_LM",
            r=problem.lora_rank,
            lora_alpha=problem.lora_alpha,
            lora_dropout=problem.lora_dropout,
            target_modules=problem.lora_modules or None,
            fan_in_fan_out=any(isinstance(module, transposed) for module in model.modules()),
        )
        paths = [name for name, module in model.named_modules() if type(module) in (nn.Linear, transposed)]
        layers = {path.split(".")[-1] for path in paths}
        fix = f"list some of {', '.join(sorted(layers))}"
        with loading("problem.lora_modules", problem.lora_modules, fix), _hide_peft_warnings():
            peft.inject_adapter_in_model(config, model)
        has_real_weights = problem.pretrained and not problem.fake
        is_as_named = has_real_weights and not (problem.config or self._adapter_file)  # the name gives this same base
        config.base_model_name_or_path = self._name if is_as_named and not self.missing_weights else None
        config.revision = problem.revision
        for adapter in (parameter for parameter in model.parameters() if parameter.requires_grad):
            # On the meta device peft leaves the adapters in float32.
            adapter.data = adapter.data.to(getattr(torch, problem.dtype))
        return model


def _make_trainable_(model: Any, dtype: torch.dtype) -> None:
    """Give a mixture of experts one dtype, and loop over its experts if torch's grouped matmul cannot run them."""
    if not (experts := experts_in(model).values()):
        return
    for parameter in model.parameters():
        if parameter.dtype != dtype:  # such as DeepSeek's routers, which still compute in float32
            parameter.data = parameter.data.to(dtype)
    weights = chain.from_iterable(module.parameters() for module in experts)
    if not all(has_grouped_matmul(weight) for weight in weights if weight.dim() == 3):
        model.set_experts_implementation("eager")


def _merge_into_base(model: Any) -> Any:
    """Merge a model's adapters into its weights, and make all weights trainable."""
    merge_adapters_(model)
    model = base_of(model).requires_grad_()
    if model.get_input_embeddings().weight is not getattr(model.get_output_embeddings(), "weight", None):
        model.config.tie_word_embeddings = model.config.get_text_config().tie_word_embeddings = False
    return model


@contextmanager
def _hide_peft_warnings() -> Iterator[None]:
    """Hide peft's warnings of tied layers, which are handled here, and of a setting that it corrects itself."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Model (has|with) `tie_word_embeddings=True`|fan_in_fan_out is set")
        yield


def _stamp_model(name: str, revision: str | None, file: str) -> str:
    if (path := Path(name)).exists():
        return joined(map(stamp, sorted(path.iterdir()) if path.is_dir() else [path]))
    return Path(library("huggingface_hub").try_to_load_from_cache(name, file, revision=revision)).parent.name  # commit


def _check_causal(config: Any, problem: CausalLM) -> None:
    """Refuse a model that cannot be trained to predict the next token from `problem.context` earlier ones."""
    setting = f"problem.model={problem.model}"
    text = config.get_text_config()
    encoders = library("transformers.models.auto.modeling_auto").MODEL_FOR_MASKED_LM_MAPPING_NAMES
    is_encoder = config.model_type in encoders and not getattr(config, "is_decoder", False)
    if config.is_encoder_decoder or is_encoder or getattr(config, "attn_type", None) == "bi":  # the last is XLNet
        raise UserError(f"{setting} has an encoder, which sees the tokens that it should predict: {_NAME_A_MODEL}")
    if getattr(config, "quantization_config", None):
        fix = "name the unquantized model, or set problem.pretrained=false"
        raise UserError(f"{setting} has quantized weights, which cannot be trained here: {fix}")
    if getattr(text, "output_router_logits", False) and not problem.own_loss:
        fix = "set problem.own_loss=true, or +problem.config.output_router_logits=false to train without it"
        raise UserError(f"{setting} asks for an auxiliary loss of its routers, which the cross entropy lacks: {fix}")
    most = max(0, getattr(text, "max_position_embeddings", None) or 0) or problem.context  # no limit unless positive
    require(problem.context <= most, "problem.context", f"must be <= {most} for {setting}", problem.context)
