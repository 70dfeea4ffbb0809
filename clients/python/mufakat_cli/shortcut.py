"""Finds the cluster of `mufakat up` without the launcher, whose import takes over half as long as a command.

The launcher writes a *shortcut* into the home folder: the addresses, the credentials, and what each node must report.
If the file is outdated or a node reports anything else, the command asks the launcher, which explains the problem.
"""

import os
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

import msgspec

FILE_NAME = "shortcut.json"
#: The launcher examines a node that needs longer to respond. It may be frozen.
RESPONSE_SECONDS = 0.5
RESPONSE_BYTES_MAX = 4 << 20


class Shortcut(msgspec.Struct, frozen=True):
    #: The result of `stamp_of` when the file was written.
    stamp: str
    cluster: str
    #: The URL of each node, with its id and its data directory. In a container, the directory shows nothing.
    nodes: dict[str, tuple[str, str | None]]
    token: str | None
    ca: str | None

    def responding(self) -> tuple[str, ...]:
        """Returns the URLs of the running nodes. The result is empty if the launcher must decide."""
        found = []
        try:
            for url, (node, data_dir) in self.nodes.items():
                with suppress(ConnectionRefusedError):
                    # Another server may have the port. It must not get the token.
                    health = self._get(url, "/health", is_public=True)
                    if (health.get("id"), health.get("cluster")) != (node, self.cluster):
                        return ()
                    if data_dir and self._get(url, "/status", is_public=False).get("data_dir") != data_dir:
                        return ()
                    found.append(url)
        except OSError, HTTPException, ValueError, RecursionError, msgspec.DecodeError:
            return ()
        return tuple(found)

    def has_all(self, urls: list[str]) -> bool:
        """Returns True if each URL is certainly that of a node."""
        return all(url.replace("//localhost:", "//127.0.0.1:") in self.nodes for url in urls)

    def _get(self, url: str, path: str, *, is_public: bool) -> dict[str, Any]:
        """Returns the body of a node's response."""
        host, headers = urlsplit(url).netloc, {}
        connection = HTTPConnection(host, timeout=RESPONSE_SECONDS)
        if not is_public and url.startswith("https:"):
            from mufakat._connection.ca_file import ca_file_of

            if (trust := ca_file_of(self.ca)) is None:
                return {}
            connection = HTTPSConnection(host, timeout=RESPONSE_SECONDS, context=trust.context())
        if not is_public and self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        with closing(connection):
            connection.request("GET", path, headers=headers)
            with connection.getresponse() as response:
                return msgspec.json.decode(response.read(RESPONSE_BYTES_MAX), type=dict[str, Any])


def stamp_of(home: str) -> str:
    """Returns a text that changes if the cluster's description is changed, moved or copied. Raises `OSError`."""
    found = os.stat(os.path.join(home, "cluster.json"))
    return f"{os.path.abspath(home)} {found.st_ino} {found.st_size} {found.st_mtime_ns}"


def read_shortcut(home: str) -> Shortcut | None:
    """Returns None if the shortcut is missing, unreadable or outdated."""
    with suppress(OSError, ValueError, msgspec.DecodeError), open(os.path.join(home, FILE_NAME), "rb") as file:
        shortcut = msgspec.json.decode(file.read(), type=Shortcut)
        if shortcut.stamp == stamp_of(home):
            return shortcut
    return None
