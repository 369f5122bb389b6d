# Muon for the matrices of hidden layers, AdamW for all other parameters (Jordan et al., 2024)
_target_: algorithms.parts.optimizers.torch_optimizers.Muon
weight_decay: 0.01  # decoupled weight decay of both optimizers
momentum: 0.95  # decay of Muon's average of gradients
nesterov: true  # whether Muon uses Nesterov momentum
ns_steps: 5  # Newton-Schulz iterations that orthogonalise an update
adjust_lr_fn: match_rms_adamw  # match_rms_adamw scales updates so that AdamW's learning rate suits Muon too; or original
adamw_names: ["*embed*", "*wte*", "*wpe*", "*head.weight"]  # patterns of the names of matrices that AdamW updates
beta1: 0.9  # decay of AdamW's first moment
beta2: 0.999  # decay of AdamW's second moment
epsilon: 1.0e-8  # added to the root of AdamW's second moment
groups: []  # parameter groups; [{max_ndim:1,weight_decay:0}] exempts biases and norms from weight decay
