"""Finds problems with tokens and certificates."""

from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

from ..output import seconds
from ..reports import Reports
from .finding import Finding

#: A certificate that expires within this time is reported.
CERTIFICATE_SECONDS = 14 * 86_400.0


def token_files(responses: Reports) -> Iterator[Finding]:
    for node, response in responses.items():
        if problem := response.token_file_problem:
            what = f"{node} has an unusable token file: {problem}."
            yield Finding(what, "Correct the token file. The node then applies it without a restart.")


def authorities(responses: Reports) -> Iterator[Finding]:
    ending = [
        (left_s, node, served)
        for node, response in responses.items()
        for served, left_s in response.certificate_authorities.items()
        if left_s < CERTIFICATE_SECONDS
    ]
    if ending:
        nodes, listeners, when = _summarize_expiry(ending)
        yield Finding(
            f"The CA that signed the certificates of {', '.join(nodes)} for {listeners} {when}.",
            'New certificates from this CA do not help. Follow "Replace the CA" in docs/operate/tls.md.',
        )


def certificates(responses: Reports) -> Iterator[Finding]:
    """Yields one finding for all nodes, because their certificates are usually made and renewed together."""
    ending = [
        (left_s, node, served)
        for node, response in responses.items()
        for served, left_s in response.certificates.items()
        if left_s < CERTIFICATE_SECONDS and left_s != response.certificate_authorities.get(served)
    ]
    if not ending:
        return
    nodes, listeners, when = _summarize_expiry(ending)
    what = f"The certificate that {nodes[0]} presents to {listeners} {when}."
    if len(nodes) > 1:
        what = f"The certificates that {', '.join(nodes)} present to {listeners} must be renewed: the first {when}."
    yield Finding(
        what,
        "If `mufakat certs` made the files, run it again with the same arguments. Otherwise replace them "
        "with new ones from your CA. Nodes load new files without a restart.",
    )


def _summarize_expiry(ending: Sequence[tuple[float, str, str]]) -> tuple[list[str], str, str]:
    """Takes (seconds left, node, listener) items. Returns the nodes, the listeners and the first expiry."""
    left_s = min(ending)[0]
    return (
        list(dict.fromkeys(node for _, node, _ in ending)),
        " and ".join(sorted({served for _, _, served in ending})),
        f"expires in {seconds(left_s)}" if left_s > 0 else "has expired",
    )


def authentication(responses: Reports, addresses: Sequence[str]) -> Iterator[Finding]:
    open_to_others = [each for each in addresses if not _is_this_machine(each)]
    if open_to_others and any(not response.authentication for response in responses.values()):
        what = f"Anyone who can reach {open_to_others[0]} has full access: authentication is off."
        yield Finding(what, "Set MUFAKAT_AUTH_TOKENS on all nodes.")


def _is_this_machine(address: str) -> bool:
    host = urlsplit(address).hostname or ""
    return host in ("localhost", "::1") or host.startswith("127.")
