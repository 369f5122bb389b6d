"""The names under which a checkpoint has the objects that the harness tracks itself. Stored checkpoints fix them."""

ORDER = "the order of samples"
STREAM_SHARE = "the share of the stream"
OWN_GENERATOR = "worker.generator"
COUNTS = "the counts"
SALT = "the kernels' salt"  # their position in their sequence of random numbers
GENERATORS = "the global generators"
PARTS = "the algorithm's parts"  # the attributes of users' rules, compressors, schedules and losses
MODELS = "the models' buffers"
LOSS = "the loss's attributes"  # only in checkpoints of release 0.13; later ones have the loss among the parts
