# A transformer that predicts the next character of a text: a file, or a seeded chain of made-up words.
_target_: harness.problems.built_in.text.CharacterTransformer
path: null  # a text file in UTF-8, or its http(s) address, plain or compressed; null for a synthetic text
download: false  # download missing files into the user's cache
test_fraction: 0.1  # fraction of the text held out: its end
evaluated_samples: 256  # curves are measured on at most this many evenly spaced samples of each set; of the test set, the summary uses up to 256 times as many, and a target on eval/* 64 times
synthetic_characters: 65536  # length of the synthetic text
synthetic_words: 100  # distinct words in the synthetic text
synthetic_successors: 3  # words that may follow a word
seed: 0  # seed of the synthetic text
layers: 2  # blocks of attention and feed-forward
width: 32  # model dimension (embedding size)
hidden: 96  # units of a feed-forward layer
heads: 4  # attention heads
key_value_heads: 4  # key/value heads; fewer than heads for grouped-query attention
context: 32  # sequence length, in characters
rotary_base: 10000.0  # base of the rotary position embedding (RoPE)
norm_epsilon: 1.0e-5  # epsilon of RMSNorm
loss_chunk_tokens: null  # compute logits and their loss for this many tokens at a time, such as 1024; null for all at once
float32_logits: true  # the loss converts logits of 16 bits to float32; false saves that memory, and rounds more
dtype: float32  # dtype of weights and activations; or float64
learning_rate: 0.1  # learning rate of per-sample SGD
minibatch_size: 16  # samples per worker and step
minibatch_learning_rate: 0.3  # learning rate for batches of minibatch_size
target_loss: 0.6  # train/loss; about 3 epochs of sequential SGD with minibatches on the synthetic text
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  scaling: {exponent: 1.0, critical_batch: 16, epochs: 5.0}  # how the rate and the budget follow the global batch, as in a recipe
  measured_on: {path: null}  # the data that the rates suit; on others, trial steps find a stable rate
