"""The Mufakat server. Its modules are always imported through this package, as in `mufakat_server.raft.host`.

An application may have its own packages named `common`, `raft` or `services`, so ours need a parent package. A wheel
has the three folders inside this one. A clone has them at the top of the repository, and `__path__` points there.
The links next to this file are for editors and type checkers, which ignore `__path__`. Python does not use them, so a
clone also works on Windows, where git may check them out as text files.
"""

from pathlib import Path

_FOLDER = Path(__file__).parent
# Only a wheel has the folder `shared`.
if not (_FOLDER / "shared").is_dir():
    __path__ = [str(_FOLDER.parent)]
