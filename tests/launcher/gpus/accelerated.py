"""Train with Accelerate on the GPUs that it finds; every rank prints the same loss."""

import torch
from accelerate import Accelerator
from torch.utils.data import DataLoader, TensorDataset

accelerator = Accelerator()
torch.manual_seed(0)
model = torch.nn.Linear(4, 1)
x = torch.randn(32, 4)
model, optimizer, batches = accelerator.prepare(
    model, torch.optim.SGD(model.parameters(), 0.1), DataLoader(TensorDataset(x, x.sum(1, keepdim=True)), batch_size=4)
)
for rows, sums in batches:
    loss = torch.nn.functional.mse_loss(model(rows), sums)
    accelerator.backward(loss)
    optimizer.step()
    optimizer.zero_grad()
print(accelerator.device, accelerator.num_processes, accelerator.gather(loss.detach()[None]).mean().item())
