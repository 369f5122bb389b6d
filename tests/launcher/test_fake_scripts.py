"""`--fake`: the times and the memory of a run with values, at sizes that this machine cannot hold."""

import pytest

START = """
    import os, torch, torch.distributed as dist
    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group("nccl")
"""
TRAIN = f"""{START}
    from torch.distributed.fsdp import fully_shard
    model = torch.nn.Sequential(torch.nn.Embedding(300, 256), torch.nn.LayerNorm(256), torch.nn.Linear(256, 300)).cuda()
    model = WRAP(model)
    optimizer = torch.optim.AdamW(model.parameters())
    while True:
        tokens = torch.randint(300, (128,)).cuda()
        loss = torch.nn.functional.cross_entropy(model(tokens), tokens)
        loss.backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        assert torch.isfinite(loss)
        optimizer.step()
        optimizer.zero_grad()
"""
GPUS = "--hardware sim_dgx --num-workers"
SAME = ("perf/step_s", "perf/compute_frac", "comm/bytes_total", "mem/device_peak_bytes_max")


@pytest.mark.slow
@pytest.mark.parametrize("wrap", ["fully_shard", "torch.nn.parallel.DistributedDataParallel"])
def test_times_bytes_and_memory_are_those_of_the_run_with_values(launch, wrap):
    fake, valued = (launch(TRAIN.replace("WRAP", wrap), f"{GPUS} 2 {flag}") for flag in ("--fake", "--steps 4"))
    assert (fake.status, valued.status) == (0, 0), fake.words
    assert [fake.summary[key] for key in SAME] == pytest.approx([valued.summary[key] for key in SAME], rel=1e-9)
    assert fake.summary["predicted/reads"] == [{"place": "train.py:15", "given": "True", "count": 4}]
    assert fake.records[0].manifest()["pair_id"] == valued.records[0].manifest()["pair_id"]


@pytest.mark.slow
def test_tensors_take_the_memory_of_the_gpu_and_none_of_this_machine(launch):
    text = f"""{START}
    import resource
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    weights = torch.ones(15 * 10**9, device="cuda")
    dist.all_reduce(weights)
    print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < 500_000)  # in kB
    weights + 1
    """
    done = launch(text, f"{GPUS} 2 --fake")
    assert done.lines == ["[rank0] True"] and done.status == 1 and "CUDA out of memory" in done.summary["run/error"]


def test_reads_of_fake_values_are_reported_and_those_of_real_values_are_not(launch):
    text = """\
    import torch, torch.distributed as dist
    dist.init_process_group("gloo")
    large, count = torch.randn(1000, 100), torch.tensor([dist.get_rank() + 1.0])
    dist.all_reduce(count)
    print(count.item(), torch.arange(10**5).sum().item(), large[torch.arange(1000) < 7].shape[0])
    mixed = large.sum() if dist.get_rank() else torch.zeros(())
    dist.all_reduce(mixed)
    print(mixed.item())
    print(large[0, :2].tolist())
    print(large[large > 0].shape[0])
    print(large.topk(5).indices.flatten().bincount().unique().tolist())
    torch.save({"weights": large}, "model.pt")
    """
    done = launch(text, "--num-workers 2 --fake")
    assert [line[8:] for line in done.lines] == ["3.0 4999950000 7", "1.0", "[1.0, 1.0]", "100000", "[50]"], done.words
    assert [read["place"] for read in done.summary["predicted/reads"]] == [f"train.py:{n}" for n in (8, 9, 10, 11)]
    assert (
        "--fake has no values to save" in done.words
        and not (done.records[0].directory.parents[2] / "model.pt").exists()
    )


@pytest.mark.slow
def test_a_block_mask_too_large_to_compute_has_its_true_blocks(launch):
    text = """\
    import torch
    from torch.nn.attention.flex_attention import BlockMask, create_block_mask, flex_attention
    documents = torch.arange(2**15, device="cuda") // 2048
    mask = create_block_mask(lambda b, h, q, k: (q >= k) & (documents[q] == documents[k]), None, None, 2**15, 2**15)
    print(mask.kv_num_blocks.sum().item(), mask.full_kv_num_blocks.sum().item(), mask.full_q_num_blocks.sum().item())
    query = torch.ones(1, 1, 2**15, 64, device="cuda")
    flex_attention(query, query, query, block_mask=mask)
    counts = torch.rand_like(query)[0, 0, ::128, 0].int()[None, None]
    flex_attention(query, query, query, block_mask=BlockMask.from_kv_blocks(counts, mask.kv_indices))
    """
    done = launch(text, f"{GPUS} 1 --fake")
    below_diagonals = 16 * (16 * 15 // 2)  # 16 documents of 16 blocks
    assert done.lines == [f"[rank0] 256 {below_diagonals} {below_diagonals}"], done.words
    assert done.words.count("BlockMask without true values") == 1 and "timed for 100.0% of all blocks" in done.words


@pytest.mark.slow
def test_a_scripts_own_fake_tensors_take_memory_and_their_dtensors_communicate(launch):
    text = f"""{START}
    from torch._subclasses.fake_tensor import FakeTensorMode
    from torch.distributed.tensor import DTensor, Partial, init_device_mesh
    with FakeTensorMode():
        weights = torch.ones(8 * 10**9, device="cuda")
        print(torch.cuda.memory_allocated())
        del weights
        print(torch.cuda.memory_allocated())
        mesh = init_device_mesh("cuda", (2,))
        DTensor.from_local(torch.ones(10**9, device="cuda"), mesh, [Partial()]).full_tensor()
    """
    done = launch(text, f"{GPUS} 2")
    assert done.lines == ["[rank0] 32000000000", "[rank0] 0"] and done.status == 0, done.words
    assert done.summary["comm/bytes_total"] == 2 * 4e9 and done.summary["perf/comm_frac"] > 0.1
