"""Archives for tests."""

import io
import zipfile


def zipped(files):
    """The bytes of a zip archive with these files, by name."""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return packed.getvalue()
