# Dense least squares with a known optimum, 1/2n |Aw - b|^2: small, convex, exact.
_target_: harness.problems.built_in.least_squares.LeastSquares
samples: 10000  # rows of A
features: 100  # columns of A
condition: 100.0  # exact condition number of the Hessian A'A/n
noise: 0.1  # standard deviation of the noise in b; the loss at the optimum is about noise^2 / 2
l2: 0.0  # factor of |w|^2 / 2 in the objective
seed: 0  # seed of A and b
dtype: float32  # dtype of model and data; or float64
learning_rate: 0.005  # learning rate of per-sample SGD; it diverges near 2 / |a_i|^2 = 0.09
minibatch_size: 32  # samples per worker and step, for algorithms that take batches
minibatch_learning_rate: 0.16  # learning rate for batches of minibatch_size
target_loss: 0.006  # train/loss; about 4 epochs of sequential SGD, 0.0049 at the optimum
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  scaling: {exponent: 1.0, critical_batch: 128, epochs: 10.0}  # how the rate and the budget follow the global batch, as in a recipe
  unmerged_samples: 128  # replicas of a shared model merge before each has missed more samples of the others
