"""`worker.progress`: what a worker reports during a long piece of work, such as a trial of a search."""

from harness.core.contract.place import Place


class WorkerProgress:
    """Reports the progress of one worker between its calls of `worker.observe`."""

    def __init__(self, place: Place) -> None:
        self._place = place

    def advance(self, samples: int) -> None:
        """Advance the progress bar during a long piece of work, by samples that `worker.observe` will count later."""
        self._place.advance(samples)

    def publish(self) -> None:
        """Report the values of `worker.measure` and `worker.conclude` so far, so that an interrupted run keeps them."""
        self._place.publish()
