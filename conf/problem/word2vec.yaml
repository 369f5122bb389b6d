# word2vec: skip-gram with negative sampling, on generated sentences or a text file. The run saves vectors.bin for gensim.
_target_: harness.problems.built_in.word2vec.Word2Vec
path: null  # a text file or its http(s) address, plain or compressed; each line is a sentence; null for generated sentences
download: false  # download missing files into the user's cache
simplify_words: true  # put a file's words in lower case, and remove the punctuation at their ends; false only splits at white space, as gensim's LineSentence does
pool_negatives: true  # more than 16.8 million pairs share a pool of negatives, and take 3 bytes each in place of 37; the kernel is then about 8% slower
vector_size: 100  # length of a word's vector; this and the next four values are gensim's defaults
window: 5  # most words on each side that are a word's context; each word draws a number up to this
negatives: 5  # words drawn against each context word
subsample: 1.0e-3  # words that are more frequent than this fraction are dropped at random; 0 keeps all
min_count: 5  # words that occur less often are left out
test_fraction: 0.02  # fraction of the pairs of words, at the end of the text, held out
evaluated_samples: 16384  # curves are measured on at most this many pairs of each set; of the test set, the summary uses up to 256 times as many, and a target on eval/* 64 times
synthetic_tokens: 800000  # length of the generated text
synthetic_words: 20000  # distinct words that it may have
synthetic_topics: 100  # each word belongs to one topic, and each sentence has one
seed: 0  # seed of the generated text, the windows and the negatives
dtype: float32  # dtype of the model; or float64
learning_rate: 0.1  # learning rate of per-sample SGD; the fastest to the target. gensim begins at 0.025, and decays it
minibatch_size: 8192  # pairs per worker and step, for algorithms that take batches
minibatch_learning_rate: 500.0  # learning rate for batches of minibatch_size
target_loss: 1.6  # train/loss; about 0.65 epochs of sequential SGD on the generated sentences
recipe:  # gives the algorithms that take batches their defaults (docs/guides/problems.md)
  _target_: harness.problems.recipe.Recipe
  optimizer: sgd  # an option of algorithm/optimizer
  learning_rate: ${..minibatch_learning_rate}  # its best rate for batches of minibatch_size
  exponent: 1.0  # the rate is proportional to (1 + critical_batch / global batch) ^ -exponent
  critical_batch: 4000  # the global batch that needs twice the samples of very small batches
  epochs: 1.2  # the budget for batches of minibatch_size; it grows with the global batch
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  measured_on: {path: null, synthetic_tokens: 800000, synthetic_words: 20000, subsample: 1.0e-3}  # the data that the rates suit; on others, trial steps find a stable rate
