"""Layers of `torch.nn` in ordinary sizes, each with its inputs."""

from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from torch import nn
from torch.nn import functional

Case = tuple[Callable[..., Any], tuple]  # a layer, and the arguments of its call


def _draw(*shape: int) -> torch.Tensor:
    return torch.randn(shape, requires_grad=True)


def list_cases() -> dict[str, Case]:
    """Return all cases by name."""
    return _list_products() | _list_convolutions() | _list_recurrent() | _list_images() | _list_rows() | _list_losses()


def _list_products() -> dict[str, Case]:
    tokens = _draw(16, 64, 128)
    heads = (_draw(8, 4, 128, 32), _draw(8, 4, 128, 32), _draw(8, 4, 128, 32))
    words = torch.randint(10_000, (128, 32))
    causal_attention = partial(functional.scaled_dot_product_attention, is_causal=True)
    return {
        "Linear": (nn.Linear(512, 512), (_draw(128, 512),)),
        "Linear, batch of 8": (nn.Linear(1024, 1024), (_draw(8, 1024),)),
        "Bilinear": (nn.Bilinear(64, 64, 32), (_draw(128, 64), _draw(128, 64))),
        "Bilinear, wide": (nn.Bilinear(256, 128, 8), (_draw(32, 256), _draw(32, 128))),
        "MultiheadAttention": (nn.MultiheadAttention(128, 4, batch_first=True), (tokens, tokens, tokens)),
        "TransformerEncoderLayer": (nn.TransformerEncoderLayer(128, 4, 512, batch_first=True), (tokens,)),
        "TransformerDecoderLayer": (nn.TransformerDecoderLayer(128, 4, 512, 0.0, batch_first=True), (tokens, tokens)),
        "scaled_dot_product_attention": (functional.scaled_dot_product_attention, heads),
        "scaled_dot_product_attention, causal": (causal_attention, heads),
        "Embedding": (nn.Embedding(10_000, 128), (words,)),
        "EmbeddingBag": (nn.EmbeddingBag(10_000, 128), (words,)),
        "EmbeddingBag, max": (nn.EmbeddingBag(10_000, 128, mode="max"), (words,)),
        "cdist": (torch.cdist, (_draw(256, 64), _draw(256, 64))),
        "cdist, p=1": (partial(torch.cdist, p=1), (_draw(256, 64), _draw(256, 64))),
    }


def _list_convolutions() -> dict[str, Case]:
    images = _draw(16, 32, 32, 32)
    return {
        "Conv1d": (nn.Conv1d(32, 64, 5, padding=2), (_draw(64, 32, 128),)),
        "Conv1d, short": (nn.Conv1d(32, 32, 5, padding=2), (_draw(128, 32, 20),)),
        "Conv1d, depthwise": (nn.Conv1d(128, 128, 7, padding=3, groups=128), (_draw(16, 128, 128),)),
        "Conv2d": (nn.Conv2d(32, 32, 3, padding=1), (images,)),
        "Conv2d, first": (nn.Conv2d(3, 32, 3, padding=1), (torch.randn(32, 3, 32, 32),)),
        "Conv2d, 1 x 1": (nn.Conv2d(32, 64, 1), (images,)),
        "Conv2d, strided": (nn.Conv2d(32, 64, 3, stride=2, padding=1), (images,)),
        "Conv2d, dilated": (nn.Conv2d(32, 32, 3, padding=2, dilation=2), (images,)),
        "Conv2d, grouped": (nn.Conv2d(128, 128, 3, padding=1, groups=8), (_draw(16, 128, 16, 16),)),
        "Conv2d, depthwise": (nn.Conv2d(32, 32, 3, padding=1, groups=32), (images,)),
        "Conv2d, depthwise 7 x 7": (nn.Conv2d(96, 96, 7, padding=3, groups=96), (_draw(16, 96, 14, 14),)),
        "Conv3d": (nn.Conv3d(16, 16, 3, padding=1), (_draw(4, 16, 16, 16, 16),)),
        "ConvTranspose1d": (nn.ConvTranspose1d(64, 32, 4, 2, 1), (_draw(32, 64, 128),)),
        "ConvTranspose2d": (nn.ConvTranspose2d(64, 32, 4, 2, 1), (_draw(16, 64, 16, 16),)),
    }


def _list_recurrent() -> dict[str, Case]:
    sequences = _draw(24, 32, 64)
    return {
        "LSTM": (nn.LSTM(64, 256), (sequences,)),
        "LSTM, narrow": (nn.LSTM(64, 32), (_draw(100, 32, 64),)),
        "LSTM, two bidirectional layers": (nn.LSTM(64, 128, 2, bidirectional=True, batch_first=True), (sequences,)),
        "GRU": (nn.GRU(64, 256), (sequences,)),
        "RNN": (nn.RNN(64, 256), (sequences,)),
        "LSTMCell": (nn.LSTMCell(64, 256), (_draw(128, 64),)),
        "GRUCell": (nn.GRUCell(64, 256), (_draw(128, 64),)),
        "RNNCell": (nn.RNNCell(64, 256), (_draw(128, 64),)),
    }


def _list_images() -> dict[str, Case]:
    layers: dict[str, nn.Module] = {
        "BatchNorm2d": nn.BatchNorm2d(32),
        "InstanceNorm2d": nn.InstanceNorm2d(32, affine=True),
        "GroupNorm": nn.GroupNorm(4, 32),
        "LocalResponseNorm": nn.LocalResponseNorm(5),
        "MaxPool2d": nn.MaxPool2d(2),
        "MaxPool2d, 3 x 3": nn.MaxPool2d(3, 2, 1),
        "AvgPool2d": nn.AvgPool2d(2),
        "AvgPool2d, 3 x 3": nn.AvgPool2d(3, 1, 1),
        "AdaptiveAvgPool2d, global": nn.AdaptiveAvgPool2d(1),
        "AdaptiveAvgPool2d": nn.AdaptiveAvgPool2d(7),
        "AdaptiveMaxPool2d": nn.AdaptiveMaxPool2d(1),
        "Upsample, nearest": nn.Upsample(scale_factor=2),
        "Upsample, bilinear": nn.Upsample(scale_factor=2, mode="bilinear"),
        "Upsample, bicubic": nn.Upsample(scale_factor=2, mode="bicubic"),
        "PixelShuffle": nn.PixelShuffle(2),
        "ReflectionPad2d": nn.ReflectionPad2d(1),
        "ZeroPad2d": nn.ZeroPad2d(1),
        "Unfold": nn.Unfold(3),
        "Dropout2d": nn.Dropout2d(0.1),
    }
    images = _draw(8, 32, 32, 32)
    volumes = _draw(4, 16, 16, 16, 16)
    signals = _draw(32, 64, 128)
    return {name: (layer, (images,)) for name, layer in layers.items()} | {
        "BatchNorm1d": (nn.BatchNorm1d(512), (_draw(512, 512),)),
        "MaxPool1d": (nn.MaxPool1d(2), (signals,)),
        "AvgPool1d": (nn.AvgPool1d(2), (signals,)),
        "Upsample, linear": (nn.Upsample(scale_factor=2, mode="linear"), (signals,)),
        "MaxPool3d": (nn.MaxPool3d(2), (volumes,)),
        "AvgPool3d": (nn.AvgPool3d(2), (volumes,)),
        "Upsample, trilinear": (nn.Upsample(scale_factor=2, mode="trilinear"), (_draw(2, 8, 16, 16, 16),)),
        "grid_sample": (partial(functional.grid_sample, align_corners=False), (images, _draw(8, 32, 32, 2))),
    }


def _list_rows() -> dict[str, Case]:
    kinds = [nn.ReLU, nn.LeakyReLU, nn.PReLU, nn.ReLU6, nn.ELU, nn.SELU, nn.GELU, nn.SiLU, nn.Mish, nn.Softplus]
    kinds += [nn.Tanh, nn.Sigmoid, nn.LogSigmoid, nn.Hardswish, nn.GLU, nn.Dropout]
    layers: dict[str, Callable[..., Any]] = {kind.__name__: kind() for kind in kinds}
    layers |= {
        "GELU, tanh": nn.GELU("tanh"),
        "LayerNorm": nn.LayerNorm(256),
        "RMSNorm": nn.RMSNorm(256),
        "Softmax": nn.Softmax(-1),
        "LogSoftmax": nn.LogSoftmax(-1),
        "normalize": functional.normalize,
        "logsumexp": partial(torch.logsumexp, dim=-1),
        "cumsum": partial(torch.cumsum, dim=-1),
        "var": partial(torch.var, dim=-1),
        "max": partial(torch.max, dim=-1),
        "sort": torch.sort,
        "topk": partial(torch.topk, k=8),
        "noise": lambda rows: rows + torch.randn_like(rows),
        "rfft": lambda rows: torch.view_as_real(torch.fft.rfft(rows)),
    }
    rows = _draw(1024, 256)
    return {name: (layer, (rows,)) for name, layer in layers.items()}


def _list_losses() -> dict[str, Case]:
    scores = _draw(256, 1000)
    classes = torch.randint(1000, (256,))
    targets = torch.rand(256, 1000)
    lengths = (torch.full((16,), 100), torch.full((16,), 20))
    log_probabilities = torch.randn(100, 16, 32).log_softmax(-1).requires_grad_()
    return {
        "CrossEntropyLoss": (nn.CrossEntropyLoss(), (scores, classes)),
        "CrossEntropyLoss, smoothed": (nn.CrossEntropyLoss(label_smoothing=0.1), (scores, classes)),
        "MSELoss": (nn.MSELoss(), (scores, targets)),
        "L1Loss": (nn.L1Loss(), (scores, targets)),
        "HuberLoss": (nn.HuberLoss(), (scores, targets)),
        "BCELoss": (nn.BCELoss(), (torch.rand(256, 1000, requires_grad=True), targets)),
        "BCEWithLogitsLoss": (nn.BCEWithLogitsLoss(), (scores, targets)),
        "KLDivLoss": (nn.KLDivLoss(reduction="batchmean"), (scores, targets)),
        "MultiMarginLoss": (nn.MultiMarginLoss(), (scores, classes)),
        "TripletMarginLoss": (nn.TripletMarginLoss(), (scores, targets, _draw(256, 1000))),
        "CosineSimilarity": (nn.CosineSimilarity(), (scores, targets)),
        "CTCLoss": (nn.CTCLoss(), (log_probabilities, torch.randint(1, 32, (16, 20)), *lengths)),
    }
