"""A run whose learning rate has decayed is not promised that more epochs reach its target."""

import pytest
from composed import checked

from harness.runner.evaluation.missed_target import Advice, revise_target_advice

RUN = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2"]
TORCH = "torch algorithm.schedule.interval=epoch algorithm.schedule.name=torch.optim.lr_scheduler."
OPTION = "+algorithm.schedule.options."
PROMISE = "judging by its curve, budget.epochs=30 reaches the target"


@pytest.mark.parametrize(
    ("schedule", "words"),
    [
        (f"{TORCH}StepLR {OPTION}step_size=1 {OPTION}gamma=0.7", "less than 1% of the highest learning rate"),
        (f"{TORCH}ReduceLROnPlateau algorithm.schedule.metric=eval/loss", "10% of the highest learning rate"),
        ("step_decay algorithm.schedule.every=14 algorithm.schedule.decay=0.1", "decay more slowly"),
        (f"{TORCH}OneCycleLR {OPTION}total_steps=14", "cannot go on to 30 epochs"),
        (f"{TORCH}ExponentialLR {OPTION}gamma=0.99", PROMISE),
        ("cosine", PROMISE),
    ],
    ids=["steps", "plateau", "after_the_run", "ended", "slight", "stretched"],
)
def test_more_epochs_are_advised_only_if_they_keep_their_rate(schedule, words):
    run, _ = checked(*RUN, "budget.epochs=14", *f"algorithm/schedule={schedule}".split())
    size = run.problem.num_samples
    rows = [{"progress/epoch": epoch, "progress/sample": epoch * size, "eval/loss": 1.0} for epoch in range(15)]
    assert words in revise_target_advice(Advice(PROMISE, trains_on=True, epochs=30), run, 14 * size, rows)
    assert revise_target_advice(Advice("change the budget"), run, 14 * size, rows) == "change the budget"
