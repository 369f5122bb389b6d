"""The tokenizer that a problem's settings name."""

import os
from pathlib import Path
from typing import Any

from harness.errors import UserError
from harness.problems.users.huggingface.libraries import library, loading, quiet
from harness.state.pretrained import has_vocabulary
lazy from harness.problems.users.huggingface.causal_lm import CausalLM


def load_tokenizer(problem: CausalLM) -> Any:
    """Return the tokenizer; None if the tokens are the bytes of UTF-8. A failure to load it is a `UserError`."""
    if problem.tokenizer == "bytes":
        return None
    field = "problem.tokenizer" if problem.tokenizer else "the tokenizer of problem.model"
    name = problem.tokenizer or problem.model
    revision = None if problem.tokenizer else problem.revision
    try:
        return _load_named_tokenizer(problem, field, name, revision)
    except UserError:
        if problem.tokenizer or (base := problem._source.adapted) is None:
            raise
        return _load_named_tokenizer(problem, field, base, None)  # a model of only adapters uses its base's tokenizer


def _load_named_tokenizer(problem: CausalLM, field: str, name: str, revision: str | None) -> Any:
    name = os.path.expanduser(name)
    auto = library("transformers").AutoTokenizer
    fix = "set problem.tokenizer to a model that has a tokenizer, such as openai-community/gpt2, or to bytes"
    with loading(field, name, fix), quiet():
        folder = str(Path(name).parent) if os.path.isfile(name) else name
        tokenizer = auto.from_pretrained(folder, revision=revision, trust_remote_code=problem.trust_remote_code)
        if not has_vocabulary(tokenizer):
            raise ValueError("it has no vocabulary")
    return tokenizer


def beginning_of(tokenizer: Any) -> list[int]:
    """Return the beginning-of-sequence token in a list if the tokenizer puts it before a text, else an empty list."""
    if (bos := getattr(tokenizer, "bos_token_id", None)) is None:
        return []
    full, bare = (tokenizer("a", add_special_tokens=special).input_ids for special in (True, False))
    return [bos] if full[: len(bare) + 1] == [bos, *bare] else []
