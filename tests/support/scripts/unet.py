"""A U-Net with BatchNorm, and with a Dice loss over the whole batch."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.down = nn.Sequential(nn.Conv2d(1, 2, 3, padding=1), nn.BatchNorm2d(2), nn.ReLU(inplace=True))
        self.up = nn.ConvTranspose2d(2, 2, 2, stride=2)
        self.head = nn.Conv2d(4, 1, 1)

    def forward(self, pictures):
        skipped = self.down(pictures)
        return self.head(torch.cat([self.up(F.max_pool2d(skipped, 2)), skipped], 1)).sigmoid().squeeze()


def criterion(predicted, masks):
    dice = (2 * (predicted * masks).sum() + 1) / (predicted.sum() + masks.sum() + 1)
    return nn.BCELoss()(predicted, masks.float()) + 1 - dice


def dataset():
    pictures = torch.randn(128, 1, 4, 4)
    return TensorDataset(pictures, pictures[:, 0] > 0.5)
