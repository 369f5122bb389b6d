"""A pytest plugin: a run passes only if every selected test has a result, and tests marked `alone` run alone."""

import fcntl
from contextlib import contextmanager
from pathlib import Path

import pytest


def pytest_configure(config):
    is_worker = hasattr(config, "workerinput")
    config.pluginmanager.register(Alone(Path(config.option.basetemp).parent) if is_worker else AllResults())


class AllResults:
    """Fails a run that would pass although some tests never finished."""

    def __init__(self):
        self.selected, self.finished = set(), set()

    def pytest_collection_finish(self, session):
        self.selected.update(item.nodeid for item in session.items)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids):
        self.selected.update(ids)

    def pytest_runtest_logreport(self, report):
        if report.when == "teardown":
            self.finished.add(report.nodeid)

    def pytest_sessionfinish(self, session):
        missing, option = self.selected - self.finished, session.config.option
        if missing and session.exitstatus == 0 and not (option.collectonly or option.showfixtures):
            print(f"\nerror: {len(missing)} of the selected tests have no result, such as {min(missing)}")
            session.exitstatus = pytest.ExitCode.TESTS_FAILED


class Alone:
    """Makes the other xdist workers wait, between two tests, while a test marked `alone` runs."""

    def __init__(self, folder):
        self.folder = folder

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        with self.lock_file("queue") as queue, self.lock_file("cores") as cores:
            fcntl.flock(queue, fcntl.LOCK_EX)  # no other test begins while one waits to be alone
            fcntl.flock(cores, fcntl.LOCK_EX if item.get_closest_marker("alone") else fcntl.LOCK_SH)
            fcntl.flock(queue, fcntl.LOCK_UN)
            return (yield)

    @contextmanager
    def lock_file(self, name):
        with (self.folder / f"{name}.lock").open("a") as file:
            try:
                yield file
            finally:
                fcntl.flock(file, fcntl.LOCK_UN)  # a forked process may still have it open
