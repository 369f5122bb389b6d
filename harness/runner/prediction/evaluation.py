"""Evaluates a prediction. It has no losses, and its summary has the times of its steps and what they assume."""

from hardware.base import Execution
from harness.problems.experts.modules import experts_in
from harness.problems.outline import model_to_look_at
from harness.records.metrics import Summary
from harness.runner.program.eager_figures import predict_eagerly
from harness.runner.program.evaluation_place import EvaluationPlan
from harness.runner.setup import Setup


def plan_evaluation(setup: Setup) -> EvaluationPlan:
    """Return a plan that evaluates nothing, even if the schedule follows a metric."""
    return EvaluationPlan(has_model=False, is_on_workers=False, steers=False)


def complete_summary(setup: Setup, execution: Execution, summary: Summary) -> Summary:
    """Return a summary with the predicted rates, the assumptions, and the figures without fused kernels."""
    summary = add_predicted_rates(summary, setup.problem.num_samples) | describe_assumptions(setup)
    if not setup.problem.knows_epoch:
        summary.pop("perf/time_per_epoch_s", None)
    if "predicted/step_s" in summary and execution.failure is None:
        summary |= predict_eagerly(setup)
    return summary


def add_predicted_rates(summary: Summary, num_samples: int) -> Summary:
    """Return a prediction's summary with the rates of its mean step, or with no rates if the prediction failed.

    Args:
        num_samples: the number of samples in an epoch.
    """
    if reason := summary.get("predicted/unknown"):
        misleading = ("perf/", "comm/bytes_per_update")
        summary = {key: value for key, value in summary.items() if not key.startswith(misleading)}
        return summary | {"run/warning": reason}
    if "predicted/period" not in summary or "perf/samples_per_s" not in summary:
        return summary
    rate = summary["predicted/step_samples"] / summary["predicted/step_s"]
    return summary | {"perf/samples_per_s": rate, "perf/time_per_epoch_s": num_samples / rate}


def describe_assumptions(setup: Setup) -> Summary:
    """Return summary entries for a prediction's assumptions, such as its dtypes (docs/reference/metrics.md)."""
    dtype = setup.problem.dtype
    precision = getattr(setup.hardware.known_settings.compute, "matmul_precision", None)
    computes_in = precision or setup.preflight.compute_dtype or dtype
    rates = getattr(setup.hardware.known_settings.compute, "flops_per_s", ())
    has_tf32 = setup.hardware.known_settings.tf32 and "tf32" in rates
    if computes_in == "float32" and not precision and has_tf32:
        computes_in = "tf32"
    entries: Summary = {"predicted/parameter_dtype": dtype, "predicted/compute_dtype": computes_in}
    if experts_in(model_to_look_at(setup.problem)):
        entries["predicted/expert_skew"] = setup.preflight.metrics.get("predicted/expert_skew", 1.0)
    if setup.preflight.float8:
        entries["predicted/float8"] = setup.preflight.float8
    if optimizer := setup.invocation.choices.get("algorithm/optimizer"):
        entries["predicted/optimizer"] = optimizer
    return entries
