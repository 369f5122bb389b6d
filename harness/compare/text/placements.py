"""Says if a simulated twin places its workers or its memory on sockets in another way than its real run did."""

import math
from collections.abc import Iterator

from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.run import ComparedRun
from harness.compare.text.simulator import list_true_twins


def describe_placements(table: RankingTable) -> Iterator[tuple[str, str]]:
    """Yield a labelled sentence for each way in which the twins of a table differ, with the settings that mend it."""
    sentences = []
    for row in list_true_twins(table):
        real = row.first_cell.first_run
        simulated = row.last_cell.first_run
        changes = _find_matching_settings(real, simulated)
        if changes:
            memory = simulated.config["hardware"]["memory"]
            modelled = " and ".join(f"{name}={memory.get(name)}" for name in changes)
            fix = " ".join(f"hardware.memory.{name}={value}" for name, value in changes.items())
            difference = f"{simulated.machine} has {modelled}, unlike {real.machine} on its real sockets"
            sentences.append(f"{difference}: to match them, simulate with {fix}")
    for sentence in dict.fromkeys(sentences):
        yield "placement", sentence


def _find_matching_settings(real: ComparedRun, simulated: ComparedRun) -> dict[str, object]:
    """Return the values of `hardware.memory` that would make a twin match its real run; none on one NUMA node."""
    hardware = real.config.get("hardware", {})
    memory = simulated.config.get("hardware", {}).get("memory")
    cores = real.manifest.get("facts", {}).get("topology") or ()
    socket_of_node = {core.get("node"): core["socket"] for core in reversed(cores)}  # a node's first core decides
    if not memory or len(socket_of_node) < 2 or "memory_policy" not in hardware:
        return {}
    policy, _, node = hardware["memory_policy"].partition(":")
    if node:  # real memory is bound to a NUMA node, simulated memory to a socket
        policy += f":{socket_of_node[int(node)]}"
    sockets = len({core["socket"] for core in cores})
    pin_policy = hardware.get("pin_policy", "spread")
    matching = {"sockets": sockets, "pin_policy": pin_policy, "memory_policy": policy}
    if sockets != memory.get("sockets") or pin_policy != "spread":
        matching["cores_per_socket"] = math.ceil(len(cores) / sockets)
    return {name: value for name, value in matching.items() if memory.get(name) != value}
