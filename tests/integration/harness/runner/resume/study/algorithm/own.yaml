_target_: going_on.WithScheduler
learning_rate: 0.01
batch_size: 6
