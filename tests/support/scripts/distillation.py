"""A student with its teacher, which is not frozen but runs without gradients. The loss logs its values."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.student = nn.Linear(4, 3)
        self.teacher = nn.Sequential(nn.Linear(4, 6), nn.Dropout(), nn.Linear(6, 3))

    def forward(self, features):
        self.teacher.eval()
        with torch.no_grad():
            taught = self.teacher(features)
        return {"student": self.student(features), "teacher": taught}


class Distillation:
    def __init__(self):
        self.history = []

    def __call__(self, scores, labels):
        soft = F.kl_div((scores["student"] / 2).log_softmax(1), (scores["teacher"] / 2).softmax(1), reduction="sum")
        self.history.append(soft.item())
        return 4 * soft / labels.shape[0] + F.cross_entropy(scores["student"], labels, torch.tensor([1.0, 2.0, 5.0]))


criterion = Distillation


def dataset():
    return TensorDataset(torch.randn(128, 4), torch.randint(3, (128,)))
