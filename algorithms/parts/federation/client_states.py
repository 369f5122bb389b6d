"""The state that a client's device keeps between rounds, such as a control variate or a compression error.

Every worker can read the state, and so train any client: a client that was bound to one worker would have to queue
there. Reading is off the clock, because a real device never sends its state.
"""

from collections.abc import Mapping
from typing import Any

from harness.core.worker import Worker


class ClientStates:
    """One kind of state of all clients, called `name`. It never leaves a device, so it costs no run time or bytes."""

    def __init__(self, worker: Worker, name: str, num_clients: int) -> None:
        self._memory = worker.memory
        self._name = name
        self._saved_here = range(worker.rank, num_clients, worker.num_workers)  # the clients in its `state_dict`

    def get(self, client: int) -> Any:
        """Return a client's state; None if it has none yet."""
        return self._memory.get(f"{self._name} of client {client}")

    def put(self, client: int, state: Any) -> None:
        """Set a client's state. Call it before the client answers, since another worker may train it next."""
        self._memory.put(f"{self._name} of client {client}", state)

    def state_dict(self) -> dict[int, Any]:
        """Return this worker's part of the states, by client."""
        states = {client: self.get(client) for client in self._saved_here}
        return {client: state for client, state in states.items() if state is not None}

    def load_state_dict(self, states: Mapping[int, Any]) -> None:
        """Restore the result of `state_dict`."""
        for client, state in states.items():
            self.put(client, state)
