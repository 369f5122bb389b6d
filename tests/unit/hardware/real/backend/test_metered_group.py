"""The order in which a metered group begins the messages of a batch."""

from datetime import timedelta
from unittest.mock import Mock

import torch
import torch.distributed as dist
from patience import PATIENCE_S

from hardware import routes
from hardware.real.backend.metered_group import GroupOptions, MeteredGroup
from hardware.real.timing.meter import CommunicationMeter
from hardware.real.timing.stopwatch import stopwatch_of


def test_a_batch_over_gloo_begins_its_receives_first_and_returns_the_handles_in_the_callers_order(monkeypatch):
    cpu = torch.device("cpu")
    options = GroupOptions(dist.HashStore(), 0, 1, "alone", timedelta(seconds=PATIENCE_S))
    group = MeteredGroup(options, CommunicationMeter(stopwatch_of(cpu, "gloo")), PATIENCE_S, cpu, "gloo")
    begin = Mock(side_effect=lambda operation: operation.tag)
    monkeypatch.setattr(routes, "begin", begin)
    kinds = [dist.isend, dist.irecv, dist.isend, dist.irecv]
    handles = group.batch([Mock(op=kind, group_peer=0, tag=tag) for tag, kind in enumerate(kinds)])
    assert [call.args[0].tag for call in begin.call_args_list] == [1, 3, 0, 2]
    assert handles == [0, 1, 2, 3]
