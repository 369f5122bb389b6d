"""Prints the collectives of the Ultra-Scale Playbook's cluster in the format of nccl-tests, for `measured.collectives`.

    python -m experiments.benchmarks.playbook_collectives > playbook.txt

The Playbook gives one rate for each number of hosts, at 256 MB (vinjn/nanotron-ultrascale-playbook at e3bcfc5c0b,
assets/data/benchmarks/pp_comm_bandwidth.html). We read it as the bus bandwidth.
"""

from collections.abc import Mapping

from hardware.simulated.network.measured import MESSAGE, TESTS, count_bus_bytes

SIZE_BYTES = 256 * 2**20
HOSTS = (1, 2, 4, 8, 16, 32, 64)
GIGABYTES_PER_S = {
    "all_reduce": (436.0, 361.7, 160.1, 99.6, 84.7, 64.9, 32.9),
    "all_gather": (249.8, 184.6, 119.0, 69.0, 55.0, 28.0, 11.0),
    "reduce_scatter": (249.7, 181.6, 115.8, 68.6, 54.5, 27.9, 11.1),
}


def format_test(kind: str, num_hosts: int, per_host: int, times_s: Mapping[int, float]) -> str:
    """Return what nccl-tests would print for a collective that takes these times, by size in bytes."""
    num_ranks = num_hosts * per_host
    lines = [f"# Collective test starting: {TESTS[kind]}"]
    for rank in range(num_ranks):
        lines.append(f"#  Rank {rank:2} Group  0 Pid {1000 + rank} on host{rank // per_host} device {rank % per_host}")
    lines.append("#  size  count  type  redop  root" + 2 * "  time  algbw  busbw  #wrong")  # out of place, and in place
    for size, time_s in times_s.items():
        num_parts = 1 if kind in ("all_reduce", MESSAGE) else num_ranks  # `MESSAGE` is a send with its receive
        count = size // 4 // num_parts  # the column has the floats of one part, of 4 bytes each
        bus_bytes = count_bus_bytes(kind, num_ranks, size)
        timing = f"{1e6 * time_s:.2f}  {size / time_s / 1e9:.2f}  {bus_bytes / time_s / 1e9:.2f}"  # us, GB/s, GB/s
        redop = "sum" if "reduce" in kind or kind == MESSAGE else "none"
        wrong_in_place = "N/A" if kind in ("all_to_all", MESSAGE) else "0"
        lines.append(f"  {size}  {count}  float  {redop}  -1  {timing}  0  {timing}  {wrong_in_place}")
    return "\n".join(lines) + "\n"


def main() -> None:
    """Print a test for each collective and each number of hosts."""
    for kind, rates in GIGABYTES_PER_S.items():
        for num_hosts, rate in zip(HOSTS, rates, strict=True):
            time_s = count_bus_bytes(kind, 8 * num_hosts, SIZE_BYTES) / rate / 1e9
            print(format_test(kind, num_hosts, per_host=8, times_s={SIZE_BYTES: time_s}))


if __name__ == "__main__":
    main()
