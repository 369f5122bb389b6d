# A causal language model of Hugging Face, pretrained or fresh, on a text file, token files or a dataset of `datasets`.
_target_: harness.problems.users.huggingface.causal_lm.CausalLM
model: distilbert/distilgpt2  # a name on the Hub, which is downloaded; a model's folder; or a config.json
revision: null  # a branch, tag or commit on the Hub; null for main
pretrained: true  # start from the model's weights; false for random ones, from the seed of the run
config: {}  # changes to the model's config.json, such as +problem.config.n_layer=2
tokenizer: null  # a name on the Hub or a folder; bytes for the 256 bytes of UTF-8; null for the model's own
trust_remote_code: false  # allow Python code from the repository or folder of the model and the tokenizer to run
path: null  # a text file or its http(s) address, a .bin or .npy file of tokens, or a pattern such as train_*.bin
test_path: null  # the test set, like path; null to hold out test_fraction
token_bits: null  # size of a token in files without a header: 16, 32 or 64; null to tell it from the ids
download: false  # fetch an address in path or test_path into the user's cache
dataset: null  # instead of path: a dataset on the Hub or in a folder, or a .jsonl, .parquet or .csv file
dataset_config: null  # the configuration of that dataset, such as wikitext-2-raw-v1
dataset_revision: null  # its branch, tag or commit on the Hub; null for main
streaming: false  # read the dataset as a stream, and tokenize it during the run (docs/guides/data.md)
epoch_samples: null  # the samples of that stream that count as an epoch; null for max_samples
split: train  # its training split, or a slice of it
test_split: null  # its test split; null to hold out test_fraction
text_column: text  # its column with the documents
add_bos: true  # begin each document and text file with the beginning-of-sequence token, if the tokenizer does that
test_fraction: 0.1  # fraction of the tokens, the last ones, held out if no test set is named; 0 for no test set
context: 128  # tokens of a sample
max_samples: null  # train on only this many samples, the first ones, and tokenize no more than needed; null for all
evaluated_samples: 16  # curves are measured on at most this many evenly spaced samples of each set; of the test set, the summary uses up to 256 times as many, and a target on eval/* 64 times
own_loss: false  # train on the model's own loss, which includes the auxiliary loss of a mixture of experts
metrics: {}  # further metrics by name, such as {perplexity: {_target_: torchmetrics.text.Perplexity}} (docs/guides/problems.md)
lora_rank: 0  # above 0, freeze the model and train LoRA adapters of this rank (needs peft)
lora_alpha: 16.0  # the output of an adapter is multiplied by lora_alpha / lora_rank
lora_dropout: 0.0  # dropout probability of an adapter's input
lora_modules: []  # the layers that get adapters, such as [q_proj,v_proj]; empty for peft's choice for the model
fake: false  # predict steps on simulated GPUs, without weights. Local data are read only to count the samples of an epoch
loss_chunk_tokens: null  # compute logits and their loss for this many tokens at a time, such as 1024; null for all at once
float32_logits: true  # the loss converts logits of 16 bits to float32; false saves that memory, and rounds more
dtype: float32  # dtype of weights and activations; or bfloat16, float64
learning_rate: 1.0e-4  # learning rate for algorithms that take one sample at a time
minibatch_size: 8  # samples per worker and step
minibatch_learning_rate: 1.0e-4  # learning rate for batches of minibatch_size; it suits fine-tuning with AdamW
target_loss: null  # the train/loss to reach; null for none
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  optimizer: adamw  # the option of algorithm/optimizer that replaces plain SGD
