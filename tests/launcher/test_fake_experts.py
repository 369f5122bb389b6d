"""`--fake` routes tokens evenly to experts, however a script counts them."""

import pytest

COUNTING = """
    import os, torch, torch.distributed as dist, torch.nn.functional as F
    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group("nccl")
    E, made_up = 8, torch.rand(10**5, device="cuda").mean()

    def counts(scores, weights, chosen):
        flat = chosen.flatten()
        yield torch.zeros_like(scores, dtype=torch.bool).scatter_(-1, chosen, True).sum(0)
        yield torch.zeros_like(scores).int().scatter(1, chosen, 1).bool().sum(0)
        yield torch.zeros_like(scores).scatter(1, chosen, 1.0).sum(0)
        yield (torch.zeros_like(scores).scatter(1, chosen, weights) != 0).sum(0)
        yield torch.full_like(scores, -1).scatter_(1, chosen, 0).add(1).cumsum(0)[-1]
        yield scores.new_zeros(E).scatter_add_(0, flat, torch.ones_like(flat, dtype=scores.dtype))
        yield F.one_hot(chosen, E).float().sum((0, 1))
        yield torch.tensor([len(torch.where(mask)[0]) for mask in F.one_hot(chosen, E).permute(2, 1, 0)])
        yield flat.bincount(minlength=E)
        yield torch.histc(flat, E, 0, E)
        yield torch.histc(flat.float(), E, 0, E)
        yield flat[flat.argsort(stable=True)].unique_consecutive(return_counts=True)[1]
        yield flat.float().sort().values.long().unique_consecutive(return_counts=True)[1]

    for tokens in (16, 3 * 2**13):  # scores with placeholders, and without any values
        scores = (made_up * torch.rand(E, device="cuda")).repeat(tokens, 1).softmax(-1)
        ordered = scores.sort(descending=True)
        for weights, chosen in (
            scores.topk(2),
            scores.max(-1, keepdim=True),
            (scores[:, :1], scores.argmax(-1)[:, None]),
            (ordered.values[:, :3], ordered.indices[:, :3].contiguous()),
        ):
            for idiom, found in enumerate(counts(scores, weights, chosen)):
                assert found.tolist() == [chosen.numel() // E] * E, (tokens, chosen.shape, idiom, found)

    sent = scores.topk(2).indices.flatten().bincount()
    received = torch.empty_like(sent)
    dist.all_to_all_single(received, sent)
    rows = torch.rand(2 * tokens, 16, device="cuda", dtype=torch.bfloat16)
    arrived = rows.new_empty(received.sum().item(), 16)
    dist.all_to_all_single(arrived, rows, received.view(2, -1).sum(1).tolist(), sent.view(2, -1).sum(1).tolist())
    offsets = received.view(2, -1).sum(0).cumsum(0, dtype=torch.int32)
    print(offsets.tolist(), list(torch._grouped_mm(arrived, rows.new_ones(4, 16, 32), offsets).shape))

    true_here = sent.sum() if dist.get_rank() else torch.tensor(0, device="cuda")
    dist.all_reduce(true_here)
    passed_on = torch.tensor(0, device="cuda")
    dist.recv(passed_on, 0) if dist.get_rank() else dist.send(true_here, 1)
    dist.broadcast(passed_on, 1)
    rows.split([passed_on.item(), 1])
"""


@pytest.mark.slow
def test_all_ways_to_count_tokens_agree_and_an_error_names_the_last_placeholder(launch):
    done = launch(COUNTING, "--hardware sim_dgx --num-workers 2 --fake")
    assert done.lines == ["[rank0] [12288, 24576, 36864, 49152] [49152, 32]"], done.words
    place = f"train.py:{len(COUNTING.splitlines())}"
    assert f"a placeholder of --fake may have caused this: {place} was given 49152" in done.summary["run/error"]
