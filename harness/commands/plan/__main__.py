"""Find the fastest layout that fits: twinclock plan --global-batch 512 problem=transformer_8b."""

import argparse
import json
import math
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness.commands.job_server import start_job_server
from harness.environment.devices import hide_devices
from harness.environment.importing import import_without_collecting, rare_full_collections
from harness.environment.whole_files import explain_unwritable, replace_text
from harness.errors import require
from harness.terminal.commands import typed
from harness.terminal.console import Terminal, status_of
lazy from harness.commands.plan import answer, question, search  # `--help` does without torch
lazy from harness.commands.plan.page import page  # plotly takes a second
lazy from harness.terminal.progress import Progress

MOST_SAMPLES = 2**20  # the largest global batch
_EPILOG = """Settings are those of `twinclock run`; the defaults are hardware=sim_dgx and algorithm=megatron,
which is AdamW in mixed precision.
A setting of the layout, such as algorithm.mesh.pipeline=1 or algorithm.checkpointing=false, is not
searched. All times are virtual: predictions of the simulator. See docs/guides/plan.md."""


def _build_parser() -> argparse.ArgumentParser:
    about = "Search the degrees of parallelism, sharding, micro-batch size and activation checkpointing."
    parser = argparse.ArgumentParser(typed("plan"), description=about, epilog=_EPILOG, allow_abbrev=False)
    add = parser.add_argument
    add("settings", nargs="*", metavar="KEY=VALUE", help="such as problem=transformer_8b hardware.num_workers=64")
    add("--global-batch", type=int, required=True, metavar="N", help="samples of a step, over all GPUs")
    add("--micro-batch", type=int, metavar="N", help="samples of a micro-batch, instead of searching them")
    add("--top", type=int, default=5, metavar="N", help="how many layouts to print (default: 5)")
    add("--all", action="store_true", help="simulate every layout that may fit, not only the promising ones")
    add("--tokens", type=float, metavar="N", help="tokens of the whole training, such as 15e12, to print its days")
    add("--price", type=float, metavar="P", help="price of one GPU for an hour, to print the cost; needs --tokens")
    add("--json", type=Path, metavar="FILE", help="write the simulated layouts that fit, best first")
    add("--html", type=Path, nargs="?", const=Path("plan.html"), metavar="FILE", help="plot time against memory")
    add("--config-dir", type=Path, metavar="DIR", help="a folder with your own problems or hardware")
    return parser


def _parse_options() -> argparse.Namespace:
    """Return the arguments, once all that can be checked without torch has been."""
    options = _build_parser().parse_intermixed_args()
    html = options.html
    if html is not None and "=" in html.name + str(html.parent) and html.suffix != ".html":
        options.settings.append(str(html))  # argparse has taken the setting after a bare --html for a file
        options.html = Path("plan.html")
    for name in ("global_batch", "micro_batch", "top", "tokens", "price"):
        value = getattr(options, name)
        require(value is None or 0 < value < math.inf, f"--{name.replace('_', '-')}", "must be above 0", value)
    rule = f"counts samples, at most {MOST_SAMPLES}"
    require(options.global_batch <= MOST_SAMPLES, "--global-batch", rule, options.global_batch)
    rule = f"must divide --global-batch {options.global_batch}"
    require(options.global_batch % (options.micro_batch or 1) == 0, "--micro-batch", rule, options.micro_batch)
    rule = "needs --tokens, such as 15e12"
    require(options.price is None or options.tokens is not None, "--price", rule, options.price)
    for flag, path in (("--json", options.json), ("--html", options.html)):
        if path is not None:
            is_writable = not path.is_dir() and os.access(path if path.exists() else path.parent, os.W_OK)
            require(is_writable, flag, "must name a file in a folder that can be written", str(path))
    return options


def main() -> int:
    """Print the plan; return 0, or 1 if nothing fits."""
    options = _parse_options()
    console = Terminal()
    start_job_server()
    import_without_collecting("harness.commands.plan.answer")
    query = question.asked(options.settings, options.global_batch, options.micro_batch, options.config_dir)
    rule = f"must be left out, since the samples of problem={query.setup.choices['problem']} are not tokens"
    if options.tokens is not None:
        require(query.setup.problem.tokens_per_sample is not None, "--tokens", rule, options.tokens)
    with rare_full_collections():
        console.say(answer.title(query))
        outcome = search.search(query, options.top, options.all, Progress(Terminal(stderr=True)))
    reply = answer.Answer(query, outcome, options.top, options.tokens, options.price)
    for line in reply.lines():
        console.say(line)
    if options.json:
        _write(options.json, lambda: json.dumps(reply.entries(), indent=1) + "\n")
    if options.html:
        _write(options.html, lambda: page(reply))
        console.say(f"wrote {options.html}")
    return int(not outcome.fitting)


def _write(path: Path, text: Callable[[], Any]) -> None:
    with explain_unwritable(path):
        replace_text(path, text())


if __name__ == "__main__":
    hide_devices()
    sys.exit(status_of(main))
