"""The error by which an algorithm learns that other ranks have died."""


class PeersDied(RuntimeError):
    """A message or a collective cannot end, since ranks that it needs have died. An algorithm may go on without them.

    Only simulated ranks get this error, since a real run ends when one of its processes dies.

    Attributes:
        dead: the global ranks that have died.
        is_pending: whether the operation is a receive from any rank that is still unmatched, and may be awaited again.
    """

    dead: frozenset[int]
    is_pending: bool = False
