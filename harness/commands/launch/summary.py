"""Print the summary of a script's run, and the scaling curve of several runs."""

from collections.abc import Iterator, Sequence

from rich.console import Console
from rich.table import Table
from rich.text import Text

from harness.commands.launch.step_time import MEAN_OF, PERIOD, STEP
from harness.compare.text.sentences import counted
from harness.records.metrics import Summary
from harness.terminal.numbers import BYTE_UNITS, format_quantity
from harness.terminal.summary import label_caveats, seconds, show_lines, time_fractions, written

SCALINGS = {
    "weak": "each rank adds a batch to a step (--scaling weak)",
    "strong": "ranks divide the work of a step (--scaling strong)",
}
LISTED = 5  # the most places that are printed where the script read a fake tensor's value; summary.json has all


def show(console: Console, summary: Summary, timeline: str, files: str, tracking: str, tracker: str = "W&B") -> None:
    """Print the summary of a run; a line whose keys are absent is left out.

    Args:
        timeline: a line about the file of --timeline, or "".
        files: the run's folder, or "".
        tracking: how to look at the run in its tracker, or "".
        tracker: the label of that line.
    """
    lines = [
        ("steps", _describe_steps(summary)),
        ("spawns", _describe_spawns(summary)),
        ("time", time_fractions(summary)),
        ("sent", _describe_traffic(summary)),
        ("memory", _describe_memory(summary)),
        ("losses", ", ".join(f"{key} {summary[key]:.4g}" for key in ("train/loss", "eval/loss") if key in summary)),
    ]
    for restart in summary.get("run/restarts", ()):
        lines.append(("restart", f"at {seconds(restart['time_s'], summary)}: {restart['error']}"))
    for death in summary.get("run/deaths", ()):
        lines.append(("died", f"rank {death['rank']} at {seconds(death['time_s'], summary)}"))
    lines += [("no value", line) for line in _describe_reads(summary)]
    lines += [("speedup", _describe_speedup(summary)), *label_caveats(summary)]
    lines += [("timeline", timeline), ("files", files), (tracker, tracking)]
    show_lines(console, summary["run/name"], lines)


def show_curve(console: Console, runs: Sequence[tuple[str, Summary]]) -> None:
    """Print step time and speedup over the number of ranks, given the hardware and the summary of each run."""
    table = Table("hardware", box=None, padding=(0, 2, 0, 0), pad_edge=False, header_style="dim")
    for header in ("ranks", "step", "speedup", "efficiency"):
        table.add_column(header, justify="right")
    curve = [(hardware, summary) for hardware, summary in runs if "speedup/throughput" in summary]
    for hardware, summary in sorted(curve, key=lambda run: (run[0], run[1]["run/num_workers"])):
        ratios = f"{written(summary['speedup/throughput'])}x", f"{summary['speedup/parallel_efficiency']:.0%}"
        table.add_row(Text(hardware), str(summary["run/num_workers"]), seconds(summary[STEP], summary), *ratios)
    if curve:
        console.print(Text(f"\nscaling, if {SCALINGS[curve[0][1]['speedup/scaling']]}", style="bold"), soft_wrap=True)
        console.print(table)


def _describe_steps(summary: Summary) -> str:
    count = summary["progress/update"]
    duration = seconds(summary["time/run_s"], summary)
    if summary["time/clock"] == "virtual":
        duration += f" ({summary['time/wall_s']:.3g} s of this machine)"
    if STEP not in summary:
        return f"{count or 'no'} optimizer step{'' if count == 1 else 's'} in {duration}"
    kind = "median, without the first"
    if PERIOD in summary:
        kind = f"mean of {summary[MEAN_OF] // summary[PERIOD]} periods of {summary[PERIOD]} steps"
    elif MEAN_OF in summary:
        kind = f"mean of {summary[MEAN_OF]:,}, whose communication differs"
    return f"{seconds(summary[STEP], summary)} a step ({kind}); {count:,} steps in {duration}"


def _describe_spawns(summary: Summary) -> str:
    spawns = summary.get("run/spawns", ())
    if len(spawns) < 2:
        return ""
    ranks = counted(spawns[-1]["ranks"], "rank")
    return f"{len(spawns)}; step time, shares and memory are those of the last, with {ranks}"


def _describe_traffic(summary: Summary) -> str:
    keys = {"a step": "comm/bytes_per_update", "in all": "comm/bytes_total"}
    sizes = [f"{format_quantity(summary[key], BYTE_UNITS)} {words}" for words, key in keys.items() if key in summary]
    sent = ", ".join(sizes)
    if sent and "sim/busiest_link" in summary:
        link = summary["sim/busiest_link"]
        sent += f"; busiest link {link}, in use {summary['sim/busiest_link_frac']:.0%} of the time"
    return sent


def _describe_memory(summary: Summary) -> str:
    for key, words in (("device", "of tensors on a GPU"), ("worker", "in the process of a rank")):
        if peak_bytes := summary.get(f"mem/{key}_peak_bytes_max"):
            return f"at most {peak_bytes / 2**30:.4g} GiB {words}"
    return ""


def _describe_reads(summary: Summary) -> Iterator[str]:
    reads = summary.get("predicted/reads", ())
    for read in reads[:LISTED]:
        noun = "time" if read["count"] == 1 else "times"
        yield f"{read['place']} was given {read['given']} ({read['count']:,} {noun})"
    if reads[LISTED:]:
        yield f"{len(reads) - LISTED} more places: see predicted/reads in summary.json"


def _describe_speedup(summary: Summary) -> str:
    if summary.get("speedup/baseline_id", summary["run/id"]) == summary["run/id"]:
        return ""
    against = f"{written(summary['speedup/throughput'])}x throughput against {summary['speedup/baseline_name']}"
    return f"{against}, if {SCALINGS[summary['speedup/scaling']]}"
