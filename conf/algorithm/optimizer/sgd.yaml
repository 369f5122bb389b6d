# Plain SGD: w <- w - learning_rate * g
_target_: algorithms.parts.optimizers.built_in.PlainSGD
weight_decay: 0.0  # weight decay (L2 penalty): adds this times the weights to the gradient
groups: []  # parameter groups; [{max_ndim:1,weight_decay:0}] exempts biases and norms from weight decay
