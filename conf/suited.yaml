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

workers:  # how algorithms combine the batches of their workers
  # These average the batches, so that more workers take fewer steps in an epoch.
  averaging: [ad_psgd, all_reduce, async_diloco, choco_sgd, ddp, demo, diloco, elastic_averaging, fsdp, fsdp_plain, gossip,
              local_sgd, megatron, muloco, nanotron, parallel_3d, sparseloco, stochastic_gradient_push, streaming_diloco,
              torchtitan, zero1, zero1_plain]
  # These add up stale gradients, so that the workers share the highest learning rate.
  adding: [parameter_server]

measured:  # by problem. These hold for the problem's default data and model only
  logistic_regression:
    global_batch: 4096  # up to here the linear scaling rule holds; beyond it, budget.epochs grows in proportion
    largest_batch: 2048  # a worker's batch grows towards global_batch up to this size, which hides the fixed cost of a step
    learning_rate: {Adam: 0.3, Muon: 0.3, SignSGD: 0.1}
    algorithms:
      dual_coordinate_descent: {problem.l2: 1.0e-6}
      ensemble: {algorithm.batch_size: 2048, algorithm.learning_rate: 1024.0}
      fedbuff: {algorithm.learning_rate: 768.0, algorithm.local_epochs: 1}
      federated: {algorithm.learning_rate: 768.0, algorithm.local_epochs: 1}
      hyperparameter_search:
        algorithm.trials: 4
        algorithm.space.learning_rate: log_uniform(128, 1024)
        algorithm.space.batch_size: one_of(1024, 2048)
      sgld: {algorithm.learning_rate: 0.25, algorithm.temperature: 0.1}  # at 1 the loss stays above the target
      sparseloco: {algorithm.learning_rate: 0.3, algorithm.outer_learning_rate: 0.5}
    on_gpus:  # where no native kernel runs
      hogwild: {algorithm.batch_size: 512, algorithm.learning_rate: 128.0}
      sgd: {algorithm.batch_size: 2048, algorithm.learning_rate: 512.0}
  digits_mlp:
    global_batch: 64
    epochs: {model_parallel: 4.0, pipedream: 4.0, pipeline: 3.0, tensor_parallel: 3.0}  # their steps take long to simulate
    algorithms:
      hogwild: {algorithm.batch_size: 16, algorithm.learning_rate: 0.15}  # there is no native kernel for single samples
