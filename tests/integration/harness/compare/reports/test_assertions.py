"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import os
import subprocess
import sys

from commands import ROOT
from run_folders import write_run

from tests.unit.harness.compare.reports.test_assertions import reached


def test_the_output_file_is_written_even_if_nobody_reads_the_printed_table(tmp_path):
    write_run(tmp_path / "run", **reached(1.0))
    reader, writer = os.pipe()
    os.close(reader)
    arguments = ["-m", "harness.commands.compare", tmp_path / "run", "--csv", tmp_path / "table.csv"]
    done = subprocess.run([sys.executable, *arguments], stdout=writer, cwd=ROOT, check=False)
    os.close(writer)
    assert done.returncode == 0 and (tmp_path / "table.csv").exists()
