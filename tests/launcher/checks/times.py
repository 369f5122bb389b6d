"""What takes time on a simulated GPU, for one rank of sim_dgx. The GPU's memory is slow, so that kernels are long."""

import io
import json
import sys
import time
from pathlib import Path

import torch
import torch.nn.functional as F
from checking import run, seconds
from pytest import approx, raises, warns
from torch.nn.attention.flex_attention import create_block_mask, flex_attention
from torch.utils.data import DataLoader

LAUNCH_S = 1.1e-5  # of h100.yaml
large, small = torch.ones(2**20, device="cuda"), torch.ones(4, device="cuda")
KERNEL_S = seconds(large.neg_)
assert KERNEL_S > 100 * LAUNCH_S


def check_streams_share_the_gpu():
    def on_four_streams():
        for _ in range(4):
            with torch.cuda.Stream() as stream:
                large.neg_()
            torch.cuda.current_stream().wait_stream(stream)
        torch.cuda.current_stream().synchronize()

    assert seconds(on_four_streams, synchronize=False) == approx(4 * KERNEL_S, abs=4 * LAUNCH_S)


def check_copies_run_beside_kernels_but_not_beside_each_other():
    pinned = torch.ones(2**22).pin_memory()

    def copy():
        with torch.cuda.Stream():
            pinned.cuda(non_blocking=True)

    copy_s = seconds(copy)
    assert seconds(lambda: (large.neg_(), copy())) == approx(KERNEL_S)
    assert seconds(lambda: (copy(), copy())) == approx(2 * copy_s, abs=2 * LAUNCH_S) and copy_s > 10 * LAUNCH_S


def check_the_host_waits_where_it_needs_a_value():
    mask, indices, square = small > 0, small.long(), torch.eye(2, device="cuda")

    def waits(work):
        return seconds(lambda: (large.neg_(), work()), synchronize=False) > KERNEL_S / 2

    waiting = (
        *(small.tolist, small.unique, small.nonzero, indices.bincount, square.inverse, small.__repr__),
        *(lambda: small[mask], lambda: small[[0, 1]], lambda: small.index_put_((mask,), small.clone())),
        *(lambda: small.repeat_interleave(indices), lambda: F.one_hot(indices), lambda: small.histc()),
        *(lambda: torch.tensor([1.0], device="cuda"), lambda: torch.save(small, io.BytesIO())),
    )
    going_on = (
        *(lambda: small[indices], lambda: small.__setitem__(mask, 1.0), lambda: small.histc(2, 0, 2)),
        *(lambda: small.repeat_interleave(indices, output_size=4), lambda: F.one_hot(indices, 2)),
        *(lambda: torch.ones(4).cuda(non_blocking=True), lambda: torch.ones(1).item()),
    )
    wrong = [at for at, work in enumerate(waiting + going_on) if waits(work) != (at < len(waiting))]
    assert not wrong, wrong


def check_a_loop_that_polls_an_event_ends_with_it():
    def poll():
        large.neg_()
        event = torch.cuda.current_stream().record_event()
        while not event.query():
            pass

    assert seconds(poll) == approx(KERNEL_S, rel=3e-3)  # the last look is late by up to 0.1% and one microsecond


def check_waits_are_reported_in_debug_mode():
    torch.cuda.set_sync_debug_mode("warn")
    with warns(UserWarning, match="synchronizing CUDA operation"):
        small.cpu()
    torch.cuda.set_sync_debug_mode("error")
    with raises(RuntimeError, match="synchronizing CUDA operation"):
        small.sum().item()
    torch.cuda.set_sync_debug_mode("default")


def check_meta_tensors_cost_only_their_calls():
    assert seconds(lambda: torch.nn.Linear(2**15, 2**15, device="meta")) <= 5 * LAUNCH_S


def check_attention_keeps_no_scores():
    query = torch.ones(1, 2, 256, 8, device="cuda", dtype=torch.half, requires_grad=True)
    key, padding = query[:, :1].detach(), torch.ones(1, 1, 1, 256, dtype=torch.bool, device="cuda")
    for attend in (
        lambda: F.scaled_dot_product_attention(query, key, key, padding, dropout_p=0.1, enable_gqa=True),
        lambda: flex_attention(query, query, query),
    ):
        torch.cuda.reset_peak_memory_stats()
        before = torch.cuda.memory_allocated()
        attend().sum().backward()
        assert torch.cuda.max_memory_allocated() - before < 256 * 256 * 2  # half of the scores


def check_flex_attention_skips_masked_blocks():
    query = torch.ones(1, 2, 256, 8, device="cuda", dtype=torch.half)
    quarter = create_block_mask(lambda b, h, q, k: q // 64 == k // 64, None, None, 256, 256, BLOCK_SIZE=64)
    whole = create_block_mask(lambda b, h, q, k: q >= 0, None, None, 256, 256, BLOCK_SIZE=64)
    kernels_s = []
    for mask in (quarter, whole):
        with torch.profiler.profile() as profile:
            flex_attention(query, query, query, block_mask=mask)
        kernels_s += [it.device_time_total for it in profile.events() if it.name == "twinclock::flex_attention"]
    assert 3 * kernels_s[0] < kernels_s[1] < 4 * kernels_s[0]  # each has the latency of a kernel


def check_compiled_functions_are_fused_in_both_passes():
    class Chain(torch.nn.Module):
        def forward(self, tensor):
            return tensor.neg().neg().neg().neg()

    def passes_s(model):
        leaf, outputs = large.detach().requires_grad_(), []
        forward_s = seconds(lambda: outputs.append(model(leaf)))
        return [forward_s, seconds(lambda: outputs[0].backward(large))]

    compiled = torch.compile(Chain())
    assert (found_s := passes_s(compiled)) == approx([KERNEL_S] * 2, rel=0.05), found_s
    assert isinstance(compiled._orig_mod, Chain)
    assert passes_s(Chain()) == approx([4 * KERNEL_S] * 2, rel=0.05)  # launches take the rest


def check_inference_mode_costs_what_no_grad_does():
    layer, results = torch.nn.Linear(64, 64, device="cuda"), []

    def predict():
        states = layer(large.view(4, -1, 64)[:, :32]).half()[None]
        results.append(F.scaled_dot_product_attention(states, states, states).sum().item())

    assert seconds(torch.inference_mode()(predict)) == approx(seconds(torch.no_grad()(predict)), rel=1e-6)
    assert results[0] == results[1]
    with torch.inference_mode():
        made = small + 1
        assert not small[1:].is_inference()
    assert made[1:].is_inference()


def check_the_profiler_shows_virtual_time():
    with torch.profiler.profile(record_shapes=True) as profile, torch.profiler.record_function("twice"):
        large.neg_().neg_()
    rows = {row.key: row for row in profile.key_averages()}
    assert rows["twice"].cpu_time_total == approx(2e6 * LAUNCH_S) and rows["aten::neg_"].count == 2
    assert rows["twice"].device_time_total == approx(2e6 * (KERNEL_S - LAUNCH_S))
    assert "Self CUDA time total" in profile.key_averages(group_by_input_shape=True).table()
    profile.export_chrome_trace(path := f"{sys.argv[1]}/trace.json")
    assert len(json.loads(Path(path).read_text())["traceEvents"]) == 3


def slowly(batch):
    time.sleep(0.01)
    return torch.tensor(batch)


def check_workers_of_a_loader_take_time_beside_the_rank():
    def train(step_s, **options):
        for _ in DataLoader(range(8), collate_fn=slowly, **options):
            time.sleep(step_s)

    assert seconds(lambda: train(0.0, num_workers=2, pin_memory=True)) == approx(0.04, abs=1e-3)
    assert seconds(lambda: train(0.02, num_workers=1)) == approx(0.17, abs=1e-3)  # only the first batch is late


@torch.library.custom_op("own::negate", mutates_args=())
def negate(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.neg().neg().neg()


def check_an_operator_of_a_package_costs_what_it_calls():
    assert seconds(lambda: negate(large)) == approx(3 * KERNEL_S, abs=3 * LAUNCH_S)
    small.sort()  # has no price of its own; the test looks for it in the report


run(globals())
