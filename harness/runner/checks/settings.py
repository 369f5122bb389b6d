"""Warns before a run about settings that work, but perhaps not as the user expects."""

from harness.core.declarations.preflight import WHOLE_STEP
from harness.environment import torch_private, torch_versions
from harness.errors import UserError
from harness.runner.checks import continues_stored_work
from harness.runner.identity import find_changed_settings
from harness.runner.program.eager_figures import describe_real_run, is_priced_as_fused
from harness.runner.setup import Setup
from harness.settings.ignored import describe_ignored_settings


def warn_about_settings(setup: Setup) -> list[str]:
    """Return a warning for each setting that has no effect, and for a batch larger than the training set."""
    reasons = setup.preflight.unused  # why a setting has no effect, by its name
    changed = find_changed_settings(setup) if reasons else {}
    notices = [f"algorithm.{key}={changed[key]} has no effect with {reasons[key]}" for key in changed if key in reasons]
    size = setup.algorithm.batch_size
    num_samples = setup.problem.num_samples
    if setup.algorithm.compared_with != "nothing" and size > num_samples and setup.problem.training_stream is None:
        notices.append(f"algorithm.batch_size={size}: a batch has some of the {num_samples:,} samples more than once")
    return notices


def note_compiling(setup: Setup) -> list[str]:
    """Return a notice for a run whose algorithm asks for fused kernels."""
    parts = setup.preflight.eager_parts  # the parts that stay uncompiled; None without `fused`
    if parts is None:
        return []
    is_inner = any(axis.name == "replica" for axis in setup.preflight.axes)
    setting = "algorithm.inner.fused" if is_inner else "algorithm.fused"
    if is_priced_as_fused(setup):
        return [f"kernels are timed as fused, but {describe_real_run(parts)}: {setting}=false times them eagerly"]
    if parts[0].startswith(WHOLE_STEP):
        return [f"{setting} compiles nothing: {parts[0]} runs eagerly"]
    if setup.hardware.clock_kind == "virtual":
        return [f"operators are timed eagerly here, but a real run compiles them: compare twins with {setting}=false"]
    cost = "compiling may take a minute, of which only waiting for other workers is on the clock"
    return [f"{describe_real_run(parts)}; {cost}: {setting}=false compiles nothing"]


def list_replaced_defaults(setup: Setup) -> list[str]:
    """Return a note for each default that has given way to the chosen options."""
    return [note for note in setup.suited.values() if note]


def check_users_files(setup: Setup) -> list[str]:
    """Refuse a new run if settings in the user's files have no effect. A resumed run or sweep gets notes instead."""
    invocation = setup.invocation
    if invocation.config is None:
        return []
    try:
        return describe_ignored_settings(invocation, refuses=True)
    except UserError:
        if not continues_stored_work(setup):
            raise
        return describe_ignored_settings(invocation, refuses=False)


def check_torch(setup: Setup) -> list[str]:
    """Refuse a torch that lacks what training needs, and warn about a version that was not tested."""
    torch_private.require("training")
    return torch_versions.notes()
