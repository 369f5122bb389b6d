"""An algorithm whose workers make the calls of parallel_programs.py."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

import parallel_programs

from algorithms.base import Algorithm


@dataclass(frozen=True)
class Calls(Algorithm):
    """Each worker writes the result of every case into a file of its own in `folder`, as the script prints them."""

    synchronous: ClassVar[bool] = True

    folder: Path

    def train(self, worker, problem):
        rows = [json.dumps([worker.rank, case.__name__, case()]) + "\n" for case in parallel_programs.CASES]
        (self.folder / f"{worker.rank}.jsonl").write_text("".join(rows))
