# Logistic regression on sparse rows: RCV1-like synthetic ones, or a LIBSVM file.
_target_: harness.problems.built_in.logistic_regression.LogisticRegression
path: null  # LIBSVM text: a file, an http(s) address or a name such as a9a or rcv1_train.binary; null for synthetic rows
test_path: null  # test set, like path; null to hold out the last rows
download: false  # download missing files into the user's cache
normalize: true  # divide each row of a file by its Euclidean norm; synthetic rows have norm 1
l2: 0.0  # factor of |w|^2 / 2 in the objective
test_fraction: 0.1  # fraction of rows, the last ones, held out where there is no test_path
synthetic_samples: 100000  # rows, held-out ones included
synthetic_features: 47236  # as in RCV1 (Lewis et al., JMLR 2004)
synthetic_nonzeros_per_sample: 75.0  # mean over rows, as in RCV1
synthetic_popularity: zipf  # distribution of features: zipf, as in text, or uniform
synthetic_label_noise: 0.05  # probability that a label is flipped
seed: 0  # seed of the synthetic rows
dtype: float32  # dtype of model and data; or float64
learning_rate: 0.25  # learning rate of per-sample SGD on rows of norm 1
minibatch_size: 512  # samples per worker and step, for algorithms that take batches
minibatch_learning_rate: 128.0  # learning rate for batches of minibatch_size
target_loss: 0.33  # train/loss; about 3 epochs of sequential SGD on the synthetic rows
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  scaling: {exponent: 1.0, critical_batch: 4096, epochs: 10.0}  # how the rate and the budget follow the global batch, as in a recipe
  learning_rates: {Adam: 0.3, Muon: 0.3, SignSGD: 0.1}  # rates of other optimizers than SGD
  algorithms:  # settings with which these algorithms reach the target
    fedbuff: {local_epochs: 1}  # epochs of a client
    federated: {local_epochs: 1}  # epochs of a client
    hyperparameter_search: {trials: 4, space: {learning_rate: 'log_uniform(128, 1024)', batch_size: 'one_of(1024, 2048)'}}  # a few trials near the best settings
    sgld: {temperature: 0.1}  # at 1 the loss stays above the target
    sparseloco: {outer_learning_rate: 0.5}  # learning rate of the outer optimizer
  measured_on:  # the data that the rates suit; on others, trial steps find a stable rate
    path: null  # the synthetic rows
    synthetic_features: 47236  # their default
    synthetic_nonzeros_per_sample: 75.0  # their default
    l2: [0.0, 1.0e-6]  # the lowest and the highest value
