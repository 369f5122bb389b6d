"""Gives the jobs of a resumed sweep the values that conf/ had when it began, so that old and new jobs compete.

A change of a value in conf/ that changes results needs a new mark in `SWEEP_MARKS`, and a row in `EARLIER_DEFAULTS`.
"""

from omegaconf import OmegaConf

from harness.settings.defaults import ABSENT, OWN_DATA_MARK, Defaults, written

EARLIER_DEFAULTS = {  # by a mark, the values of the sweeps that lack it
    OWN_DATA_MARK: {"problem.keep_row_numbers": True, "hardware.protocol.envelope_bytes": 0.0},
}


def keep_sweeps_defaults_(defaults: Defaults) -> None:
    """Write the earlier values into a job's configuration, except where the user has chosen one."""
    for mark, values in EARLIER_DEFAULTS.items():
        if not defaults.sweep_predates(mark):
            continue
        for key, value in values.items():
            if written(defaults.config, key) is not ABSENT and not defaults.is_chosen(key):
                OmegaConf.update(defaults.config, key, value)
