"""A metric may be any object with `update`, `compute` and `reset`, however the settings name it."""

import pytest
import torch

from harness.errors import UserError
from harness.problems.named.metrics import Measurement, build_metrics


class Seen:
    def __init__(self, start=0):
        self.start = start

    def update(self, outputs, targets):
        self.count += len(targets)

    def compute(self):
        return self.count

    def reset(self):
        self.count = self.start


class CallableSeen(Seen):
    def __call__(self, outputs, targets):
        return -1


class WithoutReset:
    update = Seen.update
    compute = Seen.compute


class FailingReset(Seen):
    def reset(self):
        raise NotImplementedError


SEEN = Seen()
CALLABLE_SEEN = CallableSeen()


def make_seen():
    return Seen()


def make_all():
    return {"seen": Seen()}


def make_classes():
    return {"seen": Seen}


@pytest.mark.parametrize(
    ("setting", "count"),
    [
        *(({"seen": f"{__name__}.{name}"}, 3) for name in ("Seen", "make_seen", "SEEN", "CALLABLE_SEEN")),
        ({"seen": {"_target_": f"{__name__}.Seen", "start": 10}}, 13),
        ({"_target_": f"{__name__}.make_all"}, 3),
    ],
)
def test_a_metric_object_starts_anew_in_each_evaluation(setting, count):
    metrics = build_metrics(setting)
    for _ in range(2):
        measurement = Measurement(metrics)
        measurement.add(torch.zeros(3, 2), torch.zeros(3))
        assert measurement.values() == {"seen": count}


@pytest.mark.parametrize(
    "setting",
    [
        {"seen": f"{__name__}.WithoutReset"},
        {"seen": f"{__name__}.FailingReset"},
        {"_target_": f"{__name__}.make_classes"},
    ],
)
def test_an_unusable_metric_object_is_refused_by_its_name(setting):
    with pytest.raises(UserError, match=r"problem\.metrics\.seen .*reset"):
        Measurement(build_metrics(setting))
