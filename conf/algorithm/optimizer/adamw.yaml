# AdamW: Adam with decoupled weight decay (Loshchilov and Hutter, 2019)
_target_: algorithms.parts.optimizers.built_in.Adam
weight_decay: 0.01  # weight decay: applied to the weights if decoupled, else added to the gradient
beta1: 0.9  # decay of the first moment
beta2: 0.999  # decay of the second moment
epsilon: 1.0e-8  # added to the root of the second moment
decoupled: true  # apply weight decay to the weights, as AdamW does
groups: []  # parameter groups; [{max_ndim:1,weight_decay:0}] exempts biases and norms from weight decay
