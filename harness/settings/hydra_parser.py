"""Lets Hydra 1.3 build its argument parser.

The help of Hydra's flag --shell-completion is an object that loads all plugins when it is printed. Since Python 3.14,
`add_argument` refuses a help that is not a string.
"""

import argparse
from types import SimpleNamespace
from typing import Any, override

from hydra._internal import utils

from harness.environment.patching import patch


class _Parser(argparse.ArgumentParser):
    """An argument parser that attaches an argument's help text only after argparse has checked the argument."""

    @override
    def add_argument(self, *names: Any, **options: Any) -> argparse.Action:
        text = options.pop("help", None)
        action = super().add_argument(*names, **options)
        action.help = text
        return action


def allow_lazy_help() -> None:
    """Make Hydra use a parser that accepts any object as a help. Other users of argparse are not affected."""
    patch(utils, "argparse", SimpleNamespace(**{**vars(argparse), "ArgumentParser": _Parser}))
