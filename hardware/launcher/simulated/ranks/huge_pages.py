"""Move the launcher's memory into huge pages, so that many ranks start and end sooner.

A fork copies an entry for each page of the 240 MB that the launcher has imported, and the end of a rank frees them
again. What a rank writes to is still copied in small pages. Linux before 6.1 refuses the move, and nothing changes.
"""

import ctypes
from pathlib import Path

FROM_RANKS = 64  # the fewest ranks for which it pays: the move takes 0.35 s, and saves 5.5 ms for each rank
_MADV_COLLAPSE = 25  # madvise(2)
_PAGE_BYTES = 2**21


def gather() -> None:
    """Collapse the process's private anonymous memory into huge pages."""
    madvise = ctypes.CDLL(None).madvise
    for line in Path("/proc/self/maps").read_bytes().splitlines():
        addresses, rights, _, _, _, *name = line.split()
        begin, end = (int(address, 16) for address in addresses.split(b"-"))
        if rights == b"rw-p" and name in ([], [b"[heap]"]):  # private, writable, and not backed by a file
            first_page = (begin + _PAGE_BYTES - 1) // _PAGE_BYTES
            for page in range(first_page, end // _PAGE_BYTES):  # one by one, since a call stops at a refused page
                madvise(ctypes.c_void_p(page * _PAGE_BYTES), ctypes.c_size_t(_PAGE_BYTES), _MADV_COLLAPSE)
