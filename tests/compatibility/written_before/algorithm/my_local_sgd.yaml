# Local SGD: average the models every `period` steps.
_target_: my_local_sgd.LocalSGD
learning_rate: ${problem.minibatch_learning_rate}
batch_size: ${problem.minibatch_size}
period: 8
