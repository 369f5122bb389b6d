"""What compiled functions keep for their backward pass, against what torch's own compiler would save.

The judge is AOTAutograd's min-cut partitioner with Inductor's decompositions, on fake tensors of the CPU.
"""

from concurrent.futures import ThreadPoolExecutor

import torch
import torch.nn.functional as F
from checking import run
from pytest import approx
from torch._functorch.aot_autograd import aot_function
from torch._functorch.partitioners import min_cut_rematerialization_partition
from torch._inductor.decomposition import select_decomp_table
from torch._subclasses.fake_tensor import FakeTensorMode

TOKENS, WIDTH = 512, 64


def capped_loss(states, up, down):
    targets = torch.zeros(TOKENS, dtype=torch.long, device=states.device)
    return F.cross_entropy((30 * torch.tanh(states @ up / 30)).float(), targets)


def gelu_block(states, up, down):
    return states + F.gelu(F.layer_norm(states, (WIDTH,)) @ up) @ down


def squared_relu_block(states, up, down):
    return states + F.relu(F.rms_norm(states, (WIDTH,)) @ up).square() @ down


def swiglu_block(states, up, down):
    wide = states.float()
    normed = (wide * torch.rsqrt(wide.pow(2).mean(-1, keepdim=True) + 1e-6)).bfloat16()
    return states + (F.silu(normed @ up) * (normed @ down.T)) @ down


def three_blocks(states, up, down):
    for block in (gelu_block, squared_relu_block, swiglu_block):
        states = block(states, up, down)
    return capped_loss(states, up, down)


def inputs(device):
    shapes = (TOKENS, WIDTH), (WIDTH, 4 * WIDTH), (4 * WIDTH, WIDTH)
    return [torch.ones(shape, dtype=torch.bfloat16, device=device, requires_grad=True) for shape in shapes]


def saved_bytes(function):
    """Return the bytes that the partitioner's forward graph returns: its result, and what it saves."""
    found = {}

    def count(graph, _):
        given = {node.meta["val"].untyped_storage()._cdata for node in graph.graph.find_nodes(op="placeholder")}
        storages = [node.meta["val"].untyped_storage() for node in graph.graph.output_node().args[0]]
        found.update({each._cdata: each.nbytes() for each in storages if each._cdata not in given})
        return graph

    def partition(*arguments, **options):
        return min_cut_rematerialization_partition(*arguments, **options, compiler="inductor")

    with FakeTensorMode():
        aot_function(function, count, partition_fn=partition, decompositions=select_decomp_table())(*inputs("cpu"))
    return sum(found.values())


def held_bytes(function):
    given = inputs("cuda")
    before = torch.cuda.memory_allocated()
    result = function(*given)
    assert result.requires_grad
    return torch.cuda.memory_allocated() - before


def check_compiled_functions_keep_what_the_partitioner_saves():
    for function in (capped_loss, gelu_block, squared_relu_block, swiglu_block, three_blocks):
        with ThreadPoolExecutor(1) as thread:  # the simulator does not watch other threads
            saved = thread.submit(saved_bytes, function).result()
        assert held_bytes(torch.compile(function)) == approx(saved, abs=2 * 512), function  # blocks of two scalars


run(globals())
