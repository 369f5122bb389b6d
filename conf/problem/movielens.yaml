# Matrix completion of MovieLens 1M (Harper and Konstan, 2015). Trial steps find its rate for minibatches.
defaults:
  - matrix_completion
  - _self_

path: ml-1m/ratings.dat  # the ratings; problem.download=true fetches them
target_loss: null  # train/loss; none was measured
