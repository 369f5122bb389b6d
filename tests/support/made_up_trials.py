"""Answers trials with made-up curves, whose best rate and batch are known."""

import math
import random
from dataclasses import dataclass, field, replace

from harness.budget import space_geometrically
from harness.target import Target
from harness.tuning.curves import find_epochs_to, is_over
from harness.tuning.ladder import Ladder, Question
from harness.tuning.level import FirstRung
from harness.tuning.trials import BATCH, RATE, Result, driven

SAMPLES = 10_000
INITIAL = 2.0
TARGET = Target(0.2)


def count_steps(rate, batch, limit=1.3):
    """Fewer steps for a larger rate and batch, until the rate nears its limit; infinitely many beyond."""
    return 30 / rate * limit * (1 + 20 / batch) / (1 - (rate / limit) ** 2) if rate < limit else math.inf


@dataclass
class Machine:
    """A step takes `1 + batch / overhead` seconds. A rate beyond `limit` diverges, or ends on a plateau."""

    limit: float = 1.3
    overhead: float = 50
    has_plateau: bool = False
    noise: float = 0.0
    most_batch: float = math.inf
    results: dict = field(default_factory=dict)

    def __call__(self, trials):
        for trial in trials:
            if trial not in self.results:
                self.results[trial] = self.run(trial)
        return [self.results[trial] for trial in trials]

    def search(self, search):
        return driven(search, self)

    def run(self, trial):
        settings = dict(trial.settings)
        batch = settings.get(BATCH, 16)
        epoch_s = SAMPLES / batch * (1 + batch / self.overhead)
        if trial.kind == "timing":
            return Result(1.0, epoch_s) if batch <= self.most_batch else Result(error="does not fit", is_refused=True)
        luck = random.Random(repr((settings, trial.seed, self.limit)))
        needed = count_steps(settings[RATE], batch, self.limit) * math.exp(luck.gauss(0, self.noise))
        if needed == math.inf and not self.has_plateau:
            return Result(error="nan")
        most_steps = math.ceil(min(trial.stop_epochs, 200) * SAMPLES / batch)
        curve = ((0.0, INITIAL),)
        for steps in [*space_geometrically(1, 0.05, most_steps - 1), most_steps]:
            if steps < most_steps and steps * batch / SAMPLES < trial.first_epochs:
                continue
            loss = INITIAL * 0.1 ** (steps / needed) if needed < math.inf else luck.uniform(1.9, 1.901)
            curve += ((steps * batch / SAMPLES, loss),)
            if is_over(trial, TARGET, curve, steps) or (trial.kind == "race" and steps >= 1.25 * needed):
                break
        result = Result(curve=curve, samples=steps * batch)
        if trial.kind == "curve":
            return result
        epochs = find_epochs_to(curve, TARGET.level, rises=False)
        if epochs < math.inf:
            return replace(result, epochs=epochs, time_s=epochs * epoch_s, left=0.0, spent_epochs=curve[-1][0])
        left = (loss - TARGET.level) / (INITIAL - TARGET.level)
        return replace(result, left=left, spent_epochs=trial.stop_epochs if trial.stop_epochs < 200 else math.inf)


def make_ladder(rate=0.1, batch=16):
    return Ladder(FirstRung("one", ((BATCH, batch),), TARGET, rate, 10.0, batch / SAMPLES))


def ask_baseline(batch=16):
    return Question("timed", "one", 0.1, ((BATCH, batch),), batch, batch / SAMPLES, 10.0, kinship="equal")


def ask_row(workers, kinship, others=()):
    question = Question("row", "row", 0.1, others, 16, 16 * workers / SAMPLES, 10.0, kinship=kinship)
    return replace(question, num_batches=workers)
