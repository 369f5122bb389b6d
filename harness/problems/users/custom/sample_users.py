"""Finds the *user* who owns each sample of `problem=custom`. `problem.user` names a sample's part, or a function."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import numpy as np
from torch.utils.data import TensorDataset

from harness.data_files.user_names import name_user
from harness.errors import UserError, require
from harness.problems.dry_runs import cached_on_problem, get_dry_run_results
from harness.problems.named.targets import Target, imported, make_function, reported
from harness.problems.users.custom.own_loss import OWN
from harness.state.batch_objects import is_batch_object
from harness.state.building import unwatched
from harness.state.random_streams import forked_generators
lazy from harness.problems.users.custom.supervised import Supervised

_FIELD = "problem.user"
_PROBED = 32  # the number of samples on which a function is tried


class UserPart(NamedTuple):
    """The part of a sample that holds its user, and is neither an input nor the target.

    Args:
        key: the part's key or attribute, or its position from 0.
        num_parts: the length of a training sample, if `key` is a position.
    """

    key: int | str
    num_parts: int | None = None

    def remove_from_(self, parts: dict) -> None:
        """Remove the user from the parts of a sample or a batch. A test set or a `collate_fn` may leave it out."""
        if self.num_parts in (None, len(parts)):
            parts.pop(self.key, None)

    def read(self, sample: Any) -> Any:
        """Return the user of a sample; None if the sample lacks that part."""
        if isinstance(sample, Mapping):
            return sample.get(self.key)
        if isinstance(self.key, str):
            return getattr(sample, self.key, None)
        return sample[self.key] if len(sample) == self.num_parts else None


def get_user_part(problem: Supervised, name: str, dataset: Any) -> UserPart | None:
    """Return the part that `problem.user` names. The training set decides, since a test set may lack it."""
    if name != "dataset":
        return problem._batches().user
    results = get_dry_run_results(problem)  # cached there, so that the dataset of `for_loaders` is not read again
    if ("user part",) not in results:
        results["user part",] = find_user_part(problem.user, dataset, [*problem._input_parts, problem.target])
    return results["user part",]


def find_user_part(user: Target | int, dataset: Any, taken: Sequence[int | str | None]) -> UserPart | None:
    """Return the part of the training samples that `problem.user` names; None if it names a function.

    Args:
        taken: the parts that `problem.inputs` and `problem.target` name.

    Raises:
        UserError: if the first sample has no such part, or if it is also an input or the target.
    """
    if not isinstance(user, int | str):
        return None
    with reported("sample 0 of problem.dataset cannot be read", "correct the dataset or its files"):
        sample = dataset[0]
    part = _find_part(user, sample)
    if part is None and "." in str(user):  # the dotted name of a function
        return None
    if part is None:
        rule = f"must name a part of a sample ({_list_parts(sample)}), or a function as module.name"
        raise UserError(f"{_FIELD} {rule}, got {user!r}", _FIELD)
    rule = "must not be in problem.inputs or be problem.target, unless it names a function that returns that part"
    require(part.key not in taken, _FIELD, rule, user)
    return part


def _find_part(user: int | str, sample: Any) -> UserPart | None:
    if isinstance(sample, Mapping):
        return UserPart(user) if user in sample else None
    if not isinstance(sample, tuple | list):
        return UserPart(user) if is_batch_object(sample) and hasattr(sample, str(user)) else None
    names = getattr(sample, "_fields", ())  # those of a named tuple
    position = names.index(user) if user in names else user
    if isinstance(position, int) and -len(sample) <= position < len(sample):
        return UserPart(position % len(sample), len(sample))
    return None


def _list_parts(sample: Any) -> str:
    if isinstance(sample, Mapping):
        return ", ".join(map(str, sample))
    if isinstance(sample, tuple | list):
        return ", ".join(map(str, range(len(sample))))
    return f"an attribute of the {type(sample).__name__}"


def read_users(problem: Supervised) -> np.ndarray:
    """Return the name of each training sample's user."""
    batches = problem._batches()
    find_user = batches.user or _make_user_function(problem)
    with forked_generators(problem.seed), reported(f"{_FIELD} has failed", "let it return a sample's user"):
        return np.array(list_users(batches.dataset, find_user))


def _make_user_function(problem: Supervised) -> Callable:
    assert not isinstance(problem.user, int)
    return make_function(imported(problem.user, _FIELD), _FIELD)


def list_users(dataset: Any, find_user: Callable[[Any], Any] | UserPart) -> list[str]:
    """Return the name of each sample's user, or "" for a sample without one."""
    if isinstance(find_user, UserPart):
        if type(dataset) is TensorDataset:
            return list(map(name_user, dataset.tensors[int(find_user.key)].tolist()))
        find_user = find_user.read
    return [name_user(find_user(dataset[index])) for index in range(len(dataset))]


@cached_on_problem
def check_user(problem: Supervised) -> None:
    """Refuse a function `problem.user` that reads the part of a sample which would become the target."""
    guesses_target = problem.target is None and problem.loss_ != OWN
    if not problem._has_user or not guesses_target or problem.is_fake:
        return
    with unwatched():
        batches = problem._batches()
    if batches.user is None:
        find_user = _make_user_function(problem)
        with forked_generators(problem.seed):
            check_last_part(batches.dataset, find_user, batches.collate_fn)


def check_last_part(dataset: Any, find_user: Callable[[Any], Any], collate_fn: Callable | None) -> None:
    """Refuse samples such as (x, label, user), whose last part would be the target although it gives the user.

    Samples of two parts pass: their last part is the only possible target, and the user may well follow from the label.
    """
    samples = []
    with reported(f"{_FIELD} has failed", "let it return a sample's user"):
        for number in range(_PROBED + 1):
            samples.append(dataset[number * (len(dataset) - 1) // _PROBED])
        first = samples[0]
        if not isinstance(first, tuple | list) or len(first) < 3 or not _reads_last_part(samples, find_user):
            return
    if collate_fn is not None:
        with reported("the values do not form a batch", "correct the data, or problem.collate_fn"):
            batch = collate_fn(samples[:2])
        if not isinstance(batch, tuple | list) or len(batch) != len(first):
            return  # `collate_fn` rearranges the parts, so another one may be the target
    last = len(first) - 1
    fix = f"set {_FIELD}={last}, so that this part is neither input nor target"
    other_fix = "name the target with problem.target and the inputs with problem.inputs"
    raise UserError(f"{_FIELD} reads part {last} of a sample, which would also be the target: {fix}, or {other_fix}")


def _reads_last_part(samples: Sequence[Any], find_user: Callable[[Any], Any]) -> bool:
    """Return whether the user of the first sample is its last part, or changes with that part."""
    first = samples[0]
    user = name_user(find_user(first))
    if all(name_user(find_user(sample)) == name_user(sample[-1]) for sample in samples):
        return True
    rebuild = getattr(first, "_make", type(first))  # makes a sample of the same type from a list of parts
    for sample in samples:
        with suppress(Exception):  # the function need not work on a mix of two samples
            if name_user(find_user(rebuild([*first[:-1], sample[-1]]))) != user:
                return True
    return False
