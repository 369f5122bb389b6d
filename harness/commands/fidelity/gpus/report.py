"""The report of `twinclock fidelity hardware=gpus`, in Markdown, which a user can attach to a bug report."""

import getpass
import os
import re
import socket
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress

from harness.commands.fidelity.gpus.checking import TOLERANCE, CaseCheck
from harness.commands.fidelity.gpus.machine import GpuMachine
from harness.records.accuracy import signed
from harness.terminal.summary import time_fractions, written
from twinclock_imports import ROOT

LINES = 80  # the report shows this many last lines of a failed run's output
_SECRET = re.compile(r"KEY|TOKEN|SECRET|PASS|CREDENTIAL|AUTH", re.IGNORECASE)  # in the name of a variable
# An IPv4 address other than the loopback's 127.x.x.x, or an IPv6 address.
_ADDRESS = re.compile(r"(?<![\w.])(?!127\.)\d{1,3}(\.\d{1,3}){3}(?!\w|\.\d)|\b[0-9a-f]{1,4}(:[0-9a-f]{0,4}){3,7}\b")


def verdict(result: CaseCheck) -> str:
    """Return the outcome of a case in one line."""
    if result.skipped:
        return f"not run: {result.skipped}"
    phrases = [f"FAILED: {sentence}" for sentence, _ in result.failures]
    if result.difference is not None:
        phrases += _describe_values(result, result.difference)
    if "real" in result.rates:
        rate = written(result.rates["real"])
        phrases += [f"{rate} samples/s with one worker" if result.shares_gpus else f"{rate} samples/s"]
    if "real" in result.rates and "predicted" in result.rates:
        phrases += [f"predicted time {signed(result.rates['real'] / result.rates['predicted'] - 1)}"]
    return "; ".join(phrases)


def _describe_values(result: CaseCheck, difference: float) -> Iterator[str]:
    yield f"values agree ({difference:.0e})" if difference <= TOLERANCE else f"values DIFFER ({difference:.0e})"
    if result.shares_gpus and result.num_gpus == 1:
        yield f"compared with {result.num_ranks} ranks on one GPU"
    elif result.shares_gpus:
        yield f"compared with {result.num_ranks} ranks on {result.num_gpus} GPUs"


def report(machine: GpuMachine, results: Sequence[CaseCheck]) -> str:
    """Return the report of the cases so far."""
    gpus = [f"{gpu.name}, {gpu.memory_bytes / 2**30:.0f} GiB, capability {gpu.capability}" for gpu in machine.devices]
    lines = ["# twinclock fidelity hardware=gpus", "", "| case | algorithm | GPUs | result |", "|---|---|---|---|"]
    for result in results:
        outcome = verdict(result).replace("|", "/")
        lines += [f"| {result.case.family} | {result.case.option} | {result.num_gpus or ''} | {outcome} |"]
    on_values = f"Values are the final weights in float64, which agree if none differs from the CPU's by {TOLERANCE:g}."
    lines += ["", on_values, "A predicted time of +10% is a tenth longer than the real one.", "", "## Machine"]
    lines += [f"- GPUs: {count} x {kind}" for kind, count in Counter(gpus).items()]
    lines += [f"- {name}: {value}" for name, value in machine.facts.items()]
    lines += [f"- simulated twin: `{' '.join(machine.twin())}`", *(f"- note: {doubt}" for doubt in machine.doubts())]
    if machine.topology:
        lines += ["", *_format_code_block(machine.topology)]
    for result in results:
        if not result.skipped:
            lines += _format_details(result)
    return anonymous("\n".join([*lines, ""]))


def _format_details(result: CaseCheck) -> Iterator[str]:
    yield from ("", f"## {result.case.family}", *_format_code_block("\n".join(result.commands)))
    if result.losses is not None:
        yield f"- train/loss: {result.losses[0]!r} on GPUs, {result.losses[1]!r} on the CPU"
        yield f"- largest difference of a weight: {result.difference:.3g}"
    for clock, rate in result.rates.items():
        yield f"- {clock}: {written(rate)} samples/s; of the whole run {time_fractions(result.shares[clock])}"
    for sentence, ended in result.failures:
        yield from ("", f"{sentence}")
        if ended and ended.output.strip():
            yield from _format_code_block("\n".join(ended.output.splitlines()[-LINES:]))


def _format_code_block(text: str) -> list[str]:
    return ["````text", text, "````"]


def anonymous(text: str) -> str:
    """Return the text without the environment's secrets, and without this machine's folders, addresses and names."""
    for name, value in os.environ.items():
        if _SECRET.search(name) and len(value) >= 6:
            text = text.replace(value, "<secret>")
    folders = {os.getcwd(): ".", os.path.expanduser("~"): "~", sys.base_prefix: "<python>"}
    folders |= {ROOT: "<twinclock>", sys.prefix: "<environment>"}
    for folder in sorted(folders, key=len, reverse=True):  # the longest first, since one may lie within another
        if len(folder) > 1:  # not "/"
            text = re.sub(rf"(?<![\w/]){re.escape(folder)}(?![\w.-])", folders[folder], text)  # whole names only
    host = socket.gethostname()
    names = {host: "<host>", host.partition(".")[0]: "<host>"}
    with suppress(KeyError, OSError):  # a container's user may have no name
        names[getpass.getuser()] = "<user>"
    for name in (word for word in names if word not in ("", "root", "localhost")):
        text = re.sub(rf"(?<![A-Za-z0-9]){re.escape(name)}(?![A-Za-z0-9])", names[name], text)  # whole words only
    text = re.sub(r"(?<=://)[^/\s@]+@", "<secret>@", text)  # the user:password of a URL
    return re.sub(r"GPU-[0-9a-f-]{36}", "<GPU>", _ADDRESS.sub("<address>", text))  # GPU-... is a GPU's UUID
