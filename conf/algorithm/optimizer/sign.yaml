# signSGD: w <- w - learning_rate * sign(g) (Bernstein et al., 2018)
_target_: algorithms.parts.optimizers.sign.SignSGD
weight_decay: 0.0  # decoupled weight decay: multiplies the weights by 1 - learning_rate * weight_decay
groups: []  # parameter groups; [{max_ndim:1,weight_decay:0}] exempts biases and norms from weight decay
