# The mean of some numbers
_target_: mean.Mean
dtype: float32
learning_rate: 0.1
minibatch_size: 4
minibatch_learning_rate: 0.3
target_loss: 1.3
numbers: [1, 2, 3, 4, 0, 3, 3, 4, 1, 2, 3, 0]
