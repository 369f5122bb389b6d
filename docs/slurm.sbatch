#!/bin/bash
# One run on several hosts of a Slurm cluster. Edit what follows, then: sbatch docs/slurm.sbatch
#SBATCH --job-name=twinclock
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=4      # workers on each host; with GPUs, one for each
#SBATCH --cpus-per-task=1        # CPUs of a worker; with GPUs take 4, since NCCL has threads of its own
#SBATCH --mem=8G                 # of each host
#SBATCH --time=01:00:00
#SBATCH --signal=B:USR1@180      # three minutes before the time limit, to save a checkpoint
#SBATCH --requeue                # start this script again after a preemption or the failure of a node
#SBATCH --output=%x-%j.log
#SBATCH --open-mode=append       # keep the output of earlier starts
# For GPUs remove one # from the next line, and add hardware.backend=nccl below.
##SBATCH --gpus-per-node=4       # not --gpus-per-task: NCCL can fail if a rank sees only its own GPU
set -e

# the clone of Twinclock, with its environment, in a folder that all hosts see
cd "$SLURM_SUBMIT_DIR"
source .venv/bin/activate

export SRUN_CPUS_PER_TASK=${SLURM_CPUS_PER_TASK:-1}  # some versions of srun do not inherit it
# At the time limit, let the run save and queue the job again. The same command then continues from its checkpoint.
trap 'scancel --signal=USR1 "$SLURM_JOB_ID"; wait; scontrol requeue "$SLURM_JOB_ID"' USR1
srun --kill-on-bad-exit twinclock run algorithm=all_reduce hardware=torchrun problem=digits_mlp algorithm.linear_scaling=true \
  checkpoint.every_s=600 &
wait $!  # bash runs a trap only between commands, or while it waits like this
