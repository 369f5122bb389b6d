"""Brings the files of earlier releases into today's form. Apart from the checkpoints, no other code knows of them.

The one reader of each kind of file calls the module of that name. Nothing is written here, and no stored id is computed
again. `manifests.py` and `summaries.py` each end with a list of *steps*, which name the last release that needs them.
A step must leave today's form alone, since a later release may have resumed the run.

`names.py` has the classes that have moved, and `formats.py` refuses a file that is newer than this code.
`asked_settings.py` has the settings that stored work may be given when it is resumed.
"""
