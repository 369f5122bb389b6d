# Groups of workers that train on the same samples
_target_: with_hooks.InGroups
learning_rate: ${problem.minibatch_learning_rate}
batch_size: ${problem.minibatch_size}
group_size: 2
unused: 1
