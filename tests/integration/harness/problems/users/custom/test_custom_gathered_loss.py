"""A loss that gathers the features of all ranks, as CLIP's does, trains as plain PyTorch does on the global batch."""

import pytest
import torch
import towers
from composed import checked, execution
from torch.nn.utils import parameters_to_vector

TOWERS = ["problem=custom", "problem.model=towers.model", "problem.dataset=towers.data", "problem.dtype=float64"]
TOWERS += ["algorithm=ddp", "algorithm.learning_rate=0.1", "hardware.num_workers=2", "budget.epochs=3"]
WHOLE = "algorithm.batch_size=8"  # one step takes all 16 samples, so that their order does not matter


@pytest.mark.parametrize("hardware", ["sim_ethernet", pytest.param("cpu", marks=pytest.mark.slow)])
def test_a_gathered_loss_gives_the_weights_of_plain_pytorch(hardware):
    chosen = [*TOWERS, WHOLE, "problem.loss=towers.gathered", f"hardware={hardware}"]
    run = checked(*chosen)[0]
    model = run.problem.build_model(torch.device("cpu"), run.settings.seed)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for _ in range(3):
        optimizer.zero_grad()
        run.problem.loss(model, torch.arange(16)).backward()
        optimizer.step()
    done = execution(*chosen)
    assert done.failure is None
    expected = parameters_to_vector(model.parameters()).detach()
    torch.testing.assert_close(done.observations[-1].parameters, expected, rtol=1e-12, atol=1e-14)  # float64


@pytest.mark.parametrize(
    ("loss", "setting", "words"),
    [
        (towers.gathered, WHOLE, "communicates with other ranks"),
        (towers.gathered, "algorithm.batch_size=1", "communicates with other ranks"),
        (towers.gathered_functionally, WHOLE, "communicates with other ranks"),
        (towers.gathered, f"{WHOLE} algorithm.accumulate=2", "averages 2 micro-batches of 8 samples"),
        (towers.local, WHOLE, "averages 2 losses of 8 samples"),
    ],
)
def test_the_note_tells_a_gathered_loss_from_a_local_one(loss, setting, words):
    _, notes = checked(*TOWERS, *setting.split(), f"problem.loss=towers.{loss.__name__}", "hardware=sim_ethernet")
    assert [words in note for note in notes if note.startswith("the loss")] == [True]
    assert not torch.distributed.is_initialized()
