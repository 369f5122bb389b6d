# A multilayer perceptron on scikit-learn's handwritten digits: small and not convex, in torch alone.
_target_: harness.problems.built_in.mlp.DigitsMLP
hidden_sizes: [64]  # units of each hidden layer
test_fraction: 0.2  # fraction of the 1,797 images held out
seed: 0  # seed of the split; the initial model comes from the seed of the run
dtype: float32  # dtype of model and data; or float64
learning_rate: 0.1  # learning rate of per-sample SGD
minibatch_size: 16  # samples per worker and step: few, so that 4 workers too take enough steps in 10 epochs
minibatch_learning_rate: 0.15  # learning rate for batches of minibatch_size; 8 times as much still converges, as with linear scaling
target_loss: 0.4  # train/loss; about 2 epochs of sequential SGD with minibatches, less than 1 with single samples
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  scaling: {exponent: 0.0, critical_batch: 64, epochs: 10.0}  # how the rate and the budget follow the global batch, as in a recipe
