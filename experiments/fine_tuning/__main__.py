"""python -m experiments.fine_tuning: prints a JSON line for a plain loop, and one for each algorithm.

Further arguments are settings of the algorithms' runs, such as `hardware=cpu`.
"""

import json
import sys
from collections.abc import Sequence
from pathlib import Path

import torch
import transformers
from sklearn.metrics import f1_score

import twinclock
from experiments.fine_tuning.reviews import tokenized

NAME = "distilbert/distilbert-base-uncased"
BATCH = 16
LEARNING_RATE = 1e-4
COMMON = f"""problem=reviews problem.dtype=float64 hardware=sim_ethernet data.order=storage baseline=none tracking=none
    budget.epochs=1 budget.observations=1 algorithm/optimizer=adamw algorithm.optimizer.weight_decay=0.01
    algorithm/schedule=torch algorithm.schedule.name=torch.optim.lr_scheduler.OneCycleLR
    +algorithm.schedule.options.max_lr={LEARNING_RATE}"""
ALGORITHMS = {  # each divides a batch of 16 in another way
    "sgd": "hardware.num_workers=1 algorithm.batch_size=16 algorithm.accumulate=4",
    "ddp": "hardware.num_workers=2 algorithm.batch_size=8 algorithm.accumulate=2",
    "fsdp": "hardware.num_workers=2 algorithm.batch_size=8 algorithm.accumulate=3",
}


def plain_loop() -> dict[str, float]:
    """Train on whole batches with PyTorch alone, and return the final losses and F1."""
    train = tokenized(NAME, 192, seed=0)
    test = tokenized(NAME, 64, seed=1)
    collate = transformers.DataCollatorWithPadding(transformers.AutoTokenizer.from_pretrained(NAME))
    torch.manual_seed(0)  # the head is new
    dropouts: dict = dict.fromkeys(("dropout", "attention_dropout", "seq_classif_dropout"), 0.0)
    model = transformers.AutoModelForSequenceClassification.from_pretrained(NAME, **dropouts).double().train()
    criterion = torch.nn.CrossEntropyLoss(torch.tensor([1.0, 3.0]).double())  # with weights of the two classes
    optimizer = torch.optim.AdamW(model.parameters(), LEARNING_RATE, weight_decay=0.01)
    scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, LEARNING_RATE, total_steps=len(train) // BATCH)

    def score_samples(samples: list[dict]) -> tuple[torch.Tensor, torch.Tensor]:
        batch = collate(samples)
        return model(batch["input_ids"], batch["attention_mask"]).logits, batch["labels"]

    for first in range(0, len(train), BATCH):
        optimizer.zero_grad()
        criterion(*score_samples(train[first : first + BATCH])).backward()
        optimizer.step()
        scheduler.step()
    with torch.no_grad():
        scores, labels = score_samples(test)
        losses = {"train/loss": criterion(*score_samples(train)), "eval/loss": criterion(scores, labels)}
    f1 = f1_score(labels[labels >= 0], scores[labels >= 0].argmax(1), zero_division=0.0)  # without the label -100
    return {key: float(value) for key, value in losses.items()} | {"eval/f1": f1}


def main(settings: Sequence[str]) -> None:
    """Run the plain loop and the algorithms."""
    expected = plain_loop()
    print(json.dumps({"algorithm": "plain loop", **expected}), flush=True)
    for name, batching in ALGORITHMS.items():
        overrides = *COMMON.split(), f"algorithm={name}", *batching.split(), *settings
        summary = twinclock.run(*overrides, config_dir=Path(__file__).parent, quiet=True).summary
        metrics = {key: summary[key] for key in expected}
        difference = max(abs(metrics[key] - expected[key]) for key in expected)
        print(json.dumps({"algorithm": name, **metrics, "difference": difference}), flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
