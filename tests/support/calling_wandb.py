"""A study whose parts all call wandb, with its usual idioms."""

from dataclasses import dataclass

import torch
import torch.distributed as dist
import wandb
from wandb import log

from twinclock import Algorithm, flatten_

ALGORITHM = "{_target_: calling_wandb.Calling, learning_rate: 0.1, batch_size: 4}"
PROBLEM = """\
defaults: [custom, _self_]
minibatch_learning_rate: 0.1
model: {_target_: calling_wandb.Model}
dataset: {_target_: calling_wandb.Rows}
loss: {_target_: calling_wandb.loss}
metrics: {spread: {_target_: calling_wandb.spread}}
"""


class Rows(torch.utils.data.Dataset):
    def __init__(self):
        self.features = torch.arange(256.0).reshape(64, 4).sin()
        if wandb.run:
            wandb.log({"data/rows": len(self)})

    def __len__(self):
        return len(self.features)

    def __getitem__(self, index):
        if wandb.run:
            wandb.log({"data/read": 1})
        return self.features[index], index % 4


class Model(torch.nn.Linear):
    def __init__(self):
        super().__init__(4, 4)

    def forward(self, features):
        wandb.run.log({"model/width": features.shape[1]}, commit=False)
        return super().forward(features)


def loss(outputs, targets):
    log({"terms": {"penalty": 0.5}})
    return torch.nn.functional.cross_entropy(outputs, targets)


def spread(outputs, targets):
    wandb.summary["evaluations"] = wandb.run.summary.get("evaluations", 0) + 1
    wandb.log({"errors": {"worst": torch.tensor(2.0), "p0.5": {3: 1.0}}})
    wandb.log({"errors": {"best": 0.0}})
    wandb.log({"outputs": wandb.Table(columns=["spread"], data=[[outputs.std().item()]])})
    return outputs.std()


@dataclass(frozen=True)
class Calling(Algorithm):
    synchronous = True

    def train(self, worker, problem):
        run = wandb.init(project="mine", config={"decay": 0.25})
        model = problem.build_model(worker.device, worker.seed)
        wandb.watch(model)
        wandb.define_metric("mine/*", step_metric="step")
        weights, gradient = flatten_(model)
        for step, batch in enumerate(worker.batches(problem, self.batch_size)):
            gradient.zero_()
            problem.loss(model, batch).backward()
            dist.all_reduce(gradient)
            weights.sub_(gradient, alpha=self.learning_rate)
            if wandb.run is not None:
                wandb.log({"mine/decay": wandb.config.decay}, step=step)
            run.summary["mine/decay"] = torch.tensor(10 * worker.rank + step)
            worker.observe(weights, samples=len(batch))
        wandb.summary.update({"train/loss": "mine"})
        wandb.finish()
