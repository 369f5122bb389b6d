# Logistic regression on a9a, LIBSVM's version of the Adult census data (Platt, 1998): 32,561 rows of 123 features.
defaults:
  - logistic_regression
  - _self_

path: a9a  # the training set; problem.download=true fetches both sets
test_path: a9a.t  # the test set of a9a, also of a9a.txt; of another training file, the last rows are held out instead
learning_rate: 0.25  # learning rate of per-sample SGD
minibatch_size: 128  # samples per worker and step, for algorithms that take batches
minibatch_learning_rate: 7.0  # learning rate for batches of minibatch_size
target_loss: 0.33  # train/loss; about 85 % of the test set are then right, after 0.5 epochs of per-sample SGD
recipe:  # gives the algorithms that take batches their defaults (docs/guides/problems.md)
  _target_: harness.problems.recipe.Recipe
  optimizer: sgd  # an option of algorithm/optimizer
  learning_rate: ${..minibatch_learning_rate}  # its best rate for batches of minibatch_size
  exponent: 1.0  # the rate is proportional to (1 + critical_batch / global batch) ^ -exponent
  critical_batch: 100  # the global batch that needs twice the samples of very small batches
  epochs: 3.0  # the budget for batches of minibatch_size; it grows with the global batch
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  learning_rates: null  # the rates of logistic_regression suit only its synthetic rows
  algorithms: null  # the settings of logistic_regression suit only its synthetic rows
  measured_on:  # the data that the rates suit; on others, trial steps find a stable rate
    path: a9a  # the training set
