"""Replaces the defaults that do not suit a run's options. `RULES` is the only place that decides a default.

A rule is a function of the `Defaults` and a `Setup`. It writes its values into the configuration, and returns the setup
that the later rules get. It changes nothing that the user has typed or written.

A default "gives way" if a rule replaces it. "Our" files are those in conf/, unlike the user's. `defaults.has(key)` says
whether a setting is still our default.

Rules go by what the problem's file says and by what the algorithm declares. So an option that is extended under another
name gets the same values, and so do algorithms that compute the same steps.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from harness.runner.defaults import (
    baseline,
    batch,
    epochs,
    first_run,
    merges,
    optimizer,
    options,
    placement,
    rate,
    rate_source,
    sibling,
    workers,
)
from harness.runner.setup import Setup
from harness.settings.defaults import Defaults

Rule = Callable[[Defaults, Setup], Setup]

RULES: tuple[Rule, ...] = (
    sibling.take_siblings_conditions_,
    options.drop_foreign_test_file_,
    options.drop_foreign_target_,
    options.follow_suggestions_,
    options.follow_hints_,
    workers.choose_clients_,
    first_run.sample_few_clients_,
    workers.name_users_in_trace_,
    workers.choose_workers_,
    workers.share_cores_with_server_,
    workers.limit_workers_,
    first_run.simulate_few_workers_,
    workers.check_sampled_clients,
    workers.add_workers_for_clients_,
    batch.divide_among_used_workers_,
    batch.choose_minibatch_,
    batch.choose_layout_,
    batch.limit_global_batch_,
    merges.choose_merge_interval_,
    placement.keep_memory_local_,
    optimizer.choose_optimizer_,
    placement.weigh_shards_,
    rate_source.name_rate_source_,
    rate.choose_rate_,
    rate_source.mark_searched_rate_,
    epochs.choose_epochs_,
    first_run.end_at_target_,
    sibling.take_siblings_training_,
    rate_source.name_open_settings,
    baseline.choose_baseline_settings,
)
# If the user's choices are not known, every setting counts as chosen. Clients get their workers all the same.
_ALWAYS = (workers.check_sampled_clients, workers.add_workers_for_clients_)


def apply_rules_(defaults: Defaults, setup: Setup, rules: Sequence[Rule]) -> Setup:
    """Apply the rules in their order, and return the setup that has their values and notes."""
    for rule in rules:
        if defaults.may_change or rule in _ALWAYS:
            setup = rule(defaults, setup)
    return replace(setup, suited=defaults.notes)
