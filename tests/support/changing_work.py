"""Training steps whose operators or shapes change. Each function builds a model, and returns a function of the step."""

import torch
from torch import nn
from torch.nn import functional
from torch.utils.checkpoint import checkpoint
from torch.utils.flop_counter import FlopCounterMode

STEPS, LATE = 14, 12
WIDTH = 8


def _training(model, loss_of, optimizer=None):
    optimizer = optimizer or torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)

    def step(number):
        optimizer.zero_grad()
        loss = loss_of(number)
        loss.backward()
        optimizer.step()
        return loss.detach()

    return step


def _layers(count):
    return nn.ModuleList(nn.Linear(WIDTH, WIDTH) for _ in range(count))


def experts():
    layers = _layers(4)

    def loss(number):
        rows = torch.randn(6, WIDTH)
        chosen, total = layers[0](rows)[:, :3].argmax(1), torch.zeros(6, WIDTH)
        for index, expert in enumerate(layers[1:]):
            if (mine := chosen == index).any():
                total[mine] = expert(rows[mine])
        return total.square().mean()

    return _training(layers, loss)


def layer_drop():
    layers = _layers(4)

    def loss(number):
        rows = layers[0](torch.randn(4, WIDTH))
        for layer in layers[1:]:
            rows = rows + layer(rows).relu() if torch.rand(()) < 0.5 else rows
        return rows.square().mean()

    return _training(layers, loss)


def rare_late_branch():
    layers = _layers(2)
    return _training(
        layers, lambda number: layers[number == LATE](torch.ones(4, WIDTH)).pow(1 + (number == LATE)).sum()
    )


def variable_lengths():
    words, recurrent = model = nn.ModuleList([nn.Embedding(20, WIDTH), nn.GRU(WIDTH, WIDTH, batch_first=True)])

    def loss(number):
        lengths = torch.randint(1, 5, (3,))
        packed = nn.utils.rnn.pack_padded_sequence(words(torch.randint(20, (3, 4))), lengths, True, False)
        return recurrent(packed)[1].sum()

    return _training(model, loss)


def shorter_last_batch():
    layer = nn.Linear(WIDTH, WIDTH)
    return _training(layer, lambda number: layer(torch.ones(3 if number == STEPS - 1 else 16, WIDTH)).sum())


def convolutions_of_growing_images():
    """Their backward operators leave out the gradients of the images and of absent parameters."""
    model = nn.Sequential(nn.Conv2d(1, 2, 3, bias=False), nn.BatchNorm2d(2, affine=False), nn.MaxPool2d(2))
    return _training(model, lambda number: model(torch.randn(2, 1, 6, 6 + number // 4)).square().mean())


def optimizer_with_rare_work():
    class Preconditioned(torch.optim.SGD):
        steps = 0

        def step(self):
            self.steps += 1
            if self.steps % 5 == 0:
                layer.weight.grad = torch.linalg.qr(layer.weight.grad).Q
            super().step()

    layer = nn.Linear(WIDTH, WIDTH)
    return _training(layer, lambda number: layer(torch.randn(4, WIDTH)).sum(), Preconditioned(layer.parameters(), 0.1))


def results_whose_shapes_depend_on_values():
    def step(number):
        values = torch.arange(16) % (number + 1)
        return values.nonzero().sum() + values.unique().sum() + values.repeat_interleave(values).sum()

    return step


def equal_shapes_with_other_costs():
    def step(number):
        square = torch.ones(64, 64, dtype=torch.float64 if number == 3 else torch.float32)
        others = {5: square, 7: square.clone().t(), 8: square[0].expand(64, 64), 9: 2.0, 10: torch.tensor(2.0)}
        query = square.view(1, 1, 64, 64)
        attended = functional.scaled_dot_product_attention(query, query, query, is_causal=number == LATE)
        joined = torch.stack([square, square], 2 if number == 11 else 0)
        return (square * others.get(number, square.clone())).sum() + attended.sum() + joined.sum()

    return step


def precision_that_changes():
    def step(number):
        before = torch.backends.cuda.matmul.fp32_precision
        torch.backends.cuda.matmul.fp32_precision = "tf32" if number >= LATE else "ieee"
        try:
            return (torch.ones(256, 256) @ torch.ones(256, 256)).sum()
        finally:
            torch.backends.cuda.matmul.fp32_precision = before

    return step


def transformer():
    """On a GPU its norm, dropout and attention have prices of their own, and Adam's counters are the host's."""
    model = nn.Sequential(nn.TransformerEncoderLayer(WIDTH, 2, 16, batch_first=True), nn.RMSNorm(WIDTH))
    scale = nn.Parameter(torch.tensor(1.0))

    def loss(number):
        rows = torch.randn(2, 3 + number % 3, WIDTH)
        with torch.autocast("cpu", enabled=number % 4 == 3):
            return scale * (checkpoint(model, rows, use_reentrant=False) if number % 2 else model(rows)).sum()

    return _training(model, loss, torch.optim.AdamW([*model.parameters(), scale]))


def calls_that_only_the_meter_takes():
    def step(number):
        rows = torch.eye(number + 1)
        with FlopCounterMode(display=False):
            squared = rows @ rows
        try:
            rows.index_select(0, torch.tensor([5]))
        except IndexError:
            squared += 1
        torch.ones(4, device="meta").add_(1)
        return torch.sparse.mm(rows.to_sparse(), squared).sum()

    return step


WORKS = [
    experts,
    layer_drop,
    rare_late_branch,
    variable_lengths,
    shorter_last_batch,
    convolutions_of_growing_images,
    optimizer_with_rare_work,
    results_whose_shapes_depend_on_values,
    equal_shapes_with_other_costs,
    precision_that_changes,
    transformer,
    calls_that_only_the_meter_takes,
]
