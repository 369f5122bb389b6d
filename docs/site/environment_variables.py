"""The environment variables that Twinclock reads or sets, for docs/reference/environment.md.

A row has the names, with spaces between them, their default and their meaning. tests/manual/test_site.py fails if the
source names a variable that no row has.
"""

SECTIONS = {
    "Data, caches and calibration": [
        (
            "TWINCLOCK_DATA",
            "none",
            "Folders in which the data of a problem are looked for after the current folder, and before the cache. "
            "Separate them with colons (docs/guides/data.md).",
        ),
        (
            "XDG_CACHE_HOME",
            "`~/.cache`",
            "Downloads, parsed data and this machine's calibration are kept in its folder `twinclock`.",
        ),
        (
            "NUMBA_CACHE_DIR",
            "beside the source",
            "The folder of compiled kernels. If the source's folder is not writable, they are kept in the cache.",
        ),
        ("NUMBA_DISABLE_JIT", "`0`", "It is ignored with a note, since Twinclock's kernels only work when compiled."),
        (
            "TWINCLOCK_CALIBRATION",
            "the stored one",
            "A file of `twinclock calibrate --output`, which `hardware=sim_here` then uses as it is "
            "(docs/guides/clusters.md).",
        ),
        (
            "TWINCLOCK_CALIBRATION_PATIENCE",
            "`1`",
            "A factor above 0 for all deadlines of a calibration. Raise it on a slow or busy machine.",
        ),
        ("CXX", "`g++`", "The C++ compiler that builds the simulator's extension of torch."),
        ("HYDRA_FULL_ERROR", "unset", "With any value, a mistake ends with its traceback instead of one sentence."),
        ("PYTHONPATH", "unset", "Further folders with your modules. Workers inherit it."),
    ],
    "Weights & Biases": [
        (
            "WANDB_MODE",
            "`offline`",
            "The default of `tracking.mode`: offline, online or disabled (docs/guides/wandb.md).",
        ),
        ("WANDB_PROJECT", "`twinclock`", "The default of `tracking.project`, also for a later upload."),
        (
            "WANDB_ENTITY",
            "your default one",
            "The default of `tracking.entity`, the user or team, also for a later upload.",
        ),
        ("WANDB_DIR", "`runs_dir`", "The default of `tracking.directory`, in which W&B makes its folder `wandb`."),
        (
            "WANDB_NAME WANDB_NOTES WANDB_TAGS WANDB_RUN_GROUP WANDB_RUN_ID",
            "the run's own",
            "The defaults of `name`, `notes`, `tags`, `group` and `id` in `tracking`.",
        ),
        ("WANDB_INIT_TIMEOUT", "`90`", "The seconds for which W&B may try to start a run."),
        ("WANDB_DISABLE_GIT", "`false`", "With `true`, the commit and the remote of your repository are not recorded."),
        (
            "WANDB_SWEEP_ID WANDB_SWEEP_PARAM_PATH",
            "unset",
            "`wandb agent` sets them. Its parameters then become settings, and the mode defaults to online.",
        ),
    ],
    "GPUs and networks": [
        (
            "CUDA_VISIBLE_DEVICES",
            "all devices",
            "The devices that `hardware=gpus` may use. Twinclock empties it in its processes that need no GPU "
            "(docs/guides/gpus.md).",
        ),
        (
            "TWINCLOCK_KEEP_GPUS",
            "`0`",
            "With `1`, your code also sees the GPUs in simulated runs and in runs on CPUs. Torch may then start CUDA.",
        ),
        ("GLOO_SOCKET_IFNAME", "gloo's choice", "The network interface of gloo under `hardware=torchrun`."),
        (
            "NCCL_SOCKET_IFNAME",
            "`=lo` on one host",
            "The network interface of NCCL. Workers that Twinclock starts on one host listen only on the loopback.",
        ),
        (
            "NCCL_* TORCH_NCCL_* NVIDIA_TF32_OVERRIDE PYTORCH_CUDA_ALLOC_CONF CUDA_LAUNCH_BLOCKING",
            "unset",
            "These belong to NCCL, CUDA and torch. `twinclock fidelity hardware=gpus` reports their values.",
        ),
    ],
    "Read from torchrun, Slurm and SkyPilot": [
        (
            "RANK WORLD_SIZE MASTER_ADDR MASTER_PORT",
            "unset",
            "If all four are set, the process joins that world as a rank, and needs `hardware=torchrun` "
            "(docs/guides/gpus.md). Under srun, the last two default to the first host and a port for the job.",
        ),
        ("LOCAL_RANK", "`RANK`", "The rank's number on its host, which chooses its GPU."),
        ("LOCAL_WORLD_SIZE", "unset", "The number of ranks on this host."),
        (
            "TORCHELASTIC_USE_AGENT_STORE",
            "unset",
            "With `True`, the ranks meet in torchrun's store, and not in rank 0's.",
        ),
        ("TORCHELASTIC_ERROR_FILE", "unset", "A rank writes the reason for its failure there, and torchrun prints it."),
        (
            "SLURM_PROCID SLURM_LOCALID SLURM_NTASKS SLURM_STEP_NUM_TASKS SLURM_NODELIST SLURM_STEP_NODELIST "
            "SLURM_TASKS_PER_NODE SLURM_STEP_TASKS_PER_NODE SLURM_STEP_ID",
            "unset",
            "With `hardware=torchrun`, they give the ranks and hosts of a world that srun has started. The values of "
            "the step take precedence over those of the job.",
        ),
        (
            "TORCHELASTIC_RUN_ID TORCHELASTIC_RESTART_COUNT SLURM_JOB_ID SLURM_CLUSTER_NAME SLURM_RESTART_COUNT "
            "SKYPILOT_TASK_ID",
            "unset",
            "They identify a job, so that a restarted job continues from its checkpoint (docs/guides/checkpoints.md).",
        ),
    ],
    "Scripts under twinclock launch": [
        (
            "TWINCLOCK_FLASH_ATTN",
            "on",
            "With `0`, a simulated script gets no stand-ins for `flash_attn` and for the Hub's kernels "
            "(docs/guides/launcher.md).",
        ),
        ("PET_*", "unset", "The defaults of torchrun's flags, as in torchrun: `PET_NNODES` is that of `--nnodes`."),
        (
            "GROUP_RANK NODE_RANK GROUP_WORLD_SIZE ROLE_NAME ROLE_RANK ROLE_WORLD_SIZE TORCHELASTIC_MAX_RESTARTS",
            "as in torchrun",
            "A simulated rank gets these, and `RANK` and torchrun's other variables above.",
        ),
        (
            "OMP_NUM_THREADS",
            "`1`",
            "The threads of each rank. On real hardware, a `hardware.intra_op_threads` above 1 replaces your value.",
        ),
        ("TORCH_NCCL_ASYNC_ERROR_HANDLING", "`1`", "A simulated rank gets this default, as it would from torchrun."),
    ],
    "Set for other libraries": [
        (
            "ATEN_CPU_CAPABILITY ONEDNN_MAX_CPU_ISA MKL_ENABLE_INSTRUCTIONS MKL_CBWR",
            "unchanged",
            "`hardware.simd` sets them in workers, to limit the vector instructions.",
        ),
        ("TORCH_CPP_LOG_LEVEL", "`ERROR`", "The level of torch's C++ log in the ranks of torchrun or srun."),
        ("TORCHINDUCTOR_CACHE_DIR", "a temporary folder", "The cache of `torch.compile` in worker processes."),
        (
            "PYTORCH_NVML_BASED_CUDA_CHECK PYTHONSAFEPATH",
            "`1`",
            "They are set in the process from which workers are forked. It must not initialize CUDA, or import from "
            "the current folder.",
        ),
        (
            "HF_DEACTIVATE_ASYNC_LOAD",
            "`1`",
            "It is set while a large model is built, so that transformers uses no threads.",
        ),
        ("WANDB_SILENT", "`true`", "It is set while Twinclock calls W&B."),
        ("WANDB_ERROR_REPORTING", "`false`", "It is set while Twinclock calls W&B."),
    ],
    "Internal": [
        (
            "TWINCLOCK_CALIBRATION_COPY TWINCLOCK_CALIBRATION_UPDATED TWINCLOCK_FORK_SERVER_FOLDER TWINCLOCK_LOG "
            "TWINCLOCK_OWN_STEPS TWINCLOCK_READS TWINCLOCK_SIMULATED_GPUS",
            "unset",
            "Twinclock passes these between its own processes. Do not set them: they may change without notice.",
        ),
        ("COLUMNS PYTHONIOENCODING", "unchanged", "They are set for child processes whose output Twinclock reads."),
        ("WANDB_SERVICE", "unset", "W&B sets it. Twinclock hides it from the process that uploads runs."),
        ("JPY_PARENT_PID", "unset", "Jupyter sets it in a notebook. Progress is then printed as lines, without a bar."),
        ("COMP_LINE", "unset", "Your shell passes the command line in it for tab completion."),
    ],
}
