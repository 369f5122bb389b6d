"""The rules for the defaults of a prediction. They are the ordinary ones, but never run the model with values."""

from harness.runner import defaults as ordinary
from harness.runner.defaults import Rule, baseline, batch, placement, rate, rate_source, workers
from harness.runner.prediction.replacing import replace_entries
from harness.runner.setup import Setup
from harness.settings.defaults import Defaults


def limit_global_batch_(defaults: Defaults, setup: Setup) -> Setup:
    """Give many workers smaller batches. Only the algorithm limits them, since the model is not inspected."""
    return batch.limit_global_batch_(defaults, setup, find_least=lambda setup: setup.algorithm.least_batch)


def choose_rate_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace the default of `algorithm.learning_rate` without trial steps."""
    return rate.choose_rate_(defaults, setup, doubts_rate=lambda setup, algorithm: False)


_REPLACEMENTS: dict[Rule, list[Rule]] = {
    workers.check_sampled_clients: [],  # one rank is simulated for many
    batch.limit_global_batch_: [limit_global_batch_],
    placement.weigh_shards_: [],  # no gradient has values
    rate_source.name_rate_source_: [],  # no loss is computed, so no rate is searched
    rate.choose_rate_: [choose_rate_],
    baseline.choose_baseline_settings: [],
}
RULES = replace_entries(ordinary.RULES, _REPLACEMENTS)
