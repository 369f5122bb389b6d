"""What a run learns about its problem or decides for it, beyond the problem's settings."""

import copy
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, ClassVar, Self

from harness.environment.sizes import LARGE_MODEL_BYTES
from harness.problems.dry_runs import get_dry_run_results
from harness.problems.old_ways import OldWays
from harness.state.model_copies import ModelCopies

_OF_THE_RUN = ("_large_bytes", "_run_device", "has_test_target", "_old_ways")
_FINDINGS = (*_OF_THE_RUN, "model_facts", "traits", "loss_terms", "_dry_runs")  # the attributes that `findings` returns


@dataclass(frozen=True)
class ProblemFindings:
    """A base class of `Problem`, which hands its *findings* on to copies and to other ranks.

    The findings are the results of dry runs, which try the model before a run (`dry_runs.py`), and the class
    attributes below. A problem is frozen, so a run overrides these on copies, which `with_findings` makes.
    """

    _weights_file: ClassVar[Path | None] = None  # the file that the setting `weights.load` names
    _large_bytes: ClassVar[int] = LARGE_MODEL_BYTES  # the setting `weights.large_bytes`
    _run_device: ClassVar[str] = "cpu"  # a device of the run's workers that this process can use too
    _old_ways: ClassVar[OldWays] = OldWays()  # what a resumed run does as an earlier release did
    _reads_whole_test_set: ClassVar[bool] = False  # see `_copy_for_summary`
    _only_metric: ClassVar[str] = ""  # see `_copy_for_trial`
    has_test_target: ClassVar[bool] = False  # whether the run's target is a metric of the test set

    def findings(self) -> dict[str, Any]:
        """Return the results of dry runs and their settings, so that no other rank has to repeat them."""
        return {name: vars(self)[name] for name in _FINDINGS if name in vars(self)}

    def with_findings(self, findings: Mapping[str, Any]) -> Self:
        """Return a copy of the problem with these attributes, such as the `findings` of another copy."""
        informed = copy.copy(self)
        informed.__dict__.update(findings)
        return informed

    def without_data(self) -> Self:
        """Return a copy of the problem without its loaded data, but with its `findings`."""
        return replace(self).starting_from(self._weights_file).with_findings(self.findings())

    def starting_from(self, path: Path | None) -> Self:
        """Return a copy of the problem whose `build_model` loads the weights of a safetensors file."""
        return self.with_findings({"_weights_file": path})

    def large_from(self, size_bytes: int) -> Self:
        """Return a copy of the problem whose model counts as large if its parameters have at least `size_bytes`."""
        return self.with_findings({"_large_bytes": size_bytes})

    def for_workers_on(self, device: str) -> Self:
        """Return a copy of the problem whose dry runs may use the kind of device that the run's workers use."""
        return self if device == self._run_device else self.with_findings({"_run_device": device})

    def copy_with_test_target(self) -> Self:
        """Return a copy of the problem whose curves use more of its test set (evaluation/tested_samples.py)."""
        return self.with_findings({"has_test_target": True})

    def _copy_for_summary(self) -> Self:
        """Return a copy of the problem that evaluates the final model (evaluation/tested_samples.py)."""
        return self.with_findings({"_reads_whole_test_set": True})

    def _copy_for_trial(self, metric: str) -> Self:
        """Return a copy of the problem whose evaluations need only one metric, and may be careless with the others."""
        problem = self.copy_with_test_target() if metric.startswith("eval/") else self
        return problem.with_findings({"_only_metric": metric})

    def _copy_with_old_ways(self, old_ways: OldWays) -> Self:
        """Return the problem of a resumed run, which keeps this behaviour of an earlier release."""
        if old_ways == self._old_ways:
            return self
        problem = self
        if old_ways.keeps_wrappers and self._model_copies.had_wrappers:  # the dry runs so far have found other names
            settings = {name: value for name, value in self.findings().items() if name in _OF_THE_RUN}
            problem = replace(self).starting_from(self._weights_file).with_findings(settings)
        return problem.with_findings({"_old_ways": old_ways})

    @property
    def _model_copies(self) -> ModelCopies:
        return ModelCopies(get_dry_run_results(self), self._large_bytes)
