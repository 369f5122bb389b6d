"""Imports Hugging Face's optional libraries when they are needed, and turns their errors into one sentence."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from importlib import import_module
from typing import Any

from harness.errors import UserError
from harness.state import pretrained


def library(name: str) -> Any:
    """Import transformers, datasets or peft.

    Raises:
        UserError: if the library is not installed.
    """
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        if error.name != name:
            raise
        raise UserError(f"problem=huggingface needs the package {name} here: run `pip install {name}`") from error


@contextmanager
def loading(field: str, value: object, fix: str) -> Iterator[None]:
    """Report a library's error as a mistake in the setting that names what was being loaded."""
    try:
        yield
    except UserError:
        raise
    except Exception as error:  # the libraries and their Rust extensions have no common base class
        if "trust_remote_code=True" in str(error):
            fix = "read that code, and set problem.trust_remote_code=true to run it"
            raise UserError(f"{field}={value} needs code from its own repository: {fix}") from error
        reason = " ".join(str(error).split()).partition(". ")[0].rstrip(".")[:300] or type(error).__name__
        raise UserError(f"{field}={value} cannot be loaded ({reason}): {fix}") from error


def quiet() -> AbstractContextManager[None]:
    """Return a context that hides the progress bars and load reports of transformers."""
    library("transformers")
    return pretrained.silence_transformers()
