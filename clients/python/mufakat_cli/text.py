"""Decodes the files and pipes that users write. The server uses it for its settings files too."""

import codecs
import json


def decode_text(data: bytes, errors: str = "strict", *, is_complete: bool = True) -> str:
    """Returns the text without a byte order mark. Notepad may write that mark, and PowerShell 5.1 writes UTF-16.

    `is_complete` is false for the beginning of a file, which may end within a character.
    """
    return codecs.getincrementaldecoder(json.detect_encoding(data))(errors).decode(data, is_complete)
