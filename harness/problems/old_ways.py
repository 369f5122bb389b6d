"""The ways in which a resumed run treats its problem as the release that began the run did."""

from dataclasses import dataclass


@dataclass(frozen=True)
class OldWays:
    """The earlier behaviour that a resumed run keeps, so that its checkpoints fit and its curves have no break.

    A new run has none. `read_old_ways` in harness/records/migrations/manifests.py finds those of a stored run.

    Args:
        has_old_shards: whether the model is sharded as in checkpoints of format 1, which need that layout.
        pools_mixed_loss: whether a loss of means and sums is evaluated on all samples as one batch.
        has_old_test_samples: whether the curves use the first samples of a test stream, and any `collate_fn`.
            Otherwise they use a fair sample, and a random `collate_fn` is refused. The summary has the whole test set.
        has_first_training_samples: whether `train/loss` uses the first samples of a stream, and no fair sample.
        only_warns_about_data: whether wrong data get a warning in place of a refusal.
        skips_test_of_shares: whether the shares of a stream go untested before the run.
        keeps_wrappers: whether the model keeps the wrappers of `torch.compile`, whose names are in the checkpoints.
        takes_first_scalar: whether the loss is the first of the model's scalars, whatever the others are.
    """

    has_old_shards: bool = False
    pools_mixed_loss: bool = False
    has_old_test_samples: bool = False
    has_first_training_samples: bool = False
    only_warns_about_data: bool = False
    skips_test_of_shares: bool = False
    keeps_wrappers: bool = False
    takes_first_scalar: bool = False
