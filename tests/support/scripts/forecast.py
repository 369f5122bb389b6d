"""A forecaster on sliding windows, which keeps its last hidden state in an attribute."""

import numpy as np
from torch import nn
from torch.utils.data import Dataset


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.gru = nn.GRU(1, 4, batch_first=True)
        self.head = nn.Linear(4, 1)

    def forward(self, windows):
        self.gru.flatten_parameters()
        self.hidden = next(self.parameters()).data.new(1, windows.size(0), 4).zero_()
        outputs, self.hidden = self.gru(windows.unsqueeze(-1), self.hidden)
        return self.head(outputs[:, -1]).squeeze()


class Windows(Dataset):
    series = np.sin(np.arange(131, dtype=np.float32) / 3)

    def __len__(self):
        return len(self.series) - 3

    def __getitem__(self, index):
        return self.series[index : index + 3], self.series[index + 3]


criterion = nn.MSELoss
dataset = Windows
