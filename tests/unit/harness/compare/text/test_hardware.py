"""One sentence says what each machine of a table is."""

from pathlib import Path

import composed
import pytest
from omegaconf import OmegaConf
from trained_runs import curve, write_trained

import twinclock
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import read_runs
from harness.compare.reports.upload import describe_comparison
from harness.compare.text.hardware import describe_runs

HOST = {"cpu": "AMD EPYC", "cores_usable": 2}
H100 = "NVIDIA H100 80GB HBM3"


def make_run(kind, machine, num_workers, hardware, **entries):
    manifest = {"kind": kind, "tags": ["ddp", machine], "num_workers": num_workers, "config": {"hardware": hardware}}
    return ComparedRun(Path(), manifest | entries, {})


def simulate(machine, num_workers, *settings):
    config = composed.config(f"hardware={machine}", f"hardware.num_workers={num_workers}", *settings)
    return make_run("simulated", machine, num_workers, OmegaConf.to_container(config.hardware, resolve=True))


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("sim_ethernet 8", "8 hosts with one core each, on Ethernet of 10 Gb/s"),
        ("sim_ethernet 2 hardware/compute=epyc_socket", "2 hosts with one CPU each, on Ethernet of 10 Gb/s"),
        ("sim_scaling 64", "64 hosts with one worker each, on Ethernet of 10 Gb/s"),
        ("sim_numa2 4", "one host with 2 sockets of 8 cores"),
        ("sim_dgx 4", f"one host with 4 {H100} GPUs"),
        ("sim_dgx 16", f"2 hosts with 8 {H100} GPUs each, on a network of 400 Gb/s for each worker"),
        ("sim_dgx 12", f"2 hosts with 4 to 8 {H100} GPUs each, on a network of 400 Gb/s for each worker"),
        ("sim_nvl72 4", "one rack with 4 NVIDIA GB200 GPUs"),
        ("sim_nvl72 144", "2 racks with 72 NVIDIA GB200 GPUs each, on a network of 400 Gb/s for each worker"),
        ("sim_ethernet 1", "one host with one core"),
        ("sim_ethernet 1 hardware.cores=2", "one host with 2 cores"),
        ("sim_sites 1", f"one host with one {H100} GPU"),
        (
            "sim_sites 16 hardware.network.hosts_per_site=2",
            f"2 hosts with 8 {H100} GPUs each, on a network of 400 Gb/s for each worker",
        ),
        ("sim_ring 4", "4 hosts with one core each, on a ring of 10 Gb/s"),
        ("sim_torus 4", "4 hosts with one core each, on a torus of 10 Gb/s"),
        (
            "sim_wan 2",
            "2 hosts with one core each, on a network of 1 Gb/s, in sites with uplinks of 40 Mb/s to 100 Mb/s",
        ),
        ("sim_edges 4", "2 hosts with 2 cores each, on a network of 1 Gb/s to 10 Gb/s"),
        ("sim_wan 6", "6 hosts with one core each, on a network of 1 Gb/s, in sites with uplinks of 40 Mb/s to 1 Gb/s"),
    ],
)
def test_a_simulated_machine_is_described_by_its_settings(command, words):
    machine, num_workers, *settings = command.split()
    assert describe_runs([simulate(machine, int(num_workers), *settings)]) == [f"{machine} simulates {words}."]


def test_one_worker_has_a_network_if_it_has_a_server():
    run = simulate("sim_ethernet", 1).changed(summary={"run/num_servers": 1})
    assert describe_runs([run]) == ["sim_ethernet simulates one host with one core, on Ethernet of 10 Gb/s."]


def test_one_real_worker_has_no_links():
    run = make_run("real", "mine", 1, {"network": {"bandwidth_bytes_per_s": 2.5e6}}, host=HOST)
    assert describe_runs([run]) == ["mine is one host with 2 cores of AMD EPYC."]


def test_swept_numbers_are_ranges():
    runs = [simulate("sim_sites", 16), simulate("sim_sites", 32, "hardware.network.site_bandwidth_bytes_per_s=1.25e7")]
    (sentence,) = describe_runs(runs)
    assert "2 to 4 hosts with 8 " in sentence
    assert sentence.endswith(", in 2 to 4 sites with links of 100 Mb/s to 1 Gb/s.")


@pytest.mark.parametrize(
    ("hardware", "entries", "words"),
    [
        ({}, {}, "one host with 2 cores of AMD EPYC"),
        ({}, {"num_hosts": 2}, "2 hosts with a total of 4 workers on AMD EPYC"),
        ({}, {"facts": {"devices": [{"name": "NVIDIA H200"}]}}, "one host with one NVIDIA H200 GPU"),
        (
            {"network": {"bandwidth_bytes_per_s": 2.5e6}},
            {},
            "one host with 2 cores of AMD EPYC, divided into 4 network namespaces with links of 20 Mb/s",
        ),
    ],
)
def test_a_real_machine_is_described_by_what_its_run_recorded(hardware, entries, words):
    assert describe_runs([make_run("real", "mine", 4, hardware, host=HOST, **entries)]) == [f"mine is {words}."]


def test_wandb_has_the_sentence_of_the_report(tmp_path):
    write_trained(tmp_path / "run", "ddp", curve(2))
    _, (part,) = describe_comparison(read_runs([tmp_path])[0])
    assert f"<dt>hardware</dt><dd>{dict(part.headlines)['hardware']}</dd>" in twinclock.compare(tmp_path).to_html()
