"""python run.py algorithm=hogwild hardware=numa2: compose, build, run."""

import sys

from harness.environment.hash_seed import fix_hash_seed
from harness.environment.interrupts import handle_interrupts

if __name__ == "__main__":  # before the slow imports; workers import this file too
    fix_hash_seed(sys._getframe())
    handle_interrupts()

import hydra
from omegaconf import DictConfig

from harness.commands.run.callbacks import Report
from harness.commands.run.hydra_main import command_line, run_task


@hydra.main(version_base="1.3", config_path="conf", config_name="config")
def main(config: DictConfig) -> float:
    """Do one run. Hydra calls this once per job of a multirun, and its sweeper may minimise the returned number."""
    return run_task(config)


if __name__ == "__main__":
    Report.owns_process = True  # lets runs hide GPUs that they do not need; remove it if your own code here needs one
    command_line(main)
