"""Runs a user's own torchrun script, for real or simulated. `harness/commands/launch/` has the command.

common/     what both kinds of run need: options, the script itself, its steps and its output
real/       starts torchrun, and records what its ranks do
simulated/  forks the ranks, and gives them virtual time and simulated GPUs

These programs have run under the launcher, most with tiny models and made-up data:

    Accelerate 1.16.0, Lightning 2.6.6, Hydra 1.3.8, W&B 0.31.0
    Transformers 5.27.1        `Trainer` on GPT-2; Llama 3 8B under FSDP2 with `--fake`
    TRL 1.20.0                 `-m trl.scripts.sft`, with triton installed
    pytorch/examples 77f55b9   DDP, FSDP2, tensor and sequence parallelism, minGPT
    nanoGPT 3adf61e            `train.py`
    nanochat 92d63d4           `-m scripts.base_train`, also its settings for 8 H100s with `--fake`
    modded-nanogpt f411b3d3    the record of 2024-11-10 with `--fake`
    picotron 59714b1           data, tensor, pipeline and context parallelism
    torchtitan 0.3.0           `llama3_debugmodel`; it needs torch 2.14, triton and `--training.disable_cuda_graphs`
    torchtitan b5bcd76c6       `deepseek_v3_debugmodel` with expert parallelism and `--fake`
    megatron-core 0.16.1       a GPT from `get_gpt_layer_local_spec`, which needs no Transformer Engine
    DeepSpeed 0.20.3           one step with `"torch_adam": true`
    Liger Kernel 0.8.7         six functions, both passes
    Stanford CS336 9d95f3b     the distributed tests of assignment 2, with `-m pytest`

docs/guides/launcher.md has the limits that many scripts meet. These are rarer:

- The launcher's memory grows by about 600 bytes a step with two ranks, and faster if a simulated rank takes no steps.
- In a real launch, the wait in a `recv` without a source rank counts as communication, and not as idle time.
- A script that uses Hydra 1.3.8 fails in a real launch, as it does under torchrun.
- The workers of a simulated `DataLoader` must be picklable, but they are forked and do not import the script again. So
  a script that lacks `if __name__ == "__main__"`, or defines its dataset there, can work and yet fail for real.
- A simulated host issues at most 128 steps ahead of its GPU. A real host waits when its queue of kernels is full.
- Until a script first uses `cuda`, its operators on the CPU are charged at the speed of the simulated GPU.
- On simulated GPUs, the messages of a gloo group travel over the links of the GPUs.
- `nn.LSTM` is timed without cuDNN.
- `checkpoint.async_save` saves before it returns.
- `datetime.now` returns the real time.
- Virtual time stands still while a rank waits for another one on a queue or a lock.
"""
