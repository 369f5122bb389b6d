# One run on several hosts of Kubernetes. Edit what follows, then: sky jobs launch docs/skypilot.yaml
# After a preemption SkyPilot starts the task again on new hosts, and the run continues from its checkpoint.
#
# All hosts must share runs_dir. First create a volume with `sky volumes apply volume.yaml`, from this volume.yaml:
#   name: twinclock-runs
#   type: k8s-pvc
#   infra: k8s
#   size: 100Gi
#   config:
#     access_mode: ReadWriteMany
#     storage_class_name: NAME  # a class of your cluster that supports this mode
# On a cloud's own machines, leave out `infra` and `volumes`, and mount an NFS share at /runs in `setup`.
# A bucket does not serve. With mode MOUNT it cannot append, and with MOUNT_CACHED a host uploads its files later.
# Source: the pages "Volumes" and "Cloud Buckets" of SkyPilot's manual.
name: twinclock
num_nodes: 2
workdir: .  # the clone of Twinclock, which is copied to every host
resources:
  infra: kubernetes
  cpus: 4+  # of each host; for GPUs write accelerators: H100:8 and, below, --nproc-per-node 8 and hardware.backend=nccl
  memory: 8+
volumes:
  /runs: twinclock-runs
setup: |
  set -e
  command -v uv || pip install uv
  [ -d .venv ] || uv venv --seed --python 3.15 .venv
  .venv/bin/python -P harness/environment/install_torch.py constraints.txt
  .venv/bin/python -m pip install -c constraints.txt -e .
run: |
  source .venv/bin/activate
  torchrun --nnodes $SKYPILOT_NUM_NODES --node-rank $SKYPILOT_NODE_RANK --nproc-per-node 4 \
    --master-addr $(echo "$SKYPILOT_NODE_IPS" | head -n 1) --master-port 29400 \
    --no-python twinclock run algorithm=all_reduce hardware=torchrun problem=digits_mlp algorithm.linear_scaling=true \
    checkpoint.every_s=600 runs_dir=/runs tracking=files
