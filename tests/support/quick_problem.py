"""Names a quick problem for a test that has chosen none, since the default one takes many seconds to train."""

import re

WITH_LAYERS = {"model_parallel", "pipedream", "pipeline", "tensor_parallel"}  # they cannot split a linear model
# These words choose the problem themselves, or compose no run of conf/.
_CHOOSES = re.compile(r"[+~]*(problem|experiment)=|\+\w+=|--(config-name|config-path|help|cfg)|-(cn|cp|h|c|sc)$")
# These settings keep their problem without its name.
_KEEPS = re.compile(r"\+*problem\.(synthetic_|hidden_sizes)")


def name_problem(arguments):
    """Return the arguments of a run with `problem=logistic_regression`, or `problem=digits_mlp` if it needs layers."""
    words = list(map(str, arguments))
    overrides = [word for word in words if "=" in word and not word.startswith("-")]
    if not overrides or any(_CHOOSES.match(word) or _KEEPS.match(word) for word in words):
        return list(arguments)
    values = dict(word.split("=", 1) for word in overrides)
    repeats_sweep = "-m" in words and not values.keys().isdisjoint(("algorithm", "hardware"))
    if values.get("resume", "auto") != "auto" and not repeats_sweep:
        return list(arguments)
    needs_layers = not WITH_LAYERS.isdisjoint(values.get("algorithm", "").split(","))
    first = words.index(overrides[0])
    problem = "digits_mlp" if needs_layers else "logistic_regression"
    return [*arguments[:first], f"problem={problem}", *arguments[first:]]
