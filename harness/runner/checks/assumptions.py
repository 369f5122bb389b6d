"""Refuses a user's code that would train wrongly, and warns if only a reported number is affected.

`harness/problems/assumptions` lists what is assumed, and has the dry runs.
"""

from collections.abc import Iterator

from harness.errors import UserError
from harness.problems.assumptions.changed_attributes import ChangedAttributes, find_changed_attributes
from harness.problems.assumptions.eval_mode import try_eval_mode
from harness.problems.base import Problem
from harness.problems.users.custom.supervised import Supervised
from harness.runner.setup import Setup
from harness.state.loss_state import LOSS_PATH
from harness.terminal.caveats import Caveat

_NEW_MODEL = "make new layers in each call, and let the model return all that the loss needs"


def check_assumptions(setup: Setup) -> list[str]:
    """Refuse a model that cannot be trained or evaluated, and return the caveats that the run will have."""
    problem = setup.problem
    sharing = _describe_sharing(problem)
    if sharing and (setup.hardware.kind != "real" or setup.hardware.joins_world):  # a rank shares this process
        raise UserError(f"{sharing}, so training and evaluation would overwrite each other's weights: {_NEW_MODEL}")
    if isinstance(problem, Supervised) and type(problem).evaluate is Supervised.evaluate:
        refusal = try_eval_mode(problem).refusal
        if refusal:
            raise UserError(refusal)
    return [caveat.text for caveat in list_code_caveats(problem)]


def list_code_caveats(problem: Problem) -> list[Caveat]:
    """Return the reasons why the run's metrics may differ from those of the user's own training loop."""
    caveats = []
    sharing = _describe_sharing(problem)
    if sharing:
        caveats.append(Caveat("evaluation", f"{sharing}, so the initial loss may be wrong", _NEW_MODEL))
    caveats += _describe_attributes(find_changed_attributes(problem))
    setting = problem.find_random_test_setting() if isinstance(problem, Supervised) else ""
    if setting:
        sentence = f"problem.{setting} is random, so eval/* are measured on augmented test samples"
        fix = "give the test set no random transform"
        if setting == "collate_fn":
            fix = "set problem.test_collate_fn, for example to torch.utils.data.default_collate"
        caveats.append(Caveat("evaluation", sentence, fix))
    return caveats


def _describe_attributes(attributes: ChangedAttributes) -> Iterator[Caveat]:
    of_model = " and ".join(name for name in attributes.missed if not name.startswith(LOSS_PATH))
    if of_model:
        sentence = f"training changes {of_model}, but the evaluated and the saved model lack that change"
        yield Caveat("evaluation", sentence, "keep such state in a tensor, with register_buffer")
    changed = [name for name in attributes.changed if name.startswith(LOSS_PATH)]
    of_loss = " and ".join(name for name in changed if name in attributes.missed)
    if changed and attributes.is_loss_shared:
        sentence = f"training changes {changed[0]}, and the baselines and all ranks in one process share that loss"
        yield Caveat("state", f"{sentence}, so the result may be wrong", "let problem.loss name its class")
    elif of_loss:
        sentence = f"training changes {of_loss}, but the loss is evaluated in its initial state"
        yield Caveat("evaluation", sentence, "move that state into a buffer of the model, or ignore it in eval mode")


def _describe_sharing(problem: Problem) -> str:
    """Return a sentence if all uses get the same trainable parameter; else ""."""
    copies = problem._model_copies
    for name in copies.shared if copies.has_given_up else ():
        if name in problem.traits.shapes:
            same = f"each call that makes the model returns the same parameter {name}"
            return f"{same}, and a copy gets other gradients, as when your code reads the model from a global variable"
    return ""
