"""A pytest plugin for the marker `slow`.

`@pytest.mark.slow(except_for=["ring-2"])` marks all cases of a function but those with these ids.
`--first-cases` keeps only the first case of each function whose cases are all slow.
With `slow(all_cases=True)`, it keeps all slow cases of the function.
"""

import pytest

HAS_QUICK_CASE = pytest.StashKey[bool]()
NEEDS = ("gpu", "numa", "netns")  # CI runs no case with one of these markers


def pytest_addoption(parser):
    parser.addoption("--first-cases", action="store_true", help="run one case of each function whose cases are slow")


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector, name):
    made = yield
    cases = [each for each in made if isinstance(each, pytest.Function)] if isinstance(made, list) else []
    if not cases:
        return made
    exceptions = {
        f"{name}[{case_id}]"
        for marker in getattr(cases[0].function, "pytestmark", ())
        if marker.name == "slow"
        for case_id in marker.kwargs.get("except_for", ())
    }
    if unknown := exceptions - {case.name for case in cases}:
        raise collector.CollectError(f"slow(except_for=...) names {min(unknown)}, which is not a case: correct its id")
    for case in cases:
        if case.name in exceptions:
            case.own_markers = [marker for marker in case.own_markers if "except_for" not in marker.kwargs]
    has_quick_case = any(map(is_quick, cases))
    for case in cases:
        case.stash[HAS_QUICK_CASE] = has_quick_case
    return made


def is_quick(case):
    """Return whether a case runs by default."""
    return not any(case.get_closest_marker(name) for name in ("slow", *NEEDS))


@pytest.hookimpl(trylast=True)  # after -m and -k
def pytest_collection_modifyitems(config, items):
    if not config.getoption("first_cases"):
        return
    first = {}
    for item in items:
        if any(marker.kwargs.get("all_cases") for marker in item.iter_markers("slow")):
            first[item.nodeid] = item
        elif not item.stash[HAS_QUICK_CASE]:
            first.setdefault(item.nodeid.partition("[")[0], item)
    kept = set(first.values())
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = first.values()
