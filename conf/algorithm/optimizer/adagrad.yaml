# Adagrad: each element's step shrinks with the sum of its squared gradients (Duchi et al., 2011)
_target_: torch.optim.Adagrad
weight_decay: 0.0  # weight decay (L2 penalty): adds this times the weights to the gradient
initial_accumulator_value: 0.0  # the sum of squares before the first step
groups: []  # parameter groups; [{max_ndim:1,weight_decay:0}] exempts biases and norms from weight decay
