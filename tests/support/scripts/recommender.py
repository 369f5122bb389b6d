"""A recommender that ranks pairs, and penalizes the squared norm of a batch's embeddings."""

import numpy as np
from torch import nn
from torch.nn import functional as F


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.users = nn.Embedding(10, 3)
        self.items = nn.Embedding(12, 3)
        self.bias = nn.Embedding(12, 1)

    def forward(self, user, liked, other):
        taste = self.users(user)
        margin = (taste * (self.items(liked) - self.items(other))).sum(1)
        margin += (self.bias(liked) - self.bias(other)).squeeze()
        return -F.logsigmoid(margin).mean() + 0.01 * taste.norm(2).pow(2) / float(len(user))


def dataset():
    return [tuple(triple) for triple in np.random.randint(10, size=(128, 3))]
