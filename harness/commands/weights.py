"""`twinclock weights`: write the model of a checkpoint as model.safetensors."""

import argparse
import sys
from pathlib import Path

from harness.errors import UserError
lazy from harness.core.checkpoints.export import checkpoint_at, export, is_of_format_1  # imports torch
lazy from harness.runner.checkpoint_weights import export_format_1
lazy from harness.state.tensor_files import FILE
lazy from harness.state.weights import file_in


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser("twinclock weights", description="Write a checkpoint's model as safetensors.")
    parser.add_argument("source", type=Path, help="a checkpoint's folder, or a run's for its last finite checkpoint")
    parser.add_argument("file", type=Path, nargs="?", default="model.safetensors", help="default: %(default)s")
    parser.add_argument("--config-dir", help="the modules of your problem; only checkpoints of format 1 need them")
    arguments = parser.parse_args()
    try:
        checkpoint, file = written(arguments.source, arguments.file, arguments.config_dir)
    except UserError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    print(f"wrote the model of {checkpoint} to {file}")
    return 0


def written(source: Path, file: Path, config_dir: str | None = None) -> tuple[Path, Path]:
    """Write a checkpoint's model as safetensors, and return the checkpoint's folder and the written file.

    Raises:
        UserError: if there is no checkpoint, or the file exists.
    """
    file = file / FILE if file.is_dir() or file.suffix != ".safetensors" else file
    if (checkpoint := checkpoint_at(source) or checkpoint_at(source / "checkpoints")) is None:
        weights = file_in(source)
        fix = f"its final weights are {weights}" if weights.exists() else "name the folder of a checkpoint"
        raise UserError(f"{source} has no checkpoint: {fix}")
    if file.exists():
        raise UserError(f"{file} exists: delete it, or name another file")
    if not is_of_format_1(checkpoint):
        export(checkpoint, file)
        return checkpoint, file
    if config_dir:
        sys.path.append(config_dir)
    export_format_1(checkpoint, file, is_trusted=bool(config_dir))
    return checkpoint, file


if __name__ == "__main__":
    sys.exit(main())
