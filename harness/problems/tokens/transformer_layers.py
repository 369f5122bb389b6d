"""The layers of a transformer that predicts the next token, as in Llama 3 (Grattafiori et al., arXiv:2407.21783).

    Embedding      token -> vector
    Block          x + attention(norm(x)), then x + feed_forward(norm(x)): norms come first (Xiong et al., ICML 2020)
    Head           norm, then a score for every token; not tied to the embedding

Attention is causal, with rotary positions (Su et al., arXiv:2104.09864, section 3.4.2) and as many key-value heads as
wanted (Ainslie et al., EMNLP 2023); the feed-forward layer is SwiGLU (Shazeer, arXiv:2002.05202, equation 6); norms are
RMSNorm (Zhang and Sennrich, NeurIPS 2019). There are no biases, and no dropout. We deviate in that the halves of a
head's vector are rotated against each other, not its even and odd elements (a permutation of weights).

Each linear layer is a module of its own, and shapes are taken from its output, so that a worker with only some of the
heads, or some of the hidden units, can use these layers too.
"""

# B: batch, T: positions, W: width, H: this rank's heads, K: this rank's key-value heads, S: head size

from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import nn
from torch.nn.functional import scaled_dot_product_attention, silu

_EMBEDDED = 0.02  # standard deviation of initial embeddings; small, so that the blocks' outputs soon dominate


@dataclass(frozen=True)
class Sizes:
    """The sizes of a transformer. `LanguageModel` in next_token.py has the settings that they come from."""

    vocabulary: int  # the number of distinct tokens
    layers: int  # the number of transformer blocks
    width: int  # the size of the hidden states between blocks
    hidden: int  # the number of hidden units of a feed-forward layer
    heads: int  # width / heads must be even
    key_value_heads: int  # a divisor of `heads`
    context: int  # the number of tokens per sample
    rotary_base: float  # the wavelengths of rotary embeddings go from 2 pi up to nearly 2 pi times this
    norm_epsilon: float

    @property
    def head_size(self) -> int:
        """The length of a head's vector."""
        return self.width // self.heads

    @property
    def num_parameters(self) -> int:
        """The number of parameters of the whole model."""
        return self._in_products + self.vocabulary * self.width + (2 * self.layers + 1) * self.width

    @property
    def flops_per_sample(self) -> float:
        """Floating-point operations of a forward and backward pass, without recomputation.

        Per token there are 6 flops for each weight in matmuls (which excludes norms and the embedding), and 12 layers x
        width x context for attention (Chowdhery et al., arXiv:2204.02311, appendix B). By convention this counts all of
        attention, although causal attention needs only half of it.
        """
        attention = 12 * self.layers * self.width * self.context
        return self.context * (6.0 * self._in_products + attention)

    @property
    def _in_products(self) -> int:
        """The number of weights in matmuls: query and output, key and value, up, gate and down, and the head."""
        key_value = self.head_size * self.key_value_heads
        block = self.width * (2 * self.width + 2 * key_value + 3 * self.hidden)
        return self.layers * block + self.vocabulary * self.width


class Attention(nn.Module):
    """Causal self-attention over the heads whose weights this worker holds.

    Attributes:
        positions_of: under context parallelism, returns where this worker's positions lie in the sequence.
    """

    rotation: torch.Tensor
    positions_of: Callable[..., torch.Tensor] | None = None

    def __init__(self, sizes: Sizes, rotation: torch.Tensor, dtype: torch.dtype) -> None:
        super().__init__()
        self.head_size = sizes.head_size
        key_value = sizes.head_size * sizes.key_value_heads
        self.query = _build_linear(sizes.width, sizes.width, dtype)
        self.key = _build_linear(sizes.width, key_value, dtype)
        self.value = _build_linear(sizes.width, key_value, dtype)
        self.output = _build_linear(sizes.width, sizes.width, dtype)
        self.register_buffer("rotation", rotation, persistent=False)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (B, T, W) to (B, T, W). Under tensor parallelism the result is this worker's partial sum."""
        query, key, value = (
            project(x).unflatten(-1, (-1, self.head_size)).transpose(1, 2)
            for project in (self.query, self.key, self.value)
        )  # query: (B, H, T, S); key and value: (B, K, T, S)
        length = query.shape[2]
        positions = slice(length) if self.positions_of is None else self.positions_of(length, device=x.device)
        cosine, sine = self.rotation[:, positions]  # (T, S / 2) each
        query = _rotate_halves(query, cosine, sine)
        key = _rotate_halves(key, cosine, sine)
        mixed = scaled_dot_product_attention(query, key, value, is_causal=True, enable_gqa=True)
        return self.output(mixed.transpose(1, 2).flatten(2))


def _rotate_halves(x: torch.Tensor, cosine: torch.Tensor, sine: torch.Tensor) -> torch.Tensor:
    left, right = x.chunk(2, dim=-1)
    return torch.cat([left * cosine - right * sine, right * cosine + left * sine], dim=-1).to(x.dtype)


class FeedForward(nn.Module):
    """The feed-forward layer SwiGLU."""

    def __init__(self, sizes: Sizes, dtype: torch.dtype) -> None:
        super().__init__()
        self.gate = _build_linear(sizes.width, sizes.hidden, dtype)
        self.up = _build_linear(sizes.width, sizes.hidden, dtype)
        self.down = _build_linear(sizes.hidden, sizes.width, dtype)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (B, T, W) to (B, T, W). Under tensor parallelism the result is this worker's partial sum."""
        return self.down(silu(self.gate(x)) * self.up(x))


class Block(nn.Module):
    """Attention and a feed-forward layer, each with a residual connection."""

    def __init__(self, sizes: Sizes, rotation: torch.Tensor, dtype: torch.dtype) -> None:
        super().__init__()
        self.attention_norm = _build_norm(sizes, dtype)
        self.attention = Attention(sizes, rotation, dtype)
        self.feed_forward_norm = _build_norm(sizes, dtype)
        self.feed_forward = FeedForward(sizes, dtype)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (B, T, W) to (B, T, W)."""
        x = x + self.attention(self.attention_norm(x))
        return x + self.feed_forward(self.feed_forward_norm(x))


class Head(nn.Module):
    """The final norm and the output layer, which returns the logits."""

    def __init__(self, sizes: Sizes, dtype: torch.dtype) -> None:
        super().__init__()
        self.norm = _build_norm(sizes, dtype)
        self.output = _build_linear(sizes.width, sizes.vocabulary, dtype)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (B, T, W) to (B, T, vocabulary)."""
        return self.output(self.norm(x))


def transformer(sizes: Sizes, dtype: torch.dtype, device: torch.device, seed: int) -> nn.Sequential:
    """Return embedding, blocks and head, with normal weights from the seed, drawn on the CPU.

    The outputs of linear layers have variance 1 if their inputs have (LeCun et al., 1998, section 4.6). Outputs that
    are added to the residual stream are smaller by sqrt(2 layers) (Radford et al., 2019, section 2.3).
    """
    rotation = _build_rotation_table(sizes, dtype, device)  # all blocks share this table
    with torch.device("meta"):  # keep the modules from drawing weights, which are drawn below
        embedding = nn.Embedding(sizes.vocabulary, sizes.width, dtype=dtype)
        blocks = [Block(sizes, rotation, dtype) for _ in range(sizes.layers)]
        model = nn.Sequential(embedding, *blocks, Head(sizes, dtype))
    if device.type == "meta":
        return model  # only its shapes are needed
    generator = torch.Generator().manual_seed(seed)
    for path, weight in list(model.named_parameters()):
        owner, _, name = path.rpartition(".")
        values = torch.ones(weight.shape, dtype=dtype)  # the weights of norms stay 1
        if weight.dim() == 2:
            values.normal_(std=_choose_deviation(owner, weight, sizes.layers), generator=generator)
        setattr(model.get_submodule(owner), name, nn.Parameter(values.to(device)))
    return model


def _choose_deviation(owner: str, weight: torch.Tensor, layers: int) -> float:
    """Return the standard deviation of a module's initial weights, by its name."""
    if owner == "0":  # the embedding, which comes first in the `nn.Sequential`
        return _EMBEDDED
    is_residual = owner.endswith(("attention.output", "feed_forward.down"))
    return (weight.shape[1] * (2 * layers if is_residual else 1)) ** -0.5


def tensor_plan(sizes: Sizes) -> dict[str, str]:
    """Split heads and hidden units; norms are replicated. See `Layered.tensor_plan`."""
    attention = {"query": "column", "key": "column", "value": "column", "output": "row"}
    feed_forward = {"gate": "column", "up": "column", "down": "row"}
    block = {f"attention.{name}": style for name, style in attention.items()}
    block |= {f"feed_forward.{name}": style for name, style in feed_forward.items()}
    block |= {"attention_norm": "sequence", "feed_forward_norm": "sequence"}
    plan = {f"{layer}.{name}": style for layer in range(1, sizes.layers + 1) for name, style in block.items()}
    return plan | {f"{sizes.layers + 1}.norm": "sequence"}


def _build_linear(inputs: int, outputs: int, dtype: torch.dtype) -> nn.Linear:
    return nn.Linear(inputs, outputs, bias=False, dtype=dtype)


def _build_norm(sizes: Sizes, dtype: torch.dtype) -> nn.RMSNorm:
    return nn.RMSNorm(sizes.width, eps=sizes.norm_epsilon, dtype=dtype)


def _build_rotation_table(sizes: Sizes, dtype: torch.dtype, device: torch.device) -> torch.Tensor:
    """Return cosine and sine of every position's angles, in float32 at least, shape (2, context, head size / 2)."""
    half = sizes.head_size // 2
    dtype = torch.promote_types(dtype, torch.float32)
    if device.type == "meta":  # skip the values, which take seconds for a million positions
        return torch.empty(2, sizes.context, half, dtype=dtype, device=device)
    speeds = sizes.rotary_base ** -(torch.arange(half, dtype=torch.float64) / half)
    angles = torch.arange(sizes.context, dtype=torch.float64)[:, None] * speeds
    return torch.stack([angles.cos(), angles.sin()]).to(dtype).to(device)
