# Heavy-ball momentum (Polyak, 1964)
_target_: algorithms.parts.optimizers.built_in.Momentum
weight_decay: 0.0  # weight decay (L2 penalty): adds this times the weights to the gradient
momentum: 0.9  # momentum factor, in (-1, 1)
nesterov: false  # use Nesterov momentum
groups: []  # parameter groups; [{max_ndim:1,weight_decay:0}] exempts biases and norms from weight decay
