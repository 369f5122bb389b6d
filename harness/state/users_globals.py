"""Gives each rank, each evaluator and each dry run its own global state in the user's code.

A script may count its steps in a global variable, or let a hook store features in a module's dict. A real worker has
such state to itself, but simulated ranks, checks, baselines and evaluations run in one process. So each of them runs in
a `GlobalsScope`. When a scope is left, its changes are saved and undone, and when it is entered they are repeated.

Every scope begins with the *initial* state: what imports and the making of datasets have left. These happen once in a
process, so they change the initial state even if they happen in a scope.

Comparing all objects at each turn of a rank would be slow. A turn compares those that have changed before, as in a dry
run, and only glances at the others. The state belongs to the process; hence the global `_tracker`.
"""

import sys
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import wraps
from importlib.machinery import SourceFileLoader
from itertools import chain
from operator import itemgetter
from types import ModuleType
from typing import Any, cast
from weakref import WeakSet

from harness.environment.patching import Patch, patch
from harness.state.global_holders import SHORT, Holder, Namespace, Uncopied, are_identical
from harness.state.global_search import HolderSearch, Named, is_opaque, is_users_module

_GLANCED_ITEMS = 2048  # a glance at this many items takes about 50 us
_STAMP_ITEMS = 8  # a stamp takes as long as this many items
_execute_module = SourceFileLoader.exec_module

Changes = dict[Holder, Any]  # the results of `find_changes`
GlobalValues = Mapping[str, Any]  # the changes of some holders, by their names


class GlobalsScope:
    """The changes that one user of the process has made to the initial state.

    Attributes:
        last_pass: in a dry run, the changes before and after the last computation of a loss.
        is_open: whether a block of this scope has begun and not ended.
        is_in_pass: whether a dry run is computing a loss.
    """

    def __init__(self, is_dry_run: bool = False) -> None:
        self.is_dry_run = is_dry_run
        self.changes: Changes = {}
        self.last_pass: tuple[Changes, Changes] = {}, {}
        self.is_open = False
        self.is_in_pass = False

    @contextmanager
    def active(self, is_quick: bool = False) -> Iterator[None]:
        """Run a block with this scope's state, and keep the block's changes. `is_quick` lets a glance find them."""
        previous = _tracker.scope
        if previous is self:
            yield
            return
        self.is_open = True
        _tracker.switch(self, is_quick)
        try:
            yield
        finally:
            self.is_open = False
            # Real workers that are threads may end their blocks in any order.
            _tracker.switch(previous if previous is not None and previous.is_open else None, is_quick)


class _Glance:
    """Notices most changes to some holders, in a bounded time."""

    def __init__(self, holders: Iterable[Holder]) -> None:
        self._views: list[Collection[Any]] = []
        self._stamped: list[Holder] = []
        self.holders: set[Holder] = set()
        spare_items = _GLANCED_ITEMS
        for holder in holders:
            if spare_items <= 0:
                break
            views = holder.list_views()
            num_items = sum(map(len, views))
            if views and num_items <= min(SHORT, spare_items):
                self._views += views
                spare_items -= 1 + num_items
            else:
                self._stamped.append(holder)
                spare_items -= _STAMP_ITEMS
            self.holders.add(holder)
        self._items = list(chain.from_iterable(self._views))
        self._stamps = [holder.take_stamp() for holder in self._stamped]

    def sees_change(self) -> bool:
        """Return whether a holder has changed since this object was made."""
        if not are_identical(list(chain.from_iterable(self._views)), self._items):
            return True
        return [holder.take_stamp() for holder in self._stamped] != self._stamps


class _Tracker:
    """Puts the user's objects into the state of one scope at a time.

    Attributes:
        scope: the scope that is in force; None for the initial state.
        unpickled: the classes and functions of a notebook or a script, which no module has.
        shared: the names of the objects whose changes have reached another scope.
        has_glanced: whether ranks have taken turns since all objects were last compared.
    """

    def __init__(self) -> None:
        self.scope: GlobalsScope | None = None
        self.search = HolderSearch({})
        self.unpickled: WeakSet[Any] = WeakSet()
        self.shared: set[str] = set()
        self.has_glanced = False
        self._changing: list[Holder] = []  # the holders that have ever changed
        self._glance = _Glance([])  # at the other holders
        self._all_modules: list[Any] = []
        self._users_modules: list[Named] = []
        self._import_patch: Patch | None = None
        self._lock = threading.RLock()

    def switch(self, scope: GlobalsScope | None, is_quick: bool, changes: Changes | None = None) -> None:
        """Save and undo the changes of the present scope, and repeat those of another one, or else `changes`."""
        with self._lock:
            if self.scope is not None:
                self._leave(self.scope, is_quick)
            elif scope is not None:
                self._search_again()
                self._import_patch = patch(SourceFileLoader, "exec_module", _import_for_all)
            self.scope = scope
            if scope is not None:
                for holder, of_holder in (scope.changes if changes is None else changes).items():
                    holder.apply(of_holder)
            elif self._import_patch is not None:
                self._import_patch.undo()

    def add_roots(self, scope: GlobalsScope, roots: Iterable[Named]) -> None:
        """Find the holders of new objects, which are in their initial state, while this scope is in force."""
        with self._lock:
            self._leave(scope, is_quick=True)
            self.search.add_roots(roots)
            self._sort_holders()
            for holder, changes in scope.changes.items():
                holder.apply(changes)

    def _leave(self, scope: GlobalsScope, is_quick: bool) -> None:
        is_noticed = self._glance.sees_change()
        compares_all = is_noticed or not is_quick

        # Find all changes before the first is undone, since two tensors may be views of the same memory.
        scope.changes = {}
        for holder in self.search.holders.values() if compares_all else self._changing:
            if scope.is_dry_run and not is_quick and isinstance(holder, Namespace):
                holder.keep_loaded_objects(is_opaque)
            changes = holder.find_changes()
            if changes is not None:
                scope.changes[holder] = changes

        must_sort = is_noticed
        for holder, changes in scope.changes.items():
            is_overlooked = not holder.was_changed and not (is_noticed and holder in self._glance.holders)
            if isinstance(holder, Uncopied) or (is_overlooked and self.has_glanced):
                self.shared.add(holder.name)
            must_sort |= not holder.was_changed
            holder.was_changed = True
            holder.revert(changes)
        if compares_all:
            self.has_glanced = False
        if must_sort:
            self._sort_holders()

    def _search_again(self) -> None:
        """Take the present state for the initial one."""
        if self._all_modules != list(sys.modules.values()):
            modules = dict(sys.modules)
            self._all_modules = list(modules.values())
            names = [name for name, module in modules.items() if is_users_module(module)]
            self._users_modules = [(name, modules[name]) for name in sorted(names)]
        self.search = HolderSearch(self.search.holders)
        self.search.add_roots([*self._users_modules, *_name_code(self.unpickled)])
        self._sort_holders()

    def _sort_holders(self) -> None:
        holders = self.search.holders.values()
        self._changing = [holder for holder in holders if holder.was_changed]
        self._glance = _Glance(holder for holder in holders if not holder.was_changed)


_tracker = _Tracker()


def _name_code(code: Iterable[Any]) -> list[Named]:
    return sorted(((getattr(item, "__qualname__", "partial"), item) for item in code), key=itemgetter(0))


class RankGlobals:
    """The global state of ranks that take turns in one process."""

    def __init__(self) -> None:
        self._scopes: dict[int, GlobalsScope | None] = {}  # a rank may be in a dry run when its turn ends
        self._rank: int | None = None

    @contextmanager
    def active(self) -> Iterator[None]:
        """Run a block in which the ranks take turns. Afterwards the state is as before."""
        try:
            with GlobalsScope().active():
                _tracker.shared.clear()
                yield
        finally:
            for scope in filter(None, self._scopes.values()):
                scope.is_open = False
                scope.changes = {}  # they may refer to a rank's model

    def switch(self, rank: int) -> None:
        """Switch to the state of the rank whose turn begins."""
        if rank == self._rank:
            return
        if self._rank is not None:
            self._scopes[self._rank] = _tracker.scope
        if rank not in self._scopes:
            scope = self._scopes[rank] = GlobalsScope()
            scope.is_open = True
        _tracker.switch(self._scopes[rank], is_quick=True)
        _tracker.has_glanced |= self._rank is not None
        self._rank = rank

    def list_shared(self) -> list[str]:
        """Return the names of the objects that have changed in `active`, but could not be kept apart in time."""
        return sorted(_tracker.shared)


def isolate_globals() -> AbstractContextManager[None]:
    """Return a context for a dry run or a warm-up, which begins with the initial state and leaves no changes."""
    return GlobalsScope(is_dry_run=True).active()


def keep_globals() -> AbstractContextManager[None]:
    """Return a context for passes that are no steps, after which the calling rank's state is as before."""
    present = _tracker.scope
    if present is None or not _tracker.search.holders:
        return nullcontext()
    scope = GlobalsScope(present.is_dry_run)
    scope.changes = dict(_find_present_changes(present))
    return scope.active(is_quick=True)


def as_one_pass[Method: Callable[..., Any]](method: Method) -> Method:
    """Wrap a method that computes a loss. In a dry run its calls do not advance each other, as the checks assume.

    A call's changes are undone only when the next call begins, since the backward pass may read them.
    """

    @wraps(method)
    def compute_loss(*arguments: Any, **options: Any) -> Any:
        scope = _tracker.scope
        if scope is None or not scope.is_dry_run or scope.is_in_pass:
            return method(*arguments, **options)
        before = _take_back_last_pass(scope)
        scope.is_in_pass = True
        try:
            return method(*arguments, **options)
        finally:
            scope.is_in_pass = False
            scope.last_pass = before, _find_present_changes(scope)

    return cast(Method, compute_loss)


def _take_back_last_pass(scope: GlobalsScope) -> Changes:
    """Undo the changes of a dry run's last pass, and return the others, such as those of a `collate_fn`."""
    before, after = scope.last_pass
    changes = dict(_find_present_changes(scope))
    for holder in before.keys() | after.keys():
        remaining = holder.take_back(changes.pop(holder, None), before.get(holder), after.get(holder))
        if remaining is not None:
            changes[holder] = remaining
    _tracker.switch(scope, is_quick=True, changes=changes)
    return changes


def _find_present_changes(scope: GlobalsScope) -> Changes:
    _tracker.switch(scope, is_quick=True)
    return scope.changes


@contextmanager
def change_initial_globals() -> Iterator[None]:
    """Run a block that happens once in a process, so that all scopes need its changes."""
    previous = _tracker.scope
    _tracker.switch(None, is_quick=False)
    try:
        yield
    finally:
        _tracker.switch(previous, is_quick=False)


def outlast_dry_run() -> AbstractContextManager[None]:
    """Return a context for making an object that a run goes on using, even if a dry run is the first to need it."""
    return change_initial_globals() if _tracker.scope is not None and _tracker.scope.is_dry_run else nullcontext()


def changing_initial_globals(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function whose result is cached in `change_initial_globals`."""

    @wraps(function)
    def call_once(*arguments: Any) -> Any:
        with change_initial_globals():
            return function(*arguments)

    return call_once


def _import_for_all(loader: SourceFileLoader, module: ModuleType) -> None:
    with change_initial_globals() if is_users_module(module) else nullcontext():
        _execute_module(loader, module)


def add_unpickled_code(code: Collection[Any]) -> None:
    """Track the globals of a notebook's or a script's classes and functions, which have just been unpickled."""
    new_classes = [item for item in code if isinstance(item, type) and item not in _tracker.unpickled]
    _tracker.unpickled.update(code)
    if new_classes and _tracker.scope is not None:  # later pickles overwrite a class, but make new functions
        _tracker.add_roots(_tracker.scope, _name_code(new_classes))


def read_global_values() -> GlobalValues:
    """Return the numbers and small tensors that the calling rank has changed, for the evaluation of its model."""
    if _tracker.scope is None or not _tracker.search.holders:
        return {}
    values = {}
    for holder, changes in _find_present_changes(_tracker.scope).items():
        copied = holder.copy_to_send(changes)
        if copied is not None:
            values[_identify(holder)] = copied
    return values


@contextmanager
def use_global_values(values: GlobalValues) -> Iterator[None]:
    """Run a block in which some variables have the values that `read_global_values` has returned, in any process."""
    holders = [holder for holder in _tracker.search.holders.values() if _identify(holder) in values] if values else []
    earlier = {holder: holder.find_changes() for holder in holders}
    for holder in holders:
        holder.apply(values[_identify(holder)])
    try:
        yield
    finally:
        for holder, changes in earlier.items():
            holder.revert(values[_identify(holder)])
            if changes is not None:
                holder.apply(changes)


def _identify(holder: Holder) -> str:
    return f"{type(holder).__name__} {holder.name}"  # a dict may have attributes too, which have another holder
