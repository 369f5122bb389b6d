# How defaults give way to the options that are chosen. A value that is typed, or is in your own files, never does.
# A run prints each value that has given way, and records it (docs/reference/options.md).

problem:  # the default problem, by algorithm
  any: logistic_regression
  model_parallel: digits_mlp  # these split a model's layers, and a linear model has none
  pipedream: digits_mlp
  pipeline: digits_mlp
  tensor_parallel: digits_mlp

clashes:  # defaults that an option of another group would refuse
  - algorithms: [fedbuff]
    reason: a client keeps no state between its rounds
    values: {algorithm.compression.error_feedback: false}
  - algorithms: [stochastic_gradient_push]
    unless: {algorithm/compression: [none]}
    reason: compressed messages need a graph that does not change
    values: {algorithm.mixing._target_: algorithms.parts.mixing.graphs.Exponential}
  - algorithms: [hyperparameter_search]
    unless: {algorithm/optimizer: [momentum, nesterov, muon]}
    reason: the optimizer has no momentum
    values: {algorithm.space.momentum: null}

# The highest default learning rate of an optimizer that normalises its steps. A problem's own rate is meant for SGD.
# A class of torch.optim, or your own, gets the default of its argument `lr`.
learning_rate: {Adam: 4.0e-3, Muon: 1.0e-2, SignSGD: 1.0e-3}

# For two problems without a tuned recipe. `recipe` scales their own rate and budget with the global batch, as one in a
# problem's file does (docs/guides/problems.md), but is no baseline, since faster settings exist.
problems:
  logistic_regression:
    recipe: {exponent: 1.0, critical_batch: 4096, epochs: 10.0}
    learning_rate: {Adam: 0.3, Muon: 0.3, SignSGD: 0.1}
    algorithms:
      dual_coordinate_descent: {problem.l2: 1.0e-6}
      fedbuff: {algorithm.local_epochs: 1}
      federated: {algorithm.local_epochs: 1}
      hyperparameter_search:
        algorithm.trials: 4
        algorithm.space.learning_rate: log_uniform(128, 1024)
        algorithm.space.batch_size: one_of(1024, 2048)
      sgld: {algorithm.temperature: 0.1}  # at 1 the loss stays above the target
      sparseloco: {algorithm.outer_learning_rate: 0.5}
  digits_mlp:
    recipe: {exponent: 0.0, critical_batch: 64, epochs: 10.0}
