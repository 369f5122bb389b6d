"""Sends tokens to the workers that hold their experts, and the results back (GShard: Lepikhin et al., ICLR 2021).

    all-to-all  how many rows each worker gets
    all-to-all  the rows, and for each its experts and their weights          dispatch
                this worker's experts compute
    all-to-all  their weighted results, which each token adds up              combine

A row is a token for one of its experts, as in Megatron-LM's all-to-all dispatcher. Alternatively a token goes to each
destination once, and the receiver copies it, as in DeepEP (DeepSeek-V3, arXiv:2412.19437, section 3.2.2). That takes
two hops if the workers fill several hosts: to the worker with the same local rank on each host, and from there within
the host. We deviate from DeepEP in that the second hop begins when the first has ended.

Fake tensors have no routing, so only the rows are sent, equally many to each worker.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple, override

import torch
import torch.distributed as dist
from torch.nn.functional import pad

from algorithms.parts.experts.load import Load
from algorithms.parts.tensor_parallel.activations import TensorGroup
from harness.problems.experts.grouped import first_of, has_values, through_experts
from harness.problems.experts.rows import added_up, copied, sorted_choices

Sizes = list[int] | None  # the number of rows for each worker, or from each; None if all have equally many


class Route(NamedTuple):
    """How a layer's tokens travel to its experts.

    Args:
        hops: the groups in which tokens are exchanged, one after the other. The product of their sizes is the number of
            workers.
        once: whether a token is sent once to each destination, and not once for each of its experts.
        load: the layer's number of experts, and the expected routing, which gives the sizes of fake messages.
        sharing: the tensor-parallel group, if all its workers have the same tokens. Each worker then sends only its
            part of the tokens.
    """

    hops: Sequence[dist.ProcessGroup]
    once: bool
    load: Load
    sharing: TensorGroup | None


def through_split_experts(
    module: Any, route: Route, tokens: torch.Tensor, chosen: torch.Tensor, weights: torch.Tensor
) -> torch.Tensor:
    """Return the weighted sum of each token's expert outputs, shape (tokens, width). Other ranks hold some experts."""
    group = route.sharing
    if group is None:
        call = _ExpertCall(module, route, *chosen.shape)
        return call.run_hops(route.hops, route.load.experts, tokens, chosen, weights)
    count = len(tokens)
    # All workers of the group have the same tokens, so each one sends an equal part of them.
    missing = (0, 0, 0, -len(tokens) % group.size)  # the argument of `pad`: rows to append, so that the parts are equal
    if any(missing):
        tokens = pad(tokens, missing)
        chosen = pad(chosen, missing, value=-1)  # a padding token chooses no expert
        weights = pad(weights, missing)
    local = [group.cut_positions(tensor[None])[0] for tensor in (tokens, chosen, weights)]
    return group.join_positions(through_split_experts(module, route._replace(sharing=None), *local)[None])[0, :count]


class _ExpertCall(NamedTuple):
    """One call of an expert layer, with the number of this worker's tokens and of the experts that each one chooses."""

    module: Any
    route: Route
    num_tokens: int
    per_token: int

    def run_hops(
        self,
        hops: Sequence[dist.ProcessGroup],
        experts: int,
        rows: torch.Tensor,
        choices: torch.Tensor,
        weights: torch.Tensor,
    ) -> torch.Tensor:
        """Send rows over the remaining hops to the experts 0 .. `experts` - 1, and return the results.

        `choices` has the indices of each row's experts, and `weights` their weights. Both have shape (rows, choices).
        """
        load = self.route.load
        once = self.route.once
        senders_tokens = self.num_tokens * load.experts // experts  # the number of tokens that the rows come from
        if not hops:
            expected = senders_tokens * load.choices(experts, self.per_token)
            return through_experts(self.module, rows, choices, weights, expected)
        group = hops[0]
        span = experts // group.size()  # the number of experts that are reached through each worker of this hop
        # Sort the choices by their destination, and drop those that are not sent.
        peers = _find_peers(choices, span, group.size(), once)
        order, counts = sorted_choices(peers, group.size())
        sent, received = _exchange_counts(counts, group)
        expected = senders_tokens * (load.reached if once else load.choices)(span, self.per_token)
        order = first_of(order, group.size() * max(1, round(expected)) if sent is None else sum(sent))
        sources = order // choices.shape[1]  # for each row that is sent, its index in `rows`
        if once:
            choices = choices[sources]
            weights = copied(weights, sources)
        else:
            choices = choices.flatten()[order, None]
            weights = copied(weights.flatten(), order)[:, None]
        # The routing has each row's choices, counted from the destination's first expert, and their weights.
        wide = torch.promote_types(weights.dtype, torch.float32)  # this dtype holds the indices of experts exactly
        routing = torch.stack([(choices - span * peers.flatten()[order, None]).to(wide), weights.to(wide)], 1)
        # Dispatch the rows, let the remaining hops compute them, and combine the results.
        if sent is None:  # fake tensors have no routing to send
            (remote_rows,) = _AllToAll.apply(group, sent, received, copied(rows, sources))
        else:
            remote_rows, routing = _AllToAll.apply(group, sent, received, copied(rows, sources), routing)
        remote_rows = self.run_hops(hops[1:], span, remote_rows, routing[:, 0].long(), routing[:, 1])
        (remote_rows,) = _AllToAll.apply(group, received, sent, remote_rows)
        return added_up(remote_rows, sources, len(rows))


def _find_peers(choices: torch.Tensor, span: int, size: int, once: bool) -> torch.Tensor:
    """Return the destination of each choice; `size` if it is not in this group, or repeats an earlier destination."""
    peers = choices // span
    is_left_out = (peers < 0) | (peers >= size)
    if once:
        is_left_out = is_left_out | (peers[:, :, None] == peers[:, None, :]).tril(-1).any(2)
    return peers.masked_fill(is_left_out, size)


def _exchange_counts(counts: torch.Tensor, group: dist.ProcessGroup) -> tuple[Sizes, Sizes]:
    """Return the number of rows that this worker sends to each worker, and the number that it receives from each."""
    if not has_values(counts):
        return None, None
    received = torch.empty_like(counts)
    dist.all_to_all_single(received, counts, group=group)
    return counts.tolist(), received.tolist()


def _exchange_rows(group: dist.ProcessGroup, sent: Sizes, received: Sizes, rows: torch.Tensor) -> torch.Tensor:
    arrived = rows.new_empty(len(rows) if received is None else sum(received), *rows.shape[1:])
    dist.all_to_all_single(arrived, rows.contiguous(), received, sent, group)
    return arrived


class _AllToAll(torch.autograd.Function):
    """An all-to-all of the rows of several tensors. All workers send the gradients back in the same order."""

    @staticmethod
    @override
    def forward(ctx: Any, group: Any, sent: Sizes, received: Sizes, *tensors: torch.Tensor) -> tuple[torch.Tensor, ...]:
        ctx.way_back = group, received, sent
        return tuple(_exchange_rows(group, sent, received, tensor) for tensor in tensors)

    @staticmethod
    @override
    def backward(ctx: Any, *gradients: torch.Tensor) -> tuple[torch.Tensor | None, ...]:
        group, sent, received = ctx.way_back
        pairs = zip(gradients, ctx.needs_input_grad[3:], strict=True)
        returned = [_exchange_rows(group, sent, received, gradient) if needs else None for gradient, needs in pairs]
        return None, None, None, *returned
