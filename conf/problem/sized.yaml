# A model known only by problem.parameters and measured.step_s, its step on one device; predicted, nothing is trained.
_target_: harness.problems.built_in.sized.Sized
parameters: ???  # number of parameters, such as 25.6e6
layers: 16  # equal layers, whose gradients become ready one after the other; assumed
step_s: ${measured.step_s}  # s of a step on one device
batch_size: ${algorithm.batch_size}  # samples of that step
samples: 1000000  # samples in an epoch; assumed
dtype: float32  # dtype of weights and gradients; or float64, bfloat16
learning_rate: 0.1  # it has no effect on times
minibatch_size: 32  # samples per worker and step
minibatch_learning_rate: 0.1  # it has no effect on times
target_loss: 0.0  # never reached: there is nothing to learn
