"""A trainer as in torch's tutorial of DistributedDataParallel: a snapshot that it goes on from, pinned batches."""

import os
import sys

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

SNAPSHOT, HALF, EPOCHS = sys.argv[1], 2, 4


class Trainer:
    def __init__(self, model, data, optimizer, device):
        self.device, self.data, self.optimizer, self.begun = device, data, optimizer, 0
        if os.path.exists(SNAPSHOT):
            found = torch.load(SNAPSHOT, map_location=device)
            model.load_state_dict(found["model"])
            self.begun = found["epochs"]
        self.model = DistributedDataParallel(model, device_ids=[device.index] if device.type == "cuda" else None)

    def epoch(self, number):
        self.data.sampler.set_epoch(number)
        for inputs, targets in self.data:
            inputs, targets = inputs.to(self.device, non_blocking=True), targets.to(self.device, non_blocking=True)
            self.optimizer.zero_grad()
            loss = torch.nn.functional.cross_entropy(self.model(inputs), targets)
            loss.backward()
            self.optimizer.step()
        return loss.item()

    def train(self, until):
        for number in range(self.begun, until):
            loss = self.epoch(number)
            dist.barrier()
            if dist.get_rank() == 0:
                print("epoch", number, float(loss).hex())
                torch.save({"model": self.model.module.state_dict(), "epochs": number + 1}, SNAPSHOT)
            dist.barrier()


def network():
    nn = torch.nn
    torch.manual_seed(0)
    return nn.Sequential(nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten(), nn.Linear(4 * 36, 10))


def main():
    device = torch.device("cpu")
    if torch.cuda.is_available():
        torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
        device = torch.device("cuda", torch.cuda.current_device())
    dist.init_process_group(backend="nccl" if device.type == "cuda" else "gloo")
    torch.manual_seed(1)
    data = TensorDataset(torch.randn(96, 1, 8, 8, dtype=torch.float64), torch.randint(10, (96,)))
    loader = DataLoader(data, batch_size=16, pin_memory=device.type == "cuda", sampler=DistributedSampler(data))
    for until in (HALF, EPOCHS):
        model = network().double().to(device)
        Trainer(model, loader, torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9), device).train(until)
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
