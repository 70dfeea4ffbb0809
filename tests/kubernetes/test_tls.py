"""Switches a running cluster of the Helm chart to TLS with a certificate as cert-manager would issue it."""

import pytest
import trustme
import yaml

from tests.deployment.manifests import KUBERNETES

pytestmark = pytest.mark.kubernetes


def test_running_cluster_switches_to_one_shared_certificate(apps):
    values = "tls.certManager.issuerRef.name=ca"
    shown = ("--show-only", "templates/certificate.yaml")
    wanted = yaml.safe_load(apps.helm("template", "mufakat", KUBERNETES, "--set", values, *shown))["spec"]
    authority = trustme.CA()
    issued = authority.issue_cert(*wanted["dnsNames"])
    files = {"ca.crt": authority.cert_pem, "tls.crt": issued.cert_chain_pems[0], "tls.key": issued.private_key_pem}
    data = {name: pem.bytes().decode() for name, pem in files.items()}
    apps.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": wanted["secretName"]}, "stringData": data})
    # The cluster may lack cert-manager's resource type, so the settings of the issuer are given directly.
    paths = {"CERT": "tls.crt", "KEY": "tls.key", "CA": "ca.crt"}
    settings = [f"settings.MUFAKAT_{peer}TLS_{name}=/certs/{paths[name]}" for peer in ("", "PEER_") for name in paths]
    apps.install()
    apps.start_load("http://mufakat:8000")

    apps.upgrade(",".join(["tls.enabled=true", *settings]), code=1)
    with apps.without_failed_calls("optional TLS"):
        apps.upgrade(",".join(["tls.enabled=true,tls.optional=true", *settings]))
    apps.kubectl("delete", "pod", "load")
    apps.upgrade("tls.optional=false")

    assert "Succeeded" in apps.helm("test", "mufakat")
