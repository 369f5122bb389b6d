# Llama 3 8B: 8.03e9 parameters as fake tensors; step time and memory are predicted, nothing is trained.
_target_: harness.problems.built_in.llama.Llama
layers: 32  # this and the sizes below: Llama 3's table 3 (arXiv:2407.21783)
width: 4096  # model dimension (embedding size)
hidden: 14336  # units of a feed-forward layer
heads: 32  # attention heads
key_value_heads: 8  # key/value heads; fewer than heads for grouped-query attention
context: 8192  # tokens of a sample
rotary_base: 500000.0  # base of the rotary position embedding (RoPE)
norm_epsilon: 1.0e-5  # epsilon of RMSNorm
vocabulary: 128256  # distinct tokens, as in the released weights
samples: 2048  # samples in an epoch: one step of Llama 3 405B, 16M tokens (section 3.4.1)
seed: 0  # seed of the tokens
fake: true  # use fake tensors, which have shapes only; false computes real values, and needs the memory for them
evaluated_samples: 64  # the most samples on which the loss is measured, with fake: false; null for all
loss_chunk_tokens: null  # compute logits and their loss for this many tokens at a time, such as 1024; null for all at once
float32_logits: true  # the loss converts logits of 16 bits to float32; false saves that memory, and rounds more
dtype: bfloat16  # dtype of weights and activations; or float32, float64
learning_rate: 3e-4  # the peak learning rate of table 3
minibatch_size: 1  # samples per worker and step
minibatch_learning_rate: 3e-4  # the peak learning rate of table 3
target_loss: 0.0  # never reached: there is nothing to learn
