"""Text of any encoding that a file names, as UTF-8 has it; and its characters as numbers."""

import gzip

import numpy as np
import pytest

from harness.data_files.characters import numbered
from harness.data_files.text import pieces
from harness.errors import UserError

POEM = "Übung 文\nmacht 🎓\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_text_is_read_in_every_encoding_and_with_every_line_ending(tmp_path, encoding, end):
    (tmp_path / "poem").write_bytes(gzip.compress(POEM.replace("\n", end).encode(encoding)))
    assert "".join(pieces(tmp_path / "poem")) == POEM


def test_text_in_an_undeclared_encoding_is_refused(tmp_path):
    (tmp_path / "poem").write_bytes("erste Zeile\nÜbung\n".encode("latin-1"))
    with pytest.raises(UserError, match=r"poem.*`iconv -f WINDOWS-1252"):
        list(pieces(tmp_path / "poem"))


@pytest.mark.parametrize(("distinct", "dtype"), [(256, np.uint8), (257, np.int16), (40_000, np.int32)])
def test_characters_are_numbered_in_the_order_of_unicode(distinct, dtype):
    codes = np.random.default_rng(0).permutation(60_000)[:distinct] + 0x10000
    text = "".join(map(chr, codes))
    numbers = numbered([text[:100], text[100:], "", text[:5]])
    _, expected = np.unique([*codes, *codes[:5]], return_inverse=True)
    assert numbers.dtype == dtype and (numbers == expected).all()
