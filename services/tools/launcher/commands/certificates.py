"""Creates a private certificate authority (CA) and node certificates, for TLS in tests or private networks.

    FOLDER/ca.pem, ca.key         the CA; created once and reused
    FOLDER/node1.pem, node1.key   a node's certificate and key, for both clients and peers

A second run issues new certificates from the same CA, and running nodes reload them. The host's other users cannot
read the keys. This module requires the optional package `cryptography`.
"""

import datetime
import ipaddress
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from mufakat_server.common.clock import wall_us

from ..access import LOOPBACK_HOSTS
from ..errors import ClusterError, UsageError
from ..home import write_file

#: Base name of the CA's files. The base name of a node's files is the node id.
AUTHORITY = "ca"
AUTHORITY_DAYS = 3_650
#: Certificates are backdated by this much to allow for clock skew.
CLOCK_MINUTES = 10
REPLACING_ADVICE = 'Create a new CA in another folder, as "Replace the CA" in docs/operate/tls.md describes.'


class KeyPair(NamedTuple):
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


def make_certificates(
    folder: Path, nodes: Mapping[str, Sequence[str]], days: int, *, for_containers: bool = False
) -> datetime.datetime | None:
    """Creates a certificate for each node, valid for `days` days. Returns the CA's expiry if that comes first.

    Args:
        nodes: maps each node id to its host names and addresses. The id and the loopback names are always added.
        for_containers: lets every user who can reach `folder` read all files except the CA's key. Containers run as
            another user. The parent of `folder` must keep the host's other users out.
    """
    if any(node.lower() == AUTHORITY for node in nodes):
        raise UsageError(f"The name `{AUTHORITY}` is reserved for the CA, which is created automatically.")
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    authority = _load_authority(folder) or _new_authority(folder)
    authority_end = authority.certificate.not_valid_after_utc
    if authority_end <= _now():
        raise ClusterError(f"The CA in {folder} expired on {authority_end:%Y-%m-%d}. {REPLACING_ADVICE}")
    for node, names in nodes.items():
        made = _signed(node, tuple(dict.fromkeys((node, *LOOPBACK_HOSTS, *names))), authority, days)
        _write(folder / node, made)
    if for_containers:
        folder.chmod(0o755)
        for name in (f"{AUTHORITY}.pem", *(f"{node}.{kind}" for node in nodes for kind in ("pem", "key"))):
            (folder / name).chmod(0o644)
    return authority_end if authority_end < _now() + datetime.timedelta(days=days) else None


def _now() -> datetime.datetime:
    return datetime.datetime.fromtimestamp(wall_us() // 1_000_000, datetime.UTC)


def _load_authority(folder: Path) -> KeyPair | None:
    try:
        certificates = x509.load_pem_x509_certificates((folder / "ca.pem").read_bytes())
        key = load_pem_private_key((folder / "ca.key").read_bytes(), None)
    except FileNotFoundError:
        return None
    except (ValueError, TypeError) as error:
        problem = f"The CA in {folder} (ca.pem, ca.key) cannot be read; choose another folder."
        raise ClusterError(problem) from error
    # While the CA is being replaced, the file has several certificates.
    matching = [each for each in certificates if each.public_key() == key.public_key()]
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not matching:
        raise ClusterError(f"The CA in {folder} was not created by this command; choose another folder.")
    return KeyPair(max(matching, key=lambda each: each.not_valid_after_utc), key)


def _new_authority(folder: Path) -> KeyPair:
    left = [name for name in ("ca.pem", "ca.key") if (folder / name).exists()]
    if left:
        raise UsageError(f"{folder} has {left[0]} but not the other CA file. Restore it, or use another folder.")
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "Mufakat, a private authority")])
    certificate = (
        _builder(name, name, key, AUTHORITY_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(is_authority=True), critical=True)
        .sign(key, hashes.SHA256())
    )
    authority = KeyPair(certificate, key)
    _write(folder / AUTHORITY, authority)
    return authority


def _signed(node: str, names: Sequence[str], authority: KeyPair, days: int) -> KeyPair:
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, node)])
    issuer_key = x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key())
    both = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    certificate = (
        _builder(subject, authority.certificate.subject, key, days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(is_authority=False), critical=True)
        .add_extension(both, critical=False)
        .add_extension(issuer_key, critical=False)
        .add_extension(x509.SubjectAlternativeName([_general(name) for name in names]), critical=False)
        .sign(authority.key, hashes.SHA256())
    )
    return KeyPair(certificate, key)


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, days: int
) -> x509.CertificateBuilder:
    now = _now()
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(minutes=CLOCK_MINUTES))
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _usage(*, is_authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _general(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _write(path: Path, made: KeyPair) -> None:
    key = made.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    write_file(path.with_name(f"{path.name}.key"), key.decode(), mode=0o600)
    write_file(path.with_name(f"{path.name}.pem"), made.certificate.public_bytes(Encoding.PEM).decode())
