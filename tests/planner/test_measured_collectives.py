"""`measured.collectives`: reading the output of nccl-tests, and collectives that take the measured times."""

import re
from collections.abc import Mapping
from pathlib import Path

import numpy as np
import pytest
from composed import execution, unchecked

from hardware.simulated.communication.plan_cache import PlanCache
from hardware.simulated.machine import Simulated
from hardware.simulated.network.links import SharedLinks
from hardware.simulated.network.measured import KINDS, MESSAGE, TESTS, count_bus_bytes
from hardware.simulated.network.nccl_tests import read_timings
from hardware.simulated.prediction.collapse.links import _Quiet
from harness.errors import UserError
from harness.terminal.guesses import describe_missing_tests

MIB = 2**20
TIMES_S = {1024: 1e-4, MIB: 3e-4, 256 * MIB: 1e-2}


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


TABLE = format_test("all_reduce", 2, 8, TIMES_S)
LOG = "host0:21:27 [0] NCCL INFO comm 0x7f rank 0 nranks 16 cudaDev 0 - Init COMPLETE\n"


def drop_names(text):
    return re.sub("# Collective.*\n", "", text)


def drop_roots(text):
    return re.sub(r"  (root|-1|none)\b| Group  0", "", drop_names(text)).replace("  0  ", "  2e-07  ")


def log_inside_rows(text):
    return re.sub(r"(?=(  \d+\.\d\d){3})", 2 * LOG, text)


FORMS = {
    "recent": str,
    "without names": drop_names,
    "without roots": drop_roots,
    "mpirun": lambda text: re.sub("(?m)^", "[1,0]<stdout>:", drop_names(text)),
    "srun": lambda text: re.sub("(?m)^", " 0: ", drop_roots(text)),
    "dated": lambda text: re.sub("(?m)^", "2025-01-02 10:11:12 ", text),
    "NCCL_DEBUG": lambda text: drop_names(text).replace("\n", "\n" + LOG),
    "a log inside rows": lambda text: log_inside_rows(drop_names(text)),
    "a log inside old rows": lambda text: re.sub("(?m)^", "[0] ", log_inside_rows(drop_roots(text))),
    "times of iterations": lambda text: re.sub(r"(\.\d\d  (0|N/A))(?=\s)", r"\1  9.10  9.90  9.80  1.20", text),
    "unchecked": lambda text: re.sub(r"(?<=\.\d\d)  0(?=\s)", "  N/A", text),
    "Windows": lambda text: "\ufeff" + text.replace("\n", "\r\n"),
    "cut short": lambda text: text + "  536870912  134217728  float  sum  -1  200",
    "empty rows": lambda text: text + "  0  0  float  sum  -1  0.13  0.00  0.00  0  0.12  0.00  0.00  0\n",
}


@pytest.fixture
def save(tmp_path):
    def write(text, name="nccl.txt"):
        (tmp_path / name).write_bytes(text.encode())
        return tmp_path / name

    return write


def build_hardware(file: Path | str) -> Simulated:
    """Return GPUs whose collectives take the times of this file."""
    return unchecked("hardware=sim_dgx", "problem=transformer_8b", f"measured.collectives={file}").hardware


def time_groups(hardware, kind, size_bytes, *groups):
    """Return when the last of some concurrent exchanges on 64 GPUs ends."""
    engine = _Quiet()
    links = SharedLinks(hardware.network, engine, 64)
    ends_s = []
    for devices in map(np.array, groups):
        plan = PlanCache(hardware.network, 64).get(hardware.protocol, kind, size_bytes, 0, None, devices)
        links.carry(plan, devices, lambda ranks: ends_s.append(engine.env.now))
    engine.env.run()
    return max(ends_s)


@pytest.mark.parametrize("form", FORMS)
def test_every_form_of_the_output_gives_the_same_times(save, form):
    found = read_timings(save(FORMS[form]("".join(format_test(kind, 2, 4, TIMES_S) for kind in KINDS))))
    assert [(each.kind, each.num_hosts, each.num_ranks) for each in found] == [(kind, 2, 8) for kind in sorted(KINDS)]
    for each in found:
        assert dict(zip(each.sizes_bytes, each.times_s, strict=True)) == pytest.approx(TIMES_S)


def test_a_folder_gives_the_median_of_repeated_tests_and_other_tests_are_left_out(save):
    for number, time_s in enumerate((1.0, 9.0, 2.0)):
        save(format_test("all_reduce", 2, 8, {MIB: time_s}), f"{number}.txt")
    (found,) = read_timings(save(drop_names(TABLE).replace("  -1", "  0"), "reduce.txt").parent)
    assert found.times_s == pytest.approx([2.0])


def test_the_file_name_tells_an_unchecked_all_gather_from_an_all_to_all(save):
    text = drop_names(FORMS["unchecked"](format_test("all_gather", 2, 8, TIMES_S)))
    assert read_timings(save(text, "AllGather.log"))[0].kind == "all_gather"
    with pytest.raises(UserError, match="all_gather or alltoall in its name"):
        read_timings(save(text))


MISTAKES = {
    "has no table": "a note",
    "several GPUs": format_test("all_reduce", 1, 1, TIMES_S),
    "keep the whole output": re.sub("#  Rank  3.*\n", "", TABLE),
    "NCCL_TESTS_SPLIT": TABLE.replace("Group  0", "Group  1", 8),
    "report_cputime": TABLE.replace("time", "cputime"),
    "does not fit": TABLE.replace("10000.00", "10.00"),
}


@pytest.mark.parametrize("words", MISTAKES)
def test_a_table_that_would_be_misread_is_refused(save, words):
    with pytest.raises(UserError, match=rf"^measured.collectives=.*nccl.txt .*{words}"):
        read_timings(save(MISTAKES[words]))


@pytest.mark.parametrize(("kind", "num_hosts"), [("all_reduce", 1), *((kind, 4) for kind in KINDS)])
def test_a_measured_collective_takes_its_measured_time(save, kind, num_hosts):
    hardware = build_hardware(save(format_test(kind, num_hosts, 8, TIMES_S)))
    for size_bytes, time_s in TIMES_S.items():
        assert time_groups(hardware, kind, size_bytes, range(8 * num_hosts)) == pytest.approx(time_s)


def test_other_sizes_groups_and_kinds_get_the_measured_bus_bandwidth(save):
    """The tolerance is for the latency, which is 1% of the measured time."""
    hardware = build_hardware(save(TABLE))
    rate = 2 * 256 * MIB * 15 / 16 / 1e-2
    size = 1024 * MIB
    assert time_groups(hardware, "all_gather", size, range(32)) == pytest.approx(size * 31 / 32 / rate, rel=0.02)
    rails = [(rank, rank + 8) for rank in range(8)]
    assert time_groups(hardware, "all_reduce", size, *rails) == pytest.approx(8 * size / rate, rel=0.02)
    assert time_groups(hardware, "message", size, *rails) == pytest.approx(8 * size / rate, rel=0.02)
    assert time_groups(hardware, "all_reduce", size, range(16), range(16)) == pytest.approx(8e-2, rel=0.02)
    assert time_groups(hardware, "all_reduce", size, range(8)) == time_groups(
        build_hardware("null"), "all_reduce", size, range(8)
    )


def test_rates_are_interpolated_between_numbers_of_hosts(save):
    hardware = build_hardware(save(TABLE + format_test("all_reduce", 8, 8, {256 * MIB: 4e-2})))
    assert 1.2e-2 < time_groups(hardware, "all_reduce", 256 * MIB, range(32)) < 3e-2


def test_the_tree_between_two_hosts_does_not_make_the_cards_of_more_hosts_faster(save):
    hardware = build_hardware(
        save(format_test("all_reduce", 2, 8, {1024 * MIB: 3e-3}))
    )  # 670 GB/s, over cards of 400 GB/s
    assert time_groups(hardware, "all_reduce", 1024 * MIB, range(16)) == pytest.approx(3e-3)
    assert time_groups(hardware, "all_reduce", 1024 * MIB, range(64)) > 2 * 1024 * MIB * 63 / 64 / 4e11


def test_two_gpus_do_not_get_the_rate_that_the_switch_gives_eight(save):
    hardware = build_hardware(save(format_test("all_reduce", 1, 8, {1024 * MIB: 4e-3})))  # a bus bandwidth of 470 GB/s
    assert time_groups(hardware, "all_reduce", 1024 * MIB, (0, 1)) > 1024 * MIB / 3.708e11


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ("hardware=sim_cpu", "with NCCL"),
        ("hardware=cpu", "simulated"),
        ("hardware.network.devices_per_host=4", "least 8"),
    ],
)
def test_hardware_that_cannot_have_been_measured_is_refused(save, setting, words):
    with pytest.raises(UserError, match=words):
        unchecked("hardware=sim_dgx", setting, "problem=transformer_8b", f"measured.collectives={save(TABLE)}")


def test_a_message_takes_the_time_of_sendrecv_perf(save):
    for text in (format_test("message", 2, 8, TIMES_S), drop_names(format_test("message", 2, 8, TIMES_S))):
        hardware = build_hardware(save(text))
        for size_bytes, time_s in TIMES_S.items():
            assert time_groups(hardware, "message", size_bytes, (0, 8)) == pytest.approx(time_s)


def test_a_run_asks_for_the_tests_that_are_missing_or_cut_off(save):
    def ask(*tables):
        file = save("".join(tables))
        model = "problem=transformer_8b", "problem.layers=1", "hardware=sim_dgx", "hardware.num_workers=16"
        done = execution("algorithm=fsdp", *model, f"measured.collectives={file}")
        return describe_missing_tests(done.metrics)

    gathers = format_test("all_gather", 2, 8, TIMES_S)
    sentence = ask(TABLE, format_test("all_gather", 2, 8, {1024: 1e-4, 65536: 1.1e-4}))
    assert re.search(r"all_gather_perf on 2 hosts up to [\d,]+ MiB \(its table ends at 64 KiB\)", sentence)
    assert re.search(r"reduce_scatter_perf on 2 hosts up to [\d,]+ MiB$", sentence)
    assert "all_reduce_perf" not in sentence
    assert not ask(gathers, format_test("reduce_scatter", 2, 8, TIMES_S))
