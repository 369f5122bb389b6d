"""A pytest plugin that prints the cases and the seconds of each folder after a run."""

from collections import Counter
from pathlib import PurePosixPath

import pytest

MIRRORS = ("unit", "integration")  # these folders are listed by their parts


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print a table. A case's seconds include its fixtures, and any wait for a core."""
    seconds: Counter[str] = Counter()
    cases: Counter[str] = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                folder = name_folder(report.nodeid)
                seconds[folder] += report.duration
                cases[folder] += report.when == "teardown"
    if len(seconds) < 2:
        return
    terminalreporter.section("seconds of each folder")
    for folder, folder_s in seconds.most_common():
        terminalreporter.write_line(f"{folder_s:7.1f} s {cases[folder]:6} cases  {folder}")


def name_folder(case_id: str) -> str:
    """Return the row of a case, such as tests/launcher or tests/unit/harness."""
    folders = PurePosixPath(case_id.partition("::")[0]).parent.parts
    is_mirror = len(folders) > 1 and folders[1] in MIRRORS
    return "/".join(folders[: 3 if is_mirror else 2])
