"""FSDP2 for whatever accelerator there is, with a checkpoint of the shards."""

import sys

import torch
import torch.distributed as dist
from torch.distributed import checkpoint
from torch.distributed.checkpoint.state_dict import get_model_state_dict, set_model_state_dict
from torch.distributed.fsdp import fully_shard

device = torch.device("cpu")
if torch.accelerator.is_available():
    device = torch.device(torch.accelerator.current_accelerator().type, dist.get_node_local_rank())
    torch.accelerator.set_device_index(device.index)
bound = {} if device.type == "cpu" else {"device_id": device}
dist.init_process_group(backend=dist.get_default_backend_for_device(device), **bound)
torch.manual_seed(0)
with torch.device("meta"):
    layers = [torch.nn.TransformerEncoderLayer(16, 2, 32, 0.0, batch_first=True, dtype=torch.float64) for _ in range(2)]
    model = torch.nn.Sequential(*layers)
mesh = dist.init_device_mesh(device.type, (dist.get_world_size(),))
for layer in model:
    fully_shard(layer, mesh=mesh)
fully_shard(model, mesh=mesh)
model.to_empty(device=device)
for parameter in model.parameters():
    local = parameter.to_local()
    with torch.no_grad():
        local.copy_(
            torch.linspace(-0.3, 0.4, max(local.numel(), 1), dtype=torch.float64)[: local.numel()].view_as(local)
        )
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-2)
batches = torch.Generator().manual_seed(dist.get_rank())
for _ in range(3):
    loss = model(torch.randn(2, 5, 16, dtype=torch.float64, generator=batches).to(device)).square().mean()
    loss.backward()
    torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
    optimizer.step()
    optimizer.zero_grad()
    if dist.get_rank() == 0:
        print("loss", loss.item().hex())
state = get_model_state_dict(model)
checkpoint.save(state, checkpoint_id=sys.argv[1])
total = sum(each.full_tensor().sum().item() for each in model.parameters())
with torch.no_grad():
    for parameter in model.parameters():
        parameter.zero_()
state = get_model_state_dict(model)
checkpoint.load(state, checkpoint_id=sys.argv[1])
set_model_state_dict(model, state)
again = sum(each.full_tensor().sum().item() for each in model.parameters())
if dist.get_rank() == 0:
    print("loaded", again == total, total.hex())
