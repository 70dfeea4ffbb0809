"""Tests that the JavaScript client in docs/clients/http-clients.md applies each request once despite a kill."""

import subprocess
from shutil import which

import pytest

from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from tests.helpers import code_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PROGRAM, USE, _ = code_blocks("clients/http-clients.md", "js")
COUNTED = 1_000

COUNT = """
const asked = [];
for (let each = 0; each < COUNTED; each++) asked.push(mufakat.ask("cache.incr", { key: "n" }));
await asked[COUNTED / 10];
console.log("some");
await Promise.all(asked);
console.log((await mufakat.ask("cache.get", { key: "n" })).val);
await mufakat.ask("cache.incr", { key: "n", by: "x" }).catch((error) => console.log(error.reason));
process.exit(0);
""".replace("COUNTED", str(COUNTED))


@pytest.mark.skipif(not which("node"), reason="Node.js is not here")
def test_javascript_client_applies_each_request_exactly_once(combined, tmp_path):
    use = USE
    for number, port in enumerate(combined.ports()):
        use = use.replace(f":{8000 + number}", f":{port}")
    file = tmp_path / "client.mjs"
    file.write_text(PROGRAM.replace("export class", "class") + use + COUNT)

    command = ("node", "--experimental-websocket", "--no-warnings", str(file))
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdout is not None
        try:
            assert "token:" in client.stdout.readline()
            assert client.stdout.readline() == "some\n"
            kill_nodes(combined.surroundings, [combined.leader("cache")])
            client.wait(30)
            # `communicate` would miss the lines that `readline` has already buffered.
            told = client.stdout.read()
        finally:
            client.kill()
    assert told.split() == [str(COUNTED), "bad_request"]
