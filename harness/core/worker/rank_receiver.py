"""Records what a user's code passes to `wandb` while a rank trains: in its algorithm, loss, model or optimizer."""

from collections.abc import Mapping
from typing import Any, override

from harness.core.measuring.measures import USERS_SUMMARY, Conclusion
from harness.environment.wandb_calls.receivers import SUMMARY, Receiver
lazy from harness.core.worker import Worker


class RankReceiver(Receiver):
    """Passes the numbers of `wandb.log` to `worker.measure`, and the values of `wandb.summary` to the run's summary."""

    records = True

    def __init__(self, worker: Worker) -> None:
        super().__init__()
        self._worker = worker
        self._concluded: dict[str, Any] = {}

    @override
    def log(self, data: Mapping[str, Any]) -> None:
        for key, value in data.items():
            for number in self._read_numbers(key, value):
                self._worker.measure(key, float(number))  # a step counter needs no histogram

    @override
    def set_summary(self, key: str, value: Any) -> None:
        if not isinstance(value, str):
            numbers = self._read_numbers(key, value)
            if not numbers:
                return
            value = numbers[0] if len(numbers) == 1 else numbers
        self._concluded = self._concluded | {SUMMARY + key: value}  # a checkpoint may hold the earlier dict
        self._worker._place.measures[f"{USERS_SUMMARY}{self._worker.rank}"] = Conclusion(self._concluded)

    @override
    def note(self, sentence: str) -> None:
        self._worker._observer.curves.send_notice(sentence)

    def _read_numbers(self, key: str, value: Any) -> list[float]:
        numbers = self._worker._read_numbers(value)
        if numbers is None:
            fix = "log pictures and tables in a metric of the problem"
            self.note(f"wandb records only numbers during training, and {key} is none: {fix}")
        return numbers or []
