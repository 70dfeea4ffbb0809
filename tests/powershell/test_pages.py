"""Pastes the PowerShell blocks of each page into PowerShell 7, as one block, and checks what a user sees.

Windows PowerShell 5.1 does not run on Linux. Some tests imitate its differences, and tests/common/test_web.py sends
its headers.
"""

import json
import re
import subprocess
from shutil import which

import pytest

from tests.cluster.experiments import run_experiments
from tests.cluster.tools import ROOT, running_cluster, wait_raised
from tests.helpers import code_blocks
from tests.powershell.shell import blocks_in, check_printed, paste

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.cluster,
    pytest.mark.skipif(not which("pwsh"), reason="PowerShell (pwsh) is not installed"),
]

PAGES = {
    path.relative_to(ROOT).as_posix().removeprefix("docs/"): text
    for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"))
    if "```powershell" in (text := path.read_text("utf-8"))
}
(ASK,) = (each for each in code_blocks("start/quickstart-windows.md", "powershell") if "function Ask" in each)


@pytest.fixture
def cluster(request, tmp_path):
    with running_cluster(tmp_path / "home", topology=getattr(request, "param", "separated")) as running:
        for port in running.ports():
            wait_raised(port)
        yield running


combined = pytest.mark.parametrize("cluster", ["combined"], indirect=True)


def test_every_page_with_powershell_has_a_test_here():
    assert {*PAGES} == {
        "README.md",
        "start/quickstart-windows.md",
        "start/experiments.md",
        "clients/http-clients.md",
        "clients/cli.md",
    }


def test_quickstart_prints_what_it_shows(cluster, tmp_path):
    script, shown = blocks_in(PAGES["start/quickstart-windows.md"])

    printed, leader = paste(f"{script}$leader", tmp_path, cluster).rstrip().rsplit("\n", 1)

    assert "Arya" in printed and "hello" in printed, printed
    check_printed(shown.replace("node2", leader), printed)


def test_experiments_have_the_outcomes_that_the_page_shows(tmp_path):
    with running_cluster(tmp_path / "home", {"MUFAKAT_ALLOW_PARTITIONS": "true"}, "separated") as cluster:
        run_experiments(lambda line: paste(f"{ASK}\n{line}", tmp_path, cluster), "powershell")


def test_readme_example_takes_a_lock(cluster, tmp_path):
    printed = paste(blocks_in(PAGES["README.md"])[0], tmp_path, cluster)

    assert re.fullmatch(r'{"ok":true,"token":\d+,"mode":"exclusive","expires_in_s":[\d.]+}\s*', printed), printed


def test_stream_example_prints_the_greeting_and_the_response(cluster, tmp_path):
    greeting, response = paste(blocks_in(PAGES["clients/http-clients.md"])[0], tmp_path, cluster).splitlines()

    assert '"node":"node1"' in greeting
    assert response.startswith('[[1,200,{"ok":true,"token":')


@combined
def test_data_commands_print_what_the_page_shows(cluster, tmp_path):
    """The second run passes text to programs as PowerShell 5.1 does."""
    script, _ = blocks_in(PAGES["clients/cli.md"])

    for defaults in ("", "$PSNativeCommandArgumentPassing = 'Legacy'; $OutputEncoding = [Text.Encoding]::ASCII"):
        printed = paste(f"{defaults}\n{script}", tmp_path, cluster)

        assert re.findall("# -> (.+)", script) == printed.splitlines()[-1:]


@combined
def test_rejected_requests_show_the_documented_reasons(cluster, tmp_path):
    """Latin-1 is the default charset of PowerShell 5.1."""
    put = """Invoke-RestMethod http://127.0.0.1:8001/cache/put -Method Post -Body '{"key": "A", "val": "é"}'"""
    script = f"""{ASK}
        (Ask 8001/lock/acquire '{{"timeout": 5}}' | ConvertFrom-Json).reason
        try {{ {put} }} catch {{ "$_" }}
        try {{ {put} -ContentType 'application/json; charset=iso-8859-1' }} catch {{ "$_" }}
    """

    printed = paste(script, tmp_path, cluster)

    assert re.match("bad_request\n.*The body must be JSON.*The body is not valid UTF-8.*charset=utf-8", printed, re.S)


@combined
def test_ask_prints_responses_unchanged(cluster, tmp_path):
    """PowerShell's own commands would escape the backticks of an error, and reformat the time."""
    value = '{"name":"Zoë <ł>","at":"2026-12-24T18:00:00.10+07:00"}'
    script = f"""{ASK}
        Ask 8001/lock/acquire '{{}}'
        $null = Ask 8001/cache/put '{{"key": "A", "val": {value}}}'
        Ask '8001/cache/read?key=A'
    """

    rejected, read = paste(script, tmp_path, cluster).splitlines()

    assert "The field `key` is missing" in rejected
    assert value in read


@combined
def test_the_remedy_for_a_date_of_version_5_works(cluster, tmp_path):
    script = rf"""{ASK}
        $rejected = Ask 8001/queue/push '{{"queue": "q", "payload": 1, "not_before": "\/Date(1797836400000)\/"}}'
        $remedy = [regex]::Match($rejected, 'convert it with `(.+)`').Groups[1].Value
        $time = Invoke-Expression "(Get-Date)$remedy"
        Ask 8001/queue/push (@{{queue = 'q'; payload = 1; not_before = $time}} | ConvertTo-Json)
    """

    printed = paste(script, tmp_path, cluster)

    assert json.loads(printed)["ok"], printed


def test_pages_use_no_operator_that_version_5_lacks(tmp_path):
    (tmp_path / "all.ps1").write_text("".join(blocks_in(page)[0] for page in PAGES.values()), "utf-8")
    script = """
        $tokens = $null
        $null = [Management.Automation.Language.Parser]::ParseFile("$PWD/all.ps1", [ref] $tokens, [ref] $null)
        $tokens | ForEach-Object { "$($_.Kind)" }
    """

    kinds = paste(script, tmp_path).split()

    assert "Pipe" in kinds
    assert [kind for kind in kinds if kind.startswith(("Question", "AndAnd", "OrOr"))] == []


@pytest.mark.skipif(not which("node"), reason="Node.js is not installed")
def test_web_page_generates_working_commands(tmp_path):
    """Covers all kinds of quotes, non-ASCII letters, and a token in an environment variable."""
    token, key, value = "a-token-of-a-script", 'it\'s ‘A’ "$x" `n', {"Zoë": "ł\n", "n": 1}
    common = {"address": "http://127.0.0.1:8001", "hasToken": True}
    calls = [
        {"method": "POST", "path": "/cache/put", "body": {"key": key, "val": value}, **common},
        {"method": "GET", "path": "/cache/read", "body": {"key": key}, **common},
    ]
    program = (
        f"import {{ LANGUAGES }} from '{ROOT}/services/protocols/web/page/try_it/code_snippets.js';"
        f"console.log(JSON.stringify({json.dumps(calls)}.map(LANGUAGES.PowerShell)))"
    )
    put, read = json.loads(subprocess.check_output(["node", "--input-type=module", "--eval", program]))
    script = f"$env:MUFAKAT_TOKEN = '{token}'\n$null = {put}\n({read}).value.value | ConvertTo-Json"

    with running_cluster(tmp_path / "home", {"MUFAKAT_AUTH_TOKENS": f"admin:{token}"}) as cluster:
        assert value == json.loads(paste(script, tmp_path, cluster))
