"""The stamps of an installed folder of data, whose files are too many to be hashed."""

import os

from harness.data_files import stamps


def test_an_untouched_installed_folder_matches_a_stored_stamp_with_change_times(tmp_path, monkeypatch):
    files = [tmp_path / f"{number:03}.txt" for number in range(stamps.MOST_HASHED_FILES + 1)]
    for file in files:
        file.write_text("0")

    def stamp_folder():
        return stamps.add_digest(stamps.tree_stamp(str(tmp_path), os.devnull), f"tree:{tmp_path}")

    stored = stamp_folder()  # earlier releases stamped an installed folder like any other
    monkeypatch.setattr(stamps, "LIBRARIES", (f"{tmp_path}/",))
    assert stamp_folder() != stored
    assert not stamps.has_changed(stored, stamp_folder())
    files[-1].write_text("1")
    os.utime(files[-1], (0, 0))
    assert stamps.has_changed(stored, stamp_folder())
