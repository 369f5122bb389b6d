# Matrix completion: low-rank factors of ratings, synthetic ones or a file of MovieLens, as in Hogwild! and Jellyfish.
_target_: harness.problems.built_in.matrix_completion.MatrixCompletion
path: null  # ratings.csv, u.data or ratings.dat of MovieLens, or lines like theirs: a file or an http(s) address; null for synthetic ones
download: false  # download missing files into the user's cache
center: true  # subtract the mean of the training ratings of a file; synthetic ones have mean 0
test_fraction: 0.1  # fraction of ratings, random ones, held out
rank: 30  # columns of L and R
l2: 3.0e-6  # factor of (|L|^2 + |R|^2) / 2 in the objective; a file gets 9 / training ratings; the mu of Hogwild! is 2 x training ratings x l2
synthetic_users: 6040  # rows of the planted matrix, as in MovieLens 1M
synthetic_items: 3706  # columns of the planted matrix, as in MovieLens 1M
synthetic_ratings: 1000000  # known entries, held-out ones included, as in MovieLens 1M
synthetic_rank: 10  # rank of the planted matrix
synthetic_noise: 0.3  # standard deviation of the noise; that of the planted entries is 1
synthetic_user_exponent: 0.375  # the k-th most active user rates ~ k^-exponent; of 480,189 the first does 84 x the mean, as in Netflix
synthetic_item_exponent: 0.44  # the k-th most popular item is rated ~ k^-exponent; of 17,770 the first has 41 x the mean, as in Netflix (konect.cc/networks/netflix)
seed: 0  # seed of the synthetic ratings and of what is held out; the initial model comes from the seed of the run
dtype: float32  # dtype of model and data; or float64
learning_rate: 0.03  # learning rate of per-sample SGD
minibatch_size: 4096  # samples per worker and step, for algorithms that take batches
minibatch_learning_rate: 120.0  # learning rate for batches of minibatch_size
target_loss: 0.1  # train/loss; about 3.5 epochs of sequential SGD on the synthetic ratings, with such minibatches too
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  scaling: {exponent: 1.0, critical_batch: 32768, epochs: 10.0}  # how the rate and the budget follow the global batch, as in a recipe
  unmerged_samples: 65536  # replicas of a shared model merge before each has missed more samples of the others
  measured_on: {path: null, synthetic_users: 6040, synthetic_items: 3706}  # the data that the rates suit; on others, trial steps find a stable rate
