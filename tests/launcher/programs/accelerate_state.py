"""Accelerate keeps its state in a class, which is each rank's own."""

import torch
from accelerate import Accelerator

accelerator = Accelerator(cpu=True)
accelerator.prepare(torch.nn.Linear(2, 1))
print(accelerator.process_index, "of", accelerator.num_processes)
accelerator.end_training()
