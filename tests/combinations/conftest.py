"""Reports how many draws were refused, since a test whose draws are all refused would show nothing."""

from collections import Counter

import pytest

pytest.register_assert_rewrite("tests.combinations.rules")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reports = [*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")]
    counts = Counter(value for report in reports for name, value in report.user_properties if name == "draw")
    if counts:
        terminalreporter.write_line("draws: " + ", ".join(f"{count} {kind}" for kind, count in counts.most_common()))
