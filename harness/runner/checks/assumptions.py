"""Refuses a user's code that would train wrongly, and warns if only a reported number is affected.

| we assume | the test, in `harness/problems/` |
|---|---|
| two builds of a model share nothing that trains | `shared_layers.py` |
| the evaluated model and loss are the trained ones | `changed_attributes.py` |
| the test set is the same each time it is read | `users/custom/random_test_set.py` |
| the loss can take the outputs of eval mode | `users/custom/eval_mode.py` |
| all processes have the same data (`harness/state/seeded_imports.py`) | `sample_sketch.py` |
| the caller of `result.model` has them too, if they load quickly | `sample_sketch.py` |

The tests miss an attribute that changes only later in the training. If a loss begins to penalize a global model only
later, the run fails at its end, and any other late use of that model is missed.
"""

from harness.errors import UserError
from harness.problems.users.custom.eval_mode import try_eval_mode
from harness.problems.users.custom.supervised import Supervised
from harness.runner.evaluation.code_caveats import describe_sharing, list_code_caveats
from harness.runner.setup import Setup
from harness.state.model_copies import NEW_MODEL


def check_assumptions(setup: Setup) -> list[str]:
    """Refuse a model that cannot be trained or evaluated, and return the caveats that the run will have."""
    problem = setup.problem
    sharing = describe_sharing(problem)
    if sharing and (setup.hardware.kind != "real" or setup.hardware.joins_world):  # a rank shares this process
        raise UserError(f"{sharing}, so training and evaluation would overwrite each other's weights: {NEW_MODEL}")
    if isinstance(problem, Supervised) and type(problem).evaluate is Supervised.evaluate:
        refusal = try_eval_mode(problem).refusal
        if refusal:
            raise UserError(refusal)
    return [caveat.text for caveat in list_code_caveats(problem)]
