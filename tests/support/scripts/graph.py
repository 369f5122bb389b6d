"""A graph network that holds its sparse graph, and computes all nodes for each batch."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.adjacency = (torch.eye(128) + torch.eye(128).roll(1, 0)).to_sparse()
        self.features = torch.randn(128, 4)
        self.weight = nn.Parameter(torch.FloatTensor(4, 5))
        self.weight.data.uniform_(-0.5, 0.5)
        self.register_parameter("bias", None)
        self.head = nn.Linear(5, 3)

    def forward(self, nodes):
        hidden = F.relu(torch.spmm(self.adjacency, self.features @ self.weight))
        return F.log_softmax(torch.spmm(self.adjacency, self.head(hidden)), 1)[nodes]


criterion = F.nll_loss


def dataset():
    return TensorDataset(torch.arange(128), torch.arange(128) % 3)
