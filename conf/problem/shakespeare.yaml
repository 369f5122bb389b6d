# A transformer that predicts the next character of tinyshakespeare (Karpathy, 2015). Its users are the speakers.
defaults:
  - transformer
  - _self_

path: tinyshakespeare.txt  # the text; problem.download=true fetches it
evaluated_samples: 128  # losses are measured on at most this many evenly spaced samples of each set
width: 64  # model dimension (embedding size)
hidden: 192  # units of a feed-forward layer
context: 64  # sequence length, in characters
minibatch_size: 16  # samples per worker and step
minibatch_learning_rate: 0.3  # learning rate of plain SGD for batches of minibatch_size
target_loss: 2.1  # train/loss; 3.03 bits a character of the test set, after 0.3 epochs of the recipe
recipe:  # gives every algorithm its defaults, and the baseline its settings (docs/guides/problems.md)
  _target_: harness.problems.recipe.Recipe
  optimizer: adam  # an option of algorithm/optimizer
  learning_rate: 0.005  # its best rate for batches of minibatch_size
  exponent: 0.5  # the rate is proportional to (1 + critical_batch / global batch) ^ -exponent
  critical_batch: 50  # the global batch that needs twice the samples of very small batches
  epochs: 0.6  # the budget for batches of minibatch_size; it grows with the global batch
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  measured_on: {path: tinyshakespeare.txt}  # the data that the rates suit; on others, trial steps find a stable rate
