"""The base class of all of Twinclock's dispatch modes."""

from harness.environment.torch_private import TorchDispatchMode


class DispatchMode(TorchDispatchMode):
    """A dispatch mode under which nothing is compiled. It sees every operator of the thread that has entered it."""

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # torch's default would import its compiler, which takes a second, and slow down every operator
