"""Lists the runtime dependencies with their versions and licences. An unknown licence stops the release."""

import re
from collections.abc import Iterator
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import NamedTuple

from release.commands import ReleaseError
from release.report import table

#: The SPDX identifiers of the licences under which we may distribute a dependency.
KNOWN = frozenset({"Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "MIT", "MIT-0", "PSF-2.0", "Zlib"})
#: Older packages have free text or a classifier instead of an SPDX expression.
ALIASES = {
    "Apache 2.0": "Apache-2.0",
    "MIT License": "MIT",
    "MIT style": "MIT",
    "License :: OSI Approved :: MIT License": "MIT",
}
#: A phrase that identifies each licence in a licence file.
PHRASES = {
    "Apache-2.0": "Apache License Version 2.0",
    "BSD-3-Clause": "may be used to endorse or promote products derived from this software",
    "MIT": "Permission is hereby granted, free of charge",
}

VENDOR = "services/protocols/web/vendor"
#: The npm package and its version for each folder of `VENDOR`. These folders have no metadata.
VENDORED = {
    "dagre": ("@dagrejs/dagre", "3.1.4"),
    "htm-preact": ("htm (with Preact)", "3.1.1"),
    "swagger-ui": ("swagger-ui-dist", "5.36.0"),
    "uplot": ("uplot", "1.6.32"),
}
OURS = ("mufakat", "mufakat-server")


class Dependency(NamedTuple):
    name: str
    version: str
    licence: str


def dependency_list(source: Path, server: Path, library: Path, base_image: str) -> str:
    """Returns the text of the list. `server` and `library` are virtual environments with one package each."""
    sections = {
        "Python packages of mufakat-server, without its optional extras": installed(server),
        "Python packages of the library mufakat, without its optional extras": installed(library),
        f"Browser libraries in mufakat-server ({VENDOR}, with their licence files)": vendored(source),
    }
    parts = [f"{title}\n\n{table(rows)}\n" for title, rows in sections.items()]
    parts.append(
        f"The image contains mufakat-server on the base image {base_image}.\n"
        "The licences of its system packages are in /usr/share/doc/*/copyright.\n"
    )
    return "\n".join(parts)


def installed(environment: Path) -> list[Dependency]:
    """Returns the third-party packages of a virtual environment."""
    found = distributions(path=[str(path) for path in environment.glob("lib/python*/site-packages")])
    foreign = (each for each in found if each.name not in OURS)
    return sorted(_checked(each.name.lower(), each.version, _licence(each)) for each in foreign)


def vendored(source: Path) -> list[Dependency]:
    """Returns the third-party libraries of the web page."""
    found = []
    for folder in sorted((source / VENDOR).iterdir()):
        if folder.name not in VENDORED:
            raise ReleaseError(f"{VENDOR}/{folder.name} is missing from VENDORED in release/licences.py.")
        texts = [path.read_text("utf-8") for path in folder.glob("LICENSE*")]
        found.append(_checked(*VENDORED[folder.name], _recognized(texts)))
    return found


def _licence(package: Distribution) -> str:
    """Returns the licence from the most exact source that the package has."""
    if expressions := package.metadata.get_all("License-Expression"):
        return str(expressions[0])
    classifiers = [text for text in package.metadata.get_all("Classifier", []) if text.startswith("License ::")]
    # Several classifiers do not say whether all licences apply or one may be chosen.
    for text in (*package.metadata.get_all("License", []), *(classifiers if len(classifiers) == 1 else ())):
        if ALIASES.get(text, text) in KNOWN:
            return str(ALIASES.get(text, text))
    return _recognized(list(_licence_texts(package)))


def _licence_texts(package: Distribution) -> Iterator[str]:
    for name in package.metadata.get_all("License-File", []):
        yield package.read_text(f"licenses/{name}") or package.read_text(name) or ""


def _recognized(texts: list[str]) -> str:
    """Returns an SPDX expression for licence files that all apply. It has "unknown" for an unrecognized file."""
    names: set[str] = set()
    for text in texts:
        names |= {name for name, phrase in PHRASES.items() if phrase in " ".join(text.split())} or {"unknown"}
    return " AND ".join(sorted(names)) or "unknown"


def _checked(name: str, version: str, licence: str) -> Dependency:
    if not set(re.findall(r"[^\s()]+", licence)) - {"AND", "OR"} <= KNOWN:
        raise ReleaseError(
            f"The licence of {name} {version} is unknown: {licence}. Read it, and if it allows our "
            "distribution, add it to release/licences.py."
        )
    return Dependency(name, version, licence)
