"""The lines of a summary about a predicted step, and about the bubble of a pipeline."""

from collections.abc import Mapping
from typing import Any

from harness.terminal.numbers import seconds, written

_LEAST_FRAC = 0.0005  # a smaller fraction of a step is not shown


def predicted(summary: dict[str, Any]) -> str:
    """Return the predicted time of a step, its efficiency and its memory.

    >>> found = {"predicted/step_s": 0.5, "predicted/mfu": 0.4, "predicted/peak_memory_bytes_max": 2**34}
    >>> predicted(found | {"time/clock": "virtual"})
    '500 virtual ms a step, MFU 40%, peak memory 16 GiB'
    """
    if "predicted/step_s" not in summary:
        return ""
    prediction = {key.removeprefix("predicted/"): value for key, value in summary.items()}
    averaged = " on average" if prediction.get("period", 1) > 1 else ""
    parts = [f"{seconds(prediction['step_s'], summary)} a step{averaged}"]
    if "tokens_per_s_per_device" in prediction:
        parts.append(f"{written(prediction['tokens_per_s_per_device'], digits=4)} tokens/s a device")
    if "mfu" in prediction:
        remark = ""
        if prediction["mfu"] > 1 and prediction.get("compute_dtype") == "float32":
            remark = " of the float32 peak, which TF32 exceeds"
        elif prediction["mfu"] > 1:
            remark = " (above 100%: what causal attention skips counts as work, but takes no time)"
        if "float8" in prediction:
            remark = f" of the {prediction['compute_dtype']} peak"
        parts.append(f"MFU {100 * prediction['mfu']:.3g}%{remark}")
    if prediction.get("exposed_comm_frac", 0) >= _LEAST_FRAC:
        parts.append(f"exposed communication {100 * prediction['exposed_comm_frac']:.3g}%")
    if prediction.get("bubble_frac", 0) >= _LEAST_FRAC:  # the time in which a device waits for others
        is_pipeline = "pipeline/bubble_frac" in summary
        label = "idle" if "period" in prediction and not is_pipeline else "bubble"
        parts.append(f"{label} {100 * prediction['bubble_frac']:.3g}%")
        if is_pipeline:
            parts[-1] += f" ({100 * summary['pipeline/bubble_frac']:.3g}% by the closed form of equal stages)"
    parts.append(f"peak memory {prediction['peak_memory_bytes_max'] / 2**30:.4g} GiB")
    return ", ".join(parts) + _describe_assumptions(prediction)


def timed_as(summary: dict[str, Any]) -> str:
    """Return the line of a run that trains one model but is timed as another: both models, a step, and the memory."""
    if "timed_as/step_s" not in summary:
        return summary.get("timed_as/note", "")
    step, predicted = (seconds(summary[f"timed_as/{key}"], summary) for key in ("step_s", "predicted_step_s"))
    memory = f"peak memory {summary['mem/device_peak_bytes_max'] / 2**30:.4g} GiB"
    return f"{summary['timed_as/note']}: {step} a step ({predicted} in its own prediction), {memory}"


def period(summary: dict[str, Any]) -> str:
    """Return how the time divides in a federated round, or in a period: the steps from one exchange to the next.

    >>> found = {"period": 100, "step_s": 3.0, "inner_step_s": 1.0, "exchange_s": 200.0, "compute_frac": 0.331}
    >>> period({f"predicted/{key}": value for key, value in found.items()} | {"time/clock": "virtual"})
    '100 steps of 1 virtual s, and 200 virtual s more for the exchange; compute utilisation 33.1%'
    """
    prefix = "predicted/"
    prediction = {key.removeprefix(prefix): value for key, value in summary.items() if key.startswith(prefix)}
    if "round_s" in prediction:
        sent = f"{written(prediction['round_bytes'] / 1e9)} GB sent"
        duration = seconds(prediction["round_s"], summary)
        parts = f"a round of {duration} with {sent} (mean of {prediction['rounds']:.3g} rounds)"
    elif "exchange_s" in prediction:
        inner, exchange = (seconds(prediction[key], summary) for key in ("inner_step_s", "exchange_s"))
        parts = f"{prediction['period']} steps of {inner}, and {exchange} more for the exchange"
    elif "period" in prediction:
        parts = "1 step"
    else:
        return ""
    return f"{parts}; compute utilisation {100 * prediction['compute_frac']:.3g}%"


def server(summary: dict[str, Any]) -> str:
    """Return the predicted memory of the fullest server, and whether it fits.

    >>> server({"predicted/server_memory_bytes_max": 2**34, "predicted/server_free_bytes": 1})
    'peak memory 16 GiB'
    """
    if "predicted/server_memory_bytes_max" not in summary:
        return ""
    peak = f"peak memory {summary['predicted/server_memory_bytes_max'] / 2**30:.4g} GiB"
    if (missing_bytes := -summary.get("predicted/server_free_bytes", 0)) <= 0:
        return peak
    return f"{peak}, {missing_bytes / 2**30:.4g} GiB more than its device has: the times assume that it fits"


def known_error(summary: dict[str, Any]) -> str:
    """Return how far predictions of this kind were from measurements.

    >>> found = {"step_error_frac": 0.05, "step_error_frac_low": -0.2, "step_error_frac_high": 0.1}
    >>> found["error_basis"] = "published steps"
    >>> known_error({f"predicted/{key}": value for key, value in found.items()})
    '8 in 10 such predictions were from 20% too fast to 10% too slow; the median error is 5% (published steps)'
    """
    basis = summary.get("predicted/error_basis", "")
    if "predicted/step_error_frac" not in summary:
        return basis
    median = summary["predicted/step_error_frac"]
    return f"8 in 10 such predictions were {error_range(summary)}; the median error is {median:.0%} ({basis})"


def error_range(summary: Mapping[str, Any]) -> str:
    """Return the range of the known prediction error."""
    errors = [summary["predicted/step_error_frac_low"], summary["predicted/step_error_frac_high"]]
    low, high = (f"{abs(error):.0%} too {'fast' if error < 0 else 'slow'}" for error in errors)
    return f"from {low} to {high}"


def pipeline(summary: dict[str, Any]) -> str:
    """Return how long a pipeline's workers wait, in theory and as measured; predictions have their own line.

    >>> pipeline({"pipeline/bubble_frac": 0.2727, "perf/compute_frac": 0.5, "run/num_workers": 4})
    'bubble 27.3% of a step by the closed form of equal stages; workers computed for 50% of the time'
    """
    if "pipeline/bubble_frac" not in summary or "perf/compute_frac" not in summary:
        return ""
    if "predicted/step_s" in summary or summary.get("run/num_workers") == 1:
        return ""
    bubble, computing = (100 * summary[key] for key in ("pipeline/bubble_frac", "perf/compute_frac"))
    closed = f"bubble {bubble:.3g}% of a step by the closed form of equal stages"
    return f"{closed}; workers computed for {computing:.3g}% of the time"


def _describe_assumptions(prediction: dict[str, Any]) -> str:
    """Return the assumptions of a prediction.

    >>> _describe_assumptions({"optimizer": "adam", "parameter_dtype": "float32", "compute_dtype": "bfloat16"})
    '; optimizer adam, float32 parameters, computed in bfloat16'
    """
    if "parameter_dtype" not in prediction:
        return ""
    optimizer = f"optimizer {prediction['optimizer']}, " if "optimizer" in prediction else ""
    computed = prediction["compute_dtype"] + (f" and {prediction['float8']} float8" if "float8" in prediction else "")
    load = _describe_expert_load(prediction)
    return f"; {optimizer}{prediction['parameter_dtype']} parameters, computed in {computed}{load}"


def _describe_expert_load(prediction: dict[str, Any]) -> str:
    if (skew := prediction.get("expert_skew")) is None:
        return ""
    if skew == 1:
        return ", experts evenly loaded"
    return f", the busiest worker's experts get {skew:g} times the mean load"
